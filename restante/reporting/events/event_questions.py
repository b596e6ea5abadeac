"""Find the questions that an agent asked people while it handled an event."""

from __future__ import annotations

from datetime import datetime
from typing import NamedTuple

import orjson
from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.ids import Prefix, decode_id
from restante.inbox.events import lookup
from restante.inbox.events.answered_by import load_answers
from restante.inbox.events.lookup import LocatedEvent, RowWithPayload
from restante.models.accounts import Client
from restante.models.inbox import ArchivedEvent, InboxEvent
from restante.models.questions import Answer
from restante.questions.payload import decode_string, parse_question
from restante.reporting.events.conversations import ConversationIds
from restante.reporting.events.event_detail import EventDetail, EventSummary, summarize_event
from restante.storage.clock import database_now, format_timestamp

MAX_QUESTIONS = 20
_SCAN_LIMIT = 200


class AskedQuestion(NamedTuple):
    """A question and its answer, without redaction. `reply` is the answer's value if that is text."""

    event: EventSummary
    text: str | None
    answer: Answer | None
    reply: str | None


def list_questions(session: Session, admin: AdminCaller, event: EventDetail) -> list[AskedQuestion]:
    """Return the latest questions about an event. The caller redacts them or audits the read.

    Anyone can name an event as a cause, so only the questions of its own recipient count.
    """
    if event.first_claimed_at is None:
        return []
    now, ids = database_now(session), set[bytes]()
    for name in {event.event_id, event.conversation_id}:
        start = None if name == event.event_id else decode_id(Prefix.EVENT, event.event_id)
        ids.update(ConversationIds(session, admin, name).first(_SCAN_LIMIT, start=start))
    since, until = map(format_timestamp, (event.first_claimed_at, event.finished_at or now))
    sent_ids = [
        row.event_id
        for row in lookup.iter_envelopes(session, sorted(ids))
        if (envelope := orjson.loads(row.envelope))["producer"]["id"] == event.recipient_id
        and (envelope["causation_id"] or envelope["correlation_id"]) == event.event_id
        and since <= envelope["created_at"] <= until
    ]
    asked_ids = [
        event_id
        for table in (InboxEvent.__table__, ArchivedEvent.__table__)
        if sent_ids
        for event_id in session.scalars(
            select(table.c.event_id)
            .join(Client, Client.principal_id == table.c.recipient_id)
            .where(table.c.event_id.in_(sent_ids), Client.answered_by_people)
        )
    ]
    questions = lookup.load_events(session, sorted(asked_ids)[-MAX_QUESTIONS:], RowWithPayload)
    answers = load_answers(session, list(questions))
    return [_build_question(found, answers.get(id_), now) for id_, found in questions.items()]


def _build_question(
    found: LocatedEvent[RowWithPayload], answer: Answer | None, now: datetime
) -> AskedQuestion:
    summary, row = summarize_event(found, now), found.row
    if answer is None or row.result is None:
        text = (
            parse_question(row.payload, orjson.loads(row.envelope)).summary if row.payload else None
        )
        return AskedQuestion(summary, text, None, None)
    value = None if answer.decision == "accept" else row.result.partition(b',"value":')[2][:-1]
    return AskedQuestion(summary, answer.summary, answer, decode_string(value))
