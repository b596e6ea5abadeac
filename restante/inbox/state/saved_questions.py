"""Keep a question and its answer with the event that asked it, the asker.

`leasing.ask` starts the wait, and `transitions` ends it. The asker has the `question_id`, and the
question has the option `has_asker` and names the asker as its `causation_id`. The asker keeps its
own copy of the payload and the outcome, so it does not depend on the question's retention.

Lock order: an asker comes before its question. A question is always the newer event, so this order
has no cycle, even if two agents ask each other. The end of a question must go the other way, and
therefore does not wait (see `lock_asker`).
"""

from __future__ import annotations

import orjson
from sqlalchemy import update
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
from restante.storage.transaction import MAX_ATTEMPTS, retry_count


def lock_asker(session: Session, question_id: bytes, envelope: bytes) -> LockedEvent | None:
    """Lock and return the event whose latest question this is, without its ordering key.

    If the asker is locked, the transaction is retried, which frees the question. Only the last
    attempts wait, and leave a deadlock to the database.
    """
    if not (asker_id := decode_id(Prefix.EVENT, orjson.loads(envelope)["causation_id"] or "")):
        return None
    query = rows.select_by_event_id(*locks.LOCATION_COLUMNS)
    query = query.where(InboxEvent.event_id == asker_id, InboxEvent.question_id == question_id)
    nowait = retry_count(session) < MAX_ATTEMPTS - 2
    found = session.execute(query.with_for_update(nowait=nowait)).all()
    return locks.lock_rows(session, found).get(asker_id)


def save_question(session: Session, asker: rows.EventPosition, payload: bytes) -> None:
    """Store the payload of a locked event's new question, and forget the previous answer."""
    _update_content(session, asker, question=payload, answer=None)


def save_answer(
    session: Session,
    asker: LockedEvent,
    envelope: bytes,
    state: State,
    result: bytes | None,
    answered_by: AnsweredBy | None,
) -> None:
    """Store how a locked event's question has ended. Its `envelope` and `result` are JSON text."""
    answer = {
        "event_id": encode_id(Prefix.EVENT, not_null(asker.question_id)),
        "type": orjson.loads(envelope)["type"],
        "status": STATUS_BY_STATE[state],
        "answered_by": answered_by,
        "result": orjson.Fragment(result or b"null"),
    }
    _update_content(session, asker, answer=orjson.dumps(answer))


def parse_answer(stored: bytes) -> dict[str, object]:
    """Return the fields that `save_answer` has stored. The `result`, which is last, stays JSON text."""
    result = stored.partition(b',"result":')[2].removesuffix(b"}")
    return parse_without_result(stored) | {"result": orjson.Fragment(result)}


def erase_question(session: Session, question: LocatedEvent[StoredRow]) -> None:
    """Delete the asker's copy of a question, of its result and of the person who answered."""
    if asker := lock_asker(session, question.event_id, question.row.envelope):
        answer = lookup.get_event(session, asker.event_id, RowWithPayload).row.answer
        erased = answer and orjson.dumps(parse_without_result(answer) | {"answered_by": None})
        _update_content(session, asker, question=None, answer=erased)


def _update_content(session: Session, asker: rows.EventPosition, **values: bytes | None) -> None:
    position = {"recipient_id": asker.recipient_id, "sequence_number": asker.sequence_number}
    session.execute(update(EventContent).filter_by(**position).values(values))
