"""Keep an event's finished steps and its questions, so that a later run need not repeat them.

Each is a row of `event_step`, which the event's sender never sees. The event's own row counts them,
so saving one reads none of the others. `state.saved_questions` writes the rows of questions.

Results last as long as the event's payload (see `drop_results`). Names and times stay until the
event leaves the archive.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from datetime import datetime
from typing import Any, NamedTuple

import orjson
from sqlalchemy import bindparam, func, select
from sqlalchemy.orm import Session

from restante.context import MAX_STEP_BYTES, MAX_STEPS
from restante.errors import PayloadTooLarge, RestanteError, ValidationFailed
from restante.inbox.events.page_size import fit_page
from restante.inbox.events.publication import hash_key
from restante.lifecycle import EventRow
from restante.models.inbox import EventStep, KeptPayload
from restante.storage.statements import BulkInsert, BulkUpdate, CompiledStatement

KEPT_GENERATION = 0
"""The `generation` of a row that a resent event has kept from its original."""
_ROW_BYTES = 200
"""The allowance for a row's name and its other small values."""


class Step(NamedTuple):
    """A step to save. `result` is the text of any JSON value."""

    name: str
    result: bytes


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


class FinishedStep(NamedTuple):
    """A saved step without its result, with the claim that saved it. The time is in UTC.

    `name` is None if a redaction rule withholds it.
    """

    name: str | None
    finished_at: datetime
    generation: int
    consumer: str | None


def has_rows(event: EventRow) -> bool:
    """Return whether an event in an inbox has a step or a question, of its own or kept."""
    return event.steps > 0 or event.step_bytes > 0 or event.question_id is not None


def estimate_size(event: EventRow) -> int:
    """Return the most bytes that steps and answers add to a claimed event."""
    copies = 1 if event.question_id is None else 2  # `answer` repeats one of the `answers`.
    return copies * event.step_bytes + (event.steps + event.asks) * _ROW_BYTES


def is_saved(session: Session, event: EventRow, name: str) -> bool:
    """Return whether a locked event has a step of this name."""
    key = {"event": event.event_id, "name": _hash_name(name)}
    return event.steps > 0 and _FIND.first(session, key) is not None


def find_limit_error(event: EventRow, step: Step) -> RestanteError | None:
    """Return the error for a new step that exceeds a limit, or None."""
    if event.steps >= MAX_STEPS:
        return ValidationFailed.at(
            "/step/name",
            f"names a new step, but the event already has the maximum of {MAX_STEPS}. The step was "
            "not saved. Do more work in each step, or split the work into several events.",
        )
    subject = f"The result of the step {step.name!r}"
    return find_size_error(subject, len(step.result), event.step_bytes, "/step/result")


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


def save_steps(session: Session, steps: Sequence[tuple[EventRow, Step]], now: datetime) -> None:
    """Add one new step to each of these claimed events. Use `transitions.record_steps`."""
    new_rows = [
        StepRow(
            event.event_id,
            _hash_name(name),
            name,
            event.steps + 1,
            len(result),
            now,
            event.claim_generation,
            event.consumer,
            result=result,
        )
        for event, (name, result) in steps
    ]
    _INSERT.defer(session, new_rows)


def copy_rows(session: Session, event_id: bytes, kept: Sequence[StepRow]) -> None:
    """Give a new event the first rows of another. Use `transitions.record_kept_steps`."""
    own: dict[str, Any] = {"event_id": event_id, "generation": KEPT_GENERATION, "consumer": None}
    _INSERT.defer(session, [row._replace(**own) for row in kept])


def load_rows(session: Session, event_ids: Collection[bytes]) -> dict[bytes, list[StepRow]]:
    """Return each event's steps and questions, oldest first. Without ids, this sends no statement."""
    found = _LOAD.rows(session, {"events": sorted(event_ids)}) if event_ids else ()
    by_event: dict[bytes, list[StepRow]] = defaultdict(list)
    for row in sorted(found, key=_get_position):
        by_event[row.event_id].append(row)
    return by_event


def _get_position(row: StepRow) -> tuple[int, bool, int, datetime]:
    return row.number, bool(row.question_id), row.generation, row.saved_at


def format_results(saved: Iterable[StepRow]) -> bytes | None:
    """Return the results of steps as a JSON object by name, or None if there are none."""
    results = {
        row.name: orjson.Fragment(row.result)
        for row in saved
        if row.result is not None and row.question_id is None
    }
    return orjson.dumps(results) if results else None


def load_log(session: Session, event_id: bytes) -> list[FinishedStep]:
    """Return an event's steps without their results, in the order in which they were saved."""
    query = select(EventStep.name, EventStep.saved_at, EventStep.generation, EventStep.consumer)
    query = query.filter_by(event_id=event_id, question_id=None).order_by(EventStep.number)
    return [FinishedStep(*row) for row in session.execute(query)]


def has_progress_since(session: Session, event_id: bytes, generation: int) -> bool:
    """Return whether a later claim has saved a step, or has asked a question that has ended."""
    has_ended = EventStep.question_id.is_(None) | EventStep.result.is_not(None)
    query = select(EventStep.number).filter_by(event_id=event_id)
    query = query.where(EventStep.generation > generation, has_ended)
    return session.scalar(query.limit(1)) is not None


def drop_results(session: Session, event_ids: Collection[bytes]) -> None:
    """Delete the results, questions and answers of events whose payload is gone, unless it is kept."""
    if event_ids:
        keys = _NOT_KEPT.rows(session, {"events": sorted(event_ids)})
        _DROP.defer(session, [(key, ()) for key in sorted(keys)])


def fit_batch(session: Session, event_ids: Sequence[bytes]) -> list[bytes]:
    """Return the leading events whose steps are small enough to delete in one transaction."""
    if not event_ids:
        return []
    query = select(EventStep.event_id, func.sum(EventStep.size + _ROW_BYTES))
    query = query.where(EventStep.event_id.in_(event_ids)).group_by(EventStep.event_id)
    sizes = {event_id: int(size) for event_id, size in session.execute(query)}
    return fit_page(event_ids, lambda event_id: sizes.get(event_id, 0))


def _hash_name(name: str) -> bytes:
    return hash_key(f"step:{name}")


_IS_LISTED = EventStep.event_id.in_(bindparam("events", expanding=True))
_FIND = CompiledStatement(
    select(EventStep.number).filter_by(event_id=bindparam("event"), name_hash=bindparam("name"))
)
_LOAD = CompiledStatement(
    select(*EventStep.__table__.c[StepRow._fields]).where(_IS_LISTED), StepRow
)
_NOT_KEPT = CompiledStatement(
    select(EventStep.event_id, EventStep.name_hash)
    .outerjoin(KeptPayload, KeptPayload.event_id == EventStep.event_id)
    .where(_IS_LISTED, KeptPayload.event_id.is_(None))
)
_INSERT = BulkInsert(EventStep, *StepRow._fields)
_DROP = BulkUpdate(EventStep, clears=("question", "result", "enclosing_steps"), size=0)
