"""Read the calls of steps that did not return from an event's failure records (see `steps`).

A record is a JSON object with a list of entries for each step name. It replaces the lists that earlier
records have for those names, so it repeats old entries, and drops those that the handler wants to
retry. Any client can save any JSON as a record, so whatever does not fit this format is skipped.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from datetime import datetime
from itertools import islice
from typing import Any, NamedTuple

import orjson

from restante.inbox.events.steps import MAX_NAME_LENGTH, FinishedStep, StepRow

MAX_LISTED = 1_000
"""The most failed calls that a page or a list of choices has."""
_MAX_TEXT_LENGTH = 200


class Cause(NamedTuple):
    """Why a call did not return. `error` is the error's class, and `message` the start of its text."""

    error: str | None = None
    message: str | None = None
    cancelled: bool = False

    def describe(self) -> str:
        """Return the cause as untrusted text, which is empty if nothing is known."""
        if self.cancelled:
            return "It timed out or was cancelled."
        return ": ".join(filter(None, (self.error, self.message)))


class FailedCall(NamedTuple):
    """A call that did not return, with the name of its record and the claim that saved it.

    `name` is the step's name, or None if a redaction rule withholds it.
    """

    name: str | None
    saved_at: datetime
    generation: int
    consumer: str | None
    saved_as: str
    cause: Cause


Call = FinishedStep | FailedCall


class RecordReader:
    """Finds the failed calls that each record adds. It must get an event's records in order."""

    def __init__(self) -> None:
        self._known: dict[str, Counter[Cause]] = {}

    def read_new_calls(self, record: StepRow) -> Iterator[FailedCall]:
        """Yield the failed calls of a record that it does not merely repeat."""
        saved_by = record.saved_at, record.generation, record.consumer
        for name, entries in parse_record(record).items():
            earlier, known = self._known.get(name, Counter()), Counter[Cause]()
            self._known[name] = known
            for cause in filter(None, map(_read_cause, entries)):
                known[cause] += 1
                if known[cause] > earlier[cause]:
                    yield FailedCall(name, *saved_by, record.name, cause)


def list_calls(saved: Iterable[StepRow], *, with_failures: bool) -> list[Call]:
    """Return the steps and the first failed calls in order: one over `MAX_LISTED` if there are more."""
    calls: list[Call] = []
    reader, room = RecordReader(), MAX_LISTED + 1 if with_failures else 0
    for row in saved:
        if row.is_step:
            calls.append(FinishedStep(row.name, row.saved_at, row.generation, row.consumer))
        elif row.is_failure_record and room:
            failed = list(islice(reader.read_new_calls(row), room))
            calls += failed
            room -= len(failed)
    return calls


def redact_call(call: Call) -> Call:
    """Return a call without the texts that its handler has written."""
    if isinstance(call, FailedCall):
        return call._replace(name=None, cause=Cause())
    return call._replace(name=None)


def parse_record(record: StepRow) -> dict[str, list[Any]]:
    """Return a record's lists of entries by step name. A record whose result was dropped has none."""
    try:
        lists = orjson.loads(record.result or b"{}")
    except orjson.JSONDecodeError:
        return {}
    return {
        name: entries
        for name, entries in (lists.items() if isinstance(lists, dict) else ())
        if 0 < len(name) <= MAX_NAME_LENGTH and isinstance(entries, list)
    }


def _read_cause(entry: object) -> Cause | None:
    if not isinstance(entry, dict) or entry.keys() == {"retry"}:  # That is only a marker.
        return None
    match entry:
        case {"classes": [[_, error], *_]} | {"fields": {"name": error}}:
            pass
        case _:
            error = None
    return Cause(_shorten(error), _shorten(entry.get("message")), entry.get("cancelled") is True)


def _shorten(text: object) -> str | None:
    if not isinstance(text, str):
        return None
    return text if len(text) <= _MAX_TEXT_LENGTH else f"{text[:_MAX_TEXT_LENGTH]}…"
