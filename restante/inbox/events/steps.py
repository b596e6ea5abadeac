"""Keep the results of a handler's finished steps, so that a later run need not repeat them.

Steps are in the event's content, and its sender never sees them. `step_results` has the results, and
is deleted with the payload. `step_log` says when each step finished, and stays after completion.

Both columns hold JSON items that each start with a comma. Saving a step therefore appends to them,
and never loads the earlier results.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import NamedTuple

import orjson
from sqlalchemy import bindparam, select
from sqlalchemy.orm import Session

from restante.context import MAX_STEPS, context
from restante.errors import PayloadTooLarge, RestanteError, ValidationFailed
from restante.inbox.events import rows
from restante.lifecycle import EventRow
from restante.models.inbox import EventContent
from restante.storage.blobs import append_bytes
from restante.storage.statements import BulkUpdate, CompiledStatement


class Step(NamedTuple):
    """A step to save. `result` is the text of any JSON value."""

    name: str
    result: bytes


class FinishedStep(NamedTuple):
    """A saved step without its result, with the claim that saved it. The time is in UTC.

    `name` is None if a redaction rule withholds it.
    """

    name: str | None
    finished_at: datetime
    generation: int
    consumer: str | None


def load_sizes(session: Session, event: EventRow) -> dict[str, int]:
    """Return the size in bytes of each result that a locked event has saved, by the step's name."""
    ((log,),) = _LOG.rows(
        session, {"recipient": event.recipient_id, "number": event.sequence_number}
    )
    return {entry[0]: entry[1] for entry in _parse_entries(log)}


def find_limit_error(session: Session, step: Step, sizes: dict[str, int]) -> RestanteError | None:
    """Return the error for a new step that exceeds a limit, or None. `sizes` is from `load_sizes`."""
    if len(sizes) >= MAX_STEPS:
        return ValidationFailed.at(
            "/step/name",
            f"names a new step, but the event already has the maximum of {MAX_STEPS}. The step was "
            "not saved. Do more work in each step, or split the work into several events.",
        )
    size, saved = len(step.result), sum(sizes.values())
    if size + saved <= (limit := context(session).limits.max_payload_bytes):
        return None
    return PayloadTooLarge(
        f"The result of the step {step.name!r} is {size} bytes, and earlier steps use {saved} of "
        f"the {limit} bytes that an event's steps may have. The step was not saved. Return a "
        "smaller result, or store it elsewhere and return its URL.",
        pointer="/step/result",
        limit_bytes=limit,
    )


def save_steps(session: Session, steps: Sequence[tuple[EventRow, Step]], now: datetime) -> None:
    """Add one step to each of these claimed and locked events. The caller has checked the names."""
    values = []
    for event, (name, result) in steps:
        entry = (name, len(result), now, event.claim_generation, event.consumer)
        items = b"," + orjson.dumps(entry), b",%b:%b" % (orjson.dumps(name), result)
        values.append((rows.primary_key(event), items))
    _APPEND.defer(session, values)


def format_results(stored: bytes | None) -> bytes | None:
    """Return `step_results` as a JSON object of results by name, or None if there are none."""
    return b"{%b}" % stored[1:] if stored else None


def parse_log(stored: bytes | None) -> list[FinishedStep]:
    """Return the steps in `step_log`, in the order in which they were saved."""
    return [
        FinishedStep(name, datetime.fromisoformat(at), generation, consumer)
        for name, _, at, generation, consumer in _parse_entries(stored)
    ]


def _parse_entries(stored: bytes | None) -> list[tuple[str, int, str, int, str | None]]:
    return orjson.loads(b"[%b]" % stored[1:]) if stored else []


_LOG = CompiledStatement(
    select(EventContent.step_log).where(
        EventContent.recipient_id == bindparam("recipient"),
        EventContent.sequence_number == bindparam("number"),
    )
)
_APPEND = BulkUpdate(
    EventContent,
    inputs=("entry", "member"),
    step_log=append_bytes(EventContent.step_log, bindparam("entry")),
    step_results=append_bytes(EventContent.step_results, bindparam("member")),
)
