"""Keep a question and its answer with the event that asked it, the asker.

`leasing.ask` starts the wait, and `transitions` ends it. The asker has the `question_id`, and the
question has the option `has_asker` and names the asker as its `causation_id`. The asker keeps its
own copy of the payload and the outcome, so it does not depend on the question's retention.

Lock order: an asker comes before its question. A question is always the newer event, so this order
has no cycle, even if two agents ask each other. The end of a question must go the other way, and
therefore does not wait (see `lock_askers`).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

import orjson
from sqlalchemy.orm import Session

from restante.ids import Prefix, decode_id, encode_id
from restante.inbox.events import lookup, rows
from restante.inbox.events.answered_by import AnsweredBy
from restante.inbox.events.lookup import LocatedEvent, RowWithPayload, StoredRow
from restante.inbox.state import locks
from restante.inbox.state.reports import parse_without_result
from restante.lifecycle import STATUS_BY_STATE, LockedEvent, State
from restante.models.inbox import EventContent, InboxEvent
from restante.models.types import not_null
from restante.storage.statements import BulkUpdate
from restante.storage.transaction import may_wait_out_of_order


class Answer(NamedTuple):
    """How a question has ended. The question's `envelope` and its `result` are JSON text."""

    envelope: bytes
    state: State
    result: bytes | None = None
    answered_by: AnsweredBy | None = None


def lock_askers(session: Session, envelopes: Mapping[bytes, bytes]) -> list[LockedEvent]:
    """Lock and return the events whose latest questions these are, without their ordering keys.

    If an asker is locked, the transaction is retried, which frees the questions. Only the last
    attempts wait, and leave a deadlock to the database.

    Args:
        session: The open transaction.
        envelopes: The envelope of each question, by the question's id.
    """
    causes = [orjson.loads(envelope)["causation_id"] or "" for envelope in envelopes.values()]
    asker_ids = {asker_id for cause in causes if (asker_id := decode_id(Prefix.EVENT, cause))}
    if not asker_ids:
        return []
    query = rows.select_by_event_id(*locks.LOCATION_COLUMNS).where(
        InboxEvent.event_id.in_(asker_ids), InboxEvent.question_id.in_(list(envelopes))
    )
    nowait = not may_wait_out_of_order(session)
    found = session.execute(query.with_for_update(nowait=nowait)).all()
    return list(locks.lock_rows(session, found).values())


def save_question(session: Session, asker: rows.EventPosition, payload: bytes) -> None:
    """Store the payload of a locked event's new question, and forget the previous answer."""
    _SAVE_QUESTION.defer(session, [(rows.primary_key(asker), (payload, None))])


def save_answers(
    session: Session, askers: Iterable[LockedEvent], answers: Mapping[bytes, Answer]
) -> None:
    """Store how the questions of locked events have ended. `answers` is by the question's id."""
    updates = []
    for asker in askers:
        question_id = not_null(asker.question_id)
        answer = answers[question_id]
        fields = {
            "event_id": encode_id(Prefix.EVENT, question_id),
            "type": orjson.loads(answer.envelope)["type"],
            "status": STATUS_BY_STATE[answer.state],
            "answered_by": answer.answered_by,
            "result": orjson.Fragment(answer.result or b"null"),
        }
        updates.append((rows.primary_key(asker), (orjson.dumps(fields),)))
    _SAVE_ANSWER.defer(session, updates)


def parse_answer(stored: bytes) -> dict[str, object]:
    """Return the fields that `save_answers` has stored. The `result`, which is last, stays JSON text."""
    result = stored.partition(b',"result":')[2].removesuffix(b"}")
    return parse_without_result(stored) | {"result": orjson.Fragment(result)}


def erase_question(session: Session, question: LocatedEvent[StoredRow]) -> None:
    """Delete the asker's copy of a question, of its result and of the person who answered."""
    for asker in lock_askers(session, {question.event_id: question.row.envelope}):
        answer = lookup.get_event(session, asker.event_id, RowWithPayload).row.answer
        erased = answer and orjson.dumps(parse_without_result(answer) | {"answered_by": None})
        _SAVE_QUESTION.defer(session, [(rows.primary_key(asker), (None, erased))])


_SAVE_QUESTION = BulkUpdate(EventContent, "question", "answer")
_SAVE_ANSWER = BulkUpdate(EventContent, "answer")
