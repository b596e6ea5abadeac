"""Keep an event's finished steps and its questions, so that a later run need not repeat them.

Each is a row of `event_step`, which the event's sender never sees. The event's own row counts them,
so saving one reads none of the others. `state.saved_questions` writes the rows of questions.

The SDKs save the calls that did not return in the same way, under names of their own. Such a row is a
failure record, which `failed_calls` reads. It is not a step, so it is neither counted nor progress.

Results last as long as the event's payload (see `drop_results`). Names and times stay until the
event leaves the archive.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from datetime import datetime, timedelta
from typing import Any, NamedTuple

import orjson
from sqlalchemy import bindparam, case, select
from sqlalchemy.orm import Session

from restante.context import MAX_FAILURE_RECORDS, MAX_STEP_BYTES, MAX_STEPS
from restante.errors import PayloadTooLarge, RestanteError, ValidationFailed
from restante.inbox.events.publication import hash_key
from restante.lifecycle import EventRow
from restante.models.inbox import EventStep, KeptPayload
from restante.storage.statements import BulkInsert, BulkUpdate, CompiledStatement

KEPT_GENERATION = 0
"""The `generation` of a row that a resent event has kept from its original."""
MAX_NAME_LENGTH = 100
ROW_BYTES = 200
"""The allowance for a row's name and its other small values."""
_EARLIEST = datetime.min  # noqa: DTZ901 - Database times are naive UTC.
_RECORD_PREFIX = "restante:caught-errors-"
_RECORD_NAME = re.compile(f"{_RECORD_PREFIX}([1-9][0-9]*)")


def read_record_number(name: str) -> int:
    """Return the number in the name of a failure record, or 0 for the name of a step."""
    match = _RECORD_NAME.fullmatch(name)
    return int(match[1]) if match else 0


class Step(NamedTuple):
    """A step or a failure record to save. `result` is the text of any JSON value."""

    name: str
    result: bytes

    @property
    def is_progress(self) -> bool:
        """Whether this is a finished step, and not a failure record."""
        return not read_record_number(self.name)

    @property
    def size(self) -> int:
        """The bytes that it counts for. `estimate_size` has no allowance for a record's name."""
        return len(self.result) + (0 if self.is_progress else len(f'"{self.name}":,'))


NewSteps = Sequence[tuple[EventRow, Sequence[Step]]]


class StepRow(NamedTuple):
    """A row of `event_step`, which describes the fields."""

    event_id: bytes
    name_hash: bytes
    name: str
    number: int
    size: int
    saved_at: datetime
    generation: int
    consumer: str | None
    question_id: bytes | None = None
    addressee: str | None = None
    asked_in: str | None = None
    question: bytes | None = None
    result: bytes | None = None
    enclosing_steps: bytes | None = None

    @property
    def is_step(self) -> bool:
        return self.question_id is None and not read_record_number(self.name)

    @property
    def is_failure_record(self) -> bool:
        return self.question_id is None and not self.is_step


class FinishedStep(NamedTuple):
    """A saved step without its result, with the claim that saved it. The time is in UTC.

    `name` is None if a redaction rule withholds it.
    """

    name: str | None
    saved_at: datetime
    generation: int
    consumer: str | None


def has_rows(event: EventRow) -> bool:
    """Return whether an event in an inbox has any row, of its own or kept."""
    return event.steps > 0 or event.step_bytes > 0 or event.question_id is not None


def estimate_size(event: EventRow) -> int:
    """Return the most bytes that steps and answers add to a claimed event."""
    copies = 1 if event.question_id is None else 2  # `answer` repeats one of the `answers`.
    return copies * event.step_bytes + (event.steps + event.asks) * ROW_BYTES


def list_unsaved(session: Session, event: EventRow, steps: Sequence[Step]) -> list[Step]:
    """Return the first step or failure record of each name that a locked event does not have yet."""
    by_hash: dict[bytes, Step] = {}
    for step in steps:
        by_hash.setdefault(_hash_name(step.name), step)
    if by_hash and has_rows(event):
        for (saved,) in _FIND.rows(session, {"event": event.event_id, "names": sorted(by_hash)}):
            del by_hash[saved]
    return list(by_hash.values())


def find_limit_error(event: EventRow, steps: Sequence[Step], field: str) -> RestanteError | None:
    """Return the error for the first new step or failure record that exceeds a limit, or None."""
    count, used = event.steps, event.step_bytes
    for step in steps:
        if error := _find_step_error(step, count, used, field):
            return error
        count, used = count + step.is_progress, used + step.size
    return None


def _find_step_error(step: Step, count: int, used: int, field: str) -> RestanteError | None:
    name, result = ("/step/name", "/step/result") if field == "step" else ("/steps", "/steps")
    if (number := read_record_number(step.name)) > MAX_FAILURE_RECORDS:
        return ValidationFailed.at(
            name,
            f"names record {number} of failed calls, but an event can have {MAX_FAILURE_RECORDS}. "
            "The record was not saved. Catch errors inside the step's function, or split the work "
            "into several events.",
        )
    if not number and count >= MAX_STEPS:
        return ValidationFailed.at(
            name,
            f"names a new step, but the event already has the maximum of {MAX_STEPS}. The step was "
            "not saved. Do more work in each step, or split the work into several events.",
        )
    subject = "The record of failed calls" if number else f"The result of the step {step.name!r}"
    return find_size_error(subject, step.size, used, result)


def find_size_error(subject: str, size: int, used: int, pointer: str) -> PayloadTooLarge | None:
    """Return the error for a step or a question that does not fit beside `used` bytes, or None."""
    if size + used <= MAX_STEP_BYTES:
        return None
    return PayloadTooLarge(
        f"{subject} is {size} bytes, and the event already uses {used} of the {MAX_STEP_BYTES} "
        "bytes that its steps, questions and answers may have. Nothing was saved. Send less, or "
        "store the data elsewhere and send its URL.",
        pointer=pointer,
        limit_bytes=MAX_STEP_BYTES,
    )


def save_steps(session: Session, new_steps: NewSteps, now: datetime) -> None:
    """Add new rows to claimed events, in order. Use `transitions.record_steps`."""
    new_rows = []
    for event, steps in new_steps:
        number, claim = event.steps, (event.claim_generation, event.consumer)
        for step in steps:
            number += step.is_progress
            key = (event.event_id, _hash_name(step.name))
            new_rows.append(
                StepRow(*key, step.name, number, step.size, now, *claim, result=step.result)
            )
    _INSERT.defer(session, new_rows)


def copy_rows(session: Session, event_id: bytes, kept: Sequence[StepRow]) -> list[StepRow]:
    """Give a new event the first rows of another. Use `transitions.record_kept_steps`.

    The copies get new numbers and sizes, because older rows count a failure record as a step.
    """
    own: dict[str, Any] = {"event_id": event_id, "generation": KEPT_GENERATION, "consumer": None}
    copies, number, saved_at = [], 0, _EARLIEST
    for row in kept:
        number += row.is_step
        saved_at = max(row.saved_at, saved_at + timedelta(microseconds=1))  # See `_get_position`.
        size = Step(row.name, row.result or b"").size if row.is_failure_record else row.size
        copies.append(row._replace(**own, number=number, size=size, saved_at=saved_at))
    _INSERT.defer(session, copies)
    return copies


def load_rows(session: Session, event_ids: Collection[bytes]) -> dict[bytes, list[StepRow]]:
    """Return each event's rows, oldest first. Without ids, this sends no statement."""
    found = _LOAD.rows(session, {"events": sorted(event_ids)}) if event_ids else ()
    by_event: dict[bytes, list[StepRow]] = defaultdict(list)
    for row in sorted(found, key=_get_position):
        by_event[row.event_id].append(row)
    return by_event


def _get_position(row: StepRow) -> tuple[int, bool, int, datetime, bool, int]:
    """Return a key for the order of saving.

    A step's number is shared by the rows up to the next step. Those are ordered by their claims, each
    of which ends with at most one question. Kept rows have no claim, so their times decide.
    """
    kept_at = row.saved_at if row.generation == KEPT_GENERATION else _EARLIEST
    is_question, record = row.question_id is not None, read_record_number(row.name)
    return row.number, not row.is_step, row.generation, kept_at, is_question, record


def format_results(saved: Iterable[StepRow]) -> bytes | None:
    """Return the results of steps and failure records as a JSON object by name, or None."""
    results = {
        row.name: orjson.Fragment(row.result)
        for row in saved
        if row.result is not None and row.question_id is None
    }
    return orjson.dumps(results) if results else None


def load_log(session: Session, event_id: bytes) -> list[StepRow]:
    """Return an event's steps without their results, and its failure records, oldest first."""
    found = session.execute(_LOAD_LOG.filter_by(event_id=event_id, question_id=None))
    return sorted((StepRow(**row) for row in found.mappings()), key=_get_position)


def has_progress_since(session: Session, event_id: bytes, generation: int) -> bool:
    """Return whether a later claim has saved a step, or has asked a question that has ended."""
    has_ended = EventStep.question_id.is_(None) | EventStep.result.is_not(None)
    query = select(EventStep.name, EventStep.question_id).filter_by(event_id=event_id)
    later = session.execute(query.where(EventStep.generation > generation, has_ended)).all()
    return any(question_id or not read_record_number(name) for name, question_id in later)


def find_saved_generation(saved: Iterable[StepRow]) -> int | None:
    """Return the claim that last saved a step or asked a question, or None."""
    return max((row.generation for row in saved if not row.is_failure_record), default=None)


def drop_results(session: Session, event_ids: Collection[bytes]) -> None:
    """Delete the results, questions and answers of events whose payload is gone, unless it is kept."""
    if event_ids:
        keys = _NOT_KEPT.rows(session, {"events": sorted(event_ids)})
        _DROP.defer(session, [(key, ()) for key in sorted(keys)])


def _hash_name(name: str) -> bytes:
    return hash_key(f"step:{name}")


_IS_LISTED = EventStep.event_id.in_(bindparam("events", expanding=True))
_FIND = CompiledStatement(
    select(EventStep.name_hash)
    .filter_by(event_id=bindparam("event"))
    .where(EventStep.name_hash.in_(bindparam("names", expanding=True)))
)
_LOAD = CompiledStatement(
    select(*EventStep.__table__.c[StepRow._fields]).where(_IS_LISTED), StepRow
)
_LOAD_LOG = select(
    *EventStep.__table__.c[StepRow._fields[: StepRow._fields.index("question")]],
    case((EventStep.name.startswith(_RECORD_PREFIX), EventStep.result)).label("result"),
)
_NOT_KEPT = CompiledStatement(
    select(EventStep.event_id, EventStep.name_hash)
    .outerjoin(KeptPayload, KeptPayload.event_id == EventStep.event_id)
    .where(_IS_LISTED, KeptPayload.event_id.is_(None))
)
_INSERT = BulkInsert(EventStep, *StepRow._fields)
_DROP = BulkUpdate(EventStep, clears=("question", "result", "enclosing_steps"), size=0)
