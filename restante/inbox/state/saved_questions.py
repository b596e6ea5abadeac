"""Keep questions and their answers with the event that asked them, the asker.

`leasing.ask` starts the wait, and `transitions` ends it. The asker has its latest `question_id`, and
the question has the option `has_asker` and names the asker as its `causation_id`. The asker keeps its
own copy of the payload and the outcome, so it does not depend on the question's retention.

That copy is a row beside the asker's steps (see `events.steps`), one for each name. Questions without
a name share the empty name, so only the last of them is kept.

Lock order: an asker comes before its question. A question is always the newer event, so this order
has no cycle, even if two agents ask each other. The end of a question must go the other way, and
therefore does not wait (see `lock_askers`).
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any, NamedTuple

import orjson
from sqlalchemy import bindparam, select, update
from sqlalchemy.orm import Session

from restante.ids import Prefix, decode_id, encode_id
from restante.inbox.events import lookup, rows
from restante.inbox.events.answered_by import AnsweredBy
from restante.inbox.events.json_text import embed_json
from restante.inbox.events.lookup import LocatedEvent, StoredRow
from restante.inbox.events.publication import NewEvent, hash_key
from restante.inbox.events.steps import StepRow, find_size_error, has_rows
from restante.inbox.state import locks
from restante.inbox.state.reports import parse_without_result
from restante.lifecycle import STATUS_BY_STATE, EventRow, LockedEvent, State
from restante.models.inbox import EventCopy, EventStep, InboxEvent
from restante.models.types import not_null
from restante.storage.statements import BulkDelete, BulkInsert, BulkUpdate
from restante.storage.transaction import RetryTransaction, may_wait_out_of_order


class QuestionLabel(NamedTuple):
    """What an asker's later runs recognize a question by.

    Attributes:
        to: The recipient's name or ID, as the asker gave it.
        step: The step whose function asked the question.
        enclosing_steps: The names of all steps around the question, as the text of a JSON array.
    """

    name: str = ""
    to: str | None = None
    step: str | None = None
    enclosing_steps: bytes | None = None


class Answer(NamedTuple):
    """How a question has ended. The question's `envelope` and its `result` are JSON text."""

    envelope: bytes
    state: State
    result: bytes | None = None
    answered_by: AnsweredBy | None = None
    quarantine_reason: str | None = None


def lock_askers(session: Session, envelopes: Mapping[bytes, bytes]) -> list[LockedEvent]:
    """Lock and return the events whose latest questions these are, without their ordering keys.

    If an asker is locked, the transaction is retried, which frees the questions. Only the last
    attempts wait, and leave a deadlock to the database.

    Args:
        session: The open transaction.
        envelopes: The envelope of each question, by the question's id.
    """
    asker_ids = {asker_id for text in envelopes.values() if (asker_id := _read_asker_id(text))}
    if not asker_ids:
        return []
    query = rows.select_by_event_id(*locks.LOCATION_COLUMNS).where(
        InboxEvent.event_id.in_(asker_ids), InboxEvent.question_id.in_(list(envelopes))
    )
    nowait = not may_wait_out_of_order(session)
    found = session.execute(query.with_for_update(nowait=nowait)).all()
    return list(locks.lock_rows(session, found).values())


def _find_by_name(session: Session, asker_id: bytes, name: str) -> StepRow | None:
    """Return an event's question of this name."""
    query = _SELECT.filter_by(event_id=asker_id, name_hash=_hash_name(name))
    return next(map(StepRow._make, session.execute(query)), None)


def find_unnamed_twin(
    session: Session, asker_id: bytes, name: str, question: NewEvent
) -> StepRow | None:
    """Return the event's answered question without a name, if a new name would only repeat it."""
    saved = _find_by_name(session, asker_id, "")
    if saved is None or saved.question is None or saved.result is None:
        return None
    is_equal = _to_canonical(saved.question) == _to_canonical(question.payload)
    if not is_equal or _find_by_name(session, asker_id, name):
        return None
    earlier = lookup.load_events(session, [not_null(saved.question_id)], StoredRow).values()
    return saved if [e.recipient_id for e in earlier] == [question.recipient_id] else None


def save_question(
    session: Session, asker: EventRow, label: QuestionLabel, question: NewEvent, now: datetime
) -> None:
    """Store a locked event's new question, in place of an earlier one of that name.

    Raises:
        PayloadTooLarge: The question has a name, and does not fit beside the event's steps.
    """
    replaced = _find_by_name(session, asker.event_id, label.name) if has_rows(asker) else None
    size = _count_bytes(question.payload, label.enclosing_steps)
    freed = replaced.size if replaced else 0
    error = find_size_error("The question", size, asker.step_bytes - freed, "/ask/payload")
    if error and label.name:
        raise error
    if replaced:
        _DELETE.defer(session, [(replaced.event_id, replaced.name_hash)])
    columns = _build_columns(asker, label, now)
    content: dict[str, Any] = {
        "question_id": question.event_id,
        "question": question.payload,
        "size": size,
    }
    _INSERT.defer(session, [StepRow(asker.event_id, consumer=None, **columns, **content)])
    _ADD_BYTES.defer(session, [(rows.primary_key(asker), (size - freed,))])


def name_question(
    session: Session, asker: EventRow, label: QuestionLabel, twin: StepRow, now: datetime
) -> None:
    """Give the result of `find_unnamed_twin` a name, as if its locked event had just asked it."""
    statement = update(EventStep).filter_by(event_id=twin.event_id, name_hash=twin.name_hash)
    added = _count_bytes(label.enclosing_steps) - _count_bytes(twin.enclosing_steps)
    columns = _build_columns(asker, label, now)
    session.execute(statement.values(**columns, size=EventStep.size + added))
    if added:
        _ADD_BYTES.defer(session, [(rows.primary_key(asker), (added,))])


def _count_bytes(*values: bytes | None) -> int:
    return sum(len(value) for value in values if value)


def _build_columns(asker: EventRow, label: QuestionLabel, now: datetime) -> dict[str, Any]:
    return {
        "name_hash": _hash_name(label.name),
        "name": label.name,
        "number": asker.steps,
        "saved_at": now,
        "generation": asker.claim_generation,
        "addressee": label.to,
        "asked_in": label.step,
        "enclosing_steps": label.enclosing_steps,
    }


def save_answers(
    session: Session, askers: Sequence[LockedEvent], answers: Mapping[bytes, Answer]
) -> None:
    """Store how the questions of locked events have ended. `answers` is by the question's id."""
    if not askers:
        return
    by_id = {asker.event_id: asker for asker in askers}
    query = _SELECT.where(
        EventStep.event_id.in_(by_id), EventStep.question_id.in_([a.question_id for a in askers])
    )
    outcomes, added = [], []
    for saved in map(StepRow._make, session.execute(query)):
        asker, question_id = by_id[saved.event_id], not_null(saved.question_id)
        if not _is_final(asker, saved):
            outcome = _format_outcome(question_id, answers[question_id])
            size = _count_bytes(saved.question, saved.enclosing_steps, outcome)
            outcomes.append(((saved.event_id, saved.name_hash), (outcome, size)))
            added.append((rows.primary_key(asker), (size - saved.size,)))
    _SAVE_OUTCOME.defer(session, outcomes)
    _ADD_BYTES.defer(session, added)


def has_final_outcome(session: Session, asker: LockedEvent) -> bool:
    """Return whether a redrive of an event's latest question can no longer change its outcome."""
    saved = _find_by_id(session, asker.event_id, not_null(asker.question_id))
    return saved is not None and _is_final(asker, saved)


def _is_final(asker: EventRow, saved: StepRow) -> bool:
    """Return whether a run may have built on the outcome of an event's latest question."""
    is_used = saved.number < asker.steps or asker.state == State.CLAIMED
    return bool(saved.name) and saved.result is not None and is_used


def describe_latest(asker: EventRow, saved: Sequence[StepRow]) -> dict[str, object] | None:
    """Return a claimed event's `answer`, or None if it has none."""
    for row in saved:
        if row.result is not None and row.question_id and row.question_id == asker.question_id:
            return _describe(row) | {"redriven": not asker.asks}  # Only a redrive resets the count.
    return None


def describe_named(asker: EventRow, saved: Sequence[StepRow]) -> dict[str, object]:
    """Return an event's `answers`. Only an outcome that nothing has followed counts as redriven."""
    last = (asker.question_id, asker.steps)
    return {
        row.name: _describe(row)
        | {"redriven": not asker.asks and (row.question_id, row.number) == last}
        | {"to": row.addressee}
        | ({"step": row.asked_in} if row.asked_in else {})
        | describe_enclosing_steps(row)
        for row in saved
        if row.name and row.question_id and row.result is not None
    }


def describe_enclosing_steps(question: StepRow) -> dict[str, list[str]]:
    """Return a question's field `enclosing_steps`, or no field if the asker did not give it."""
    stored = question.enclosing_steps
    return {"enclosing_steps": orjson.loads(stored)} if stored else {}


def is_asked_inside(question: StepRow, step_name: str) -> bool:
    """Return whether a step's function has asked a question, itself or in a nested step."""
    return step_name in (question.asked_in, *orjson.loads(question.enclosing_steps or b"[]"))


def load_names(session: Session, asker_id: bytes) -> dict[str, str]:
    """Return the names of an event's questions, by their public ids."""
    query = select(EventStep.question_id, EventStep.name).filter_by(event_id=asker_id)
    found = session.execute(query.where(EventStep.question_id.is_not(None)))
    return {encode_id(Prefix.EVENT, row.question_id): row.name for row in found if row.name}


def erase_question(session: Session, question: LocatedEvent[StoredRow]) -> None:
    """Delete a question, its result and its answerer from its asker and from that event's copies."""
    lock_askers(session, {question.event_id: question.row.envelope})
    asker_id = _read_asker_id(question.row.envelope)
    holder_ids = [asker_id] if asker_id else []
    while holder_ids:
        holder_id = holder_ids.pop()
        if (saved := _find_by_id(session, holder_id, question.event_id)) is None:
            continue
        outcome = saved.result
        erased = outcome and orjson.dumps(parse_without_result(outcome) | {"answered_by": None})
        statement = update(EventStep).filter_by(
            event_id=holder_id, name_hash=saved.name_hash, question_id=question.event_id
        )
        session.execute(statement.values(question=None, result=erased))
        # The update has waited for any resend that was copying the row. See `lock_unchanged`.
        holder_ids += session.scalars(select(EventCopy.event_id).filter_by(original_id=holder_id))


def lock_unchanged(session: Session, asker_id: bytes, loaded: Sequence[StepRow]) -> None:
    """Keep an event's loaded questions from being erased until their copies are committed.

    Raises:
        RetryTransaction: One of them has changed since it was loaded.
    """
    for row in loaded:
        if row.question_id:
            query = select(EventStep.result).filter_by(event_id=asker_id, name_hash=row.name_hash)
            query = query.add_columns(EventStep.question).with_for_update()
            if session.execute(query).first() != (row.result, row.question):
                raise RetryTransaction


def extract_result(outcome: bytes) -> bytes:
    """Return the `result` of a stored outcome as JSON text. It is the last field."""
    return outcome.partition(b',"result":')[2].removesuffix(b"}")


def _format_outcome(question_id: bytes, answer: Answer) -> bytes:
    reason = answer.quarantine_reason
    fields = {
        "event_id": encode_id(Prefix.EVENT, question_id),
        "type": orjson.loads(answer.envelope)["type"],
        "status": STATUS_BY_STATE[answer.state],
        **({"quarantine_reason": reason} if reason else {}),
        "answered_by": answer.answered_by,
        "result": orjson.Fragment(answer.result or b"null"),
    }
    return orjson.dumps(fields)


def _describe(row: StepRow) -> dict[str, object]:
    """Return a question and its outcome. The `result` stays JSON text."""
    outcome = not_null(row.result)
    fields = {
        "result": orjson.Fragment(extract_result(outcome)),
        "question": embed_json(row.question),
    }
    return parse_without_result(outcome) | fields


def _find_by_id(session: Session, asker_id: bytes, question_id: bytes) -> StepRow | None:
    query = _SELECT.filter_by(event_id=asker_id, question_id=question_id)
    return next(map(StepRow._make, session.execute(query)), None)


def _read_asker_id(envelope: bytes) -> bytes | None:
    return decode_id(Prefix.EVENT, orjson.loads(envelope)["causation_id"] or "")


def _hash_name(name: str) -> bytes:
    return hash_key(f"question:{name}")


def _to_canonical(payload: bytes) -> str:
    return json.dumps(json.loads(payload), sort_keys=True)


_SELECT = select(*EventStep.__table__.c[StepRow._fields])
_INSERT = BulkInsert(EventStep, *StepRow._fields)
_DELETE = BulkDelete(EventStep)
_SAVE_OUTCOME = BulkUpdate(EventStep, "result", "size")
_ADD_BYTES = BulkUpdate(
    InboxEvent, inputs=("added",), step_bytes=InboxEvent.step_bytes + bindparam("added")
)
