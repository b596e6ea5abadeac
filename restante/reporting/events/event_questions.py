"""Find the questions that an agent asked while it handled an event, and how they ended."""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from datetime import datetime
from typing import NamedTuple

import orjson
from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.ids import Prefix, decode_id, encode_id, parse_id
from restante.inbox.events import lookup, timeline
from restante.inbox.events.answered_by import load_answers
from restante.inbox.events.kept_payloads import load_kept_payloads
from restante.inbox.events.lookup import LocatedEvent, RowWithPayload, StoredRow
from restante.lifecycle import MAX_ASKS, Status
from restante.models.accounts import Client
from restante.models.inbox import ArchivedEvent, EventHistory, EventStep, InboxEvent
from restante.models.members import Member
from restante.models.questions import Answer
from restante.models.types import not_null
from restante.questions.answering import Question
from restante.questions.listing import CausingEvent, list_inboxes, may_read_unredacted
from restante.questions.payload import decode_string, parse_question, read_answer_value
from restante.reporting.events.conversations import ConversationIds
from restante.reporting.events.earlier_runs import list_earlier_runs
from restante.reporting.events.event_detail import EventDetail, EventSummary, summarize_event
from restante.storage.clock import database_now, format_timestamp

MAX_EARLIER = 20
"""The number of earlier questions that a question's page shows."""
_MAX_PUBLISHED = 20
_SCAN_LIMIT = 200
_REPLY_LENGTH = 1_000


class AskedQuestion(NamedTuple):
    """A question and its ending, without redaction.

    Attributes:
        ended_at: When it was completed or cancelled, or when it expired.
        answer: Set if a person answered.
        reply: The start of an agent's result, or of what the person wrote or chose.
    """

    event: EventSummary
    text: str | None
    ended_at: datetime | None
    is_erased: bool
    answer: Answer | None
    reply: str | None


class EarlierQuestions(NamedTuple):
    """The questions before one, newest first, and whether it or its event is a copy."""

    items: list[AskedQuestion]
    is_repeat: bool


def list_questions(session: Session, admin: AdminCaller, event: EventDetail) -> list[AskedQuestion]:
    """Return the latest questions about an event. The caller redacts them or audits the read."""
    if event.first_claimed_at is None:
        return []
    asker_id, now = parse_id(Prefix.EVENT, event.event_id), database_now(session)
    awaited = sorted(timeline.list_questions(session, [asker_id]))[-MAX_ASKS:]
    published = _list_published(session, admin, event, event.first_claimed_at, now)
    return _load_questions(session, [asker_id], sorted({*awaited, *published}), now)


def list_earlier_questions(
    session: Session, person: Member, question: Question, cause: CausingEvent | None
) -> EarlierQuestions:
    """Return the questions that came before one, about its event or about that event's earlier runs.

    A member gets those of their own inboxes, and others only if they may read every event without
    redaction. The caller audits the read.
    """
    own_id = parse_id(Prefix.EVENT, question.public_id)
    found = set(list_earlier_runs(session, own_id))
    asker_ids, is_repeat = list[bytes](), bool(found)
    if cause is not None:
        asker_id = parse_id(Prefix.EVENT, cause.public_id)
        asker_ids = [asker_id, *list_earlier_runs(session, asker_id)]
        is_repeat |= len(asker_ids) > 1
        awaited = sorted(id_ for id_ in timeline.list_questions(session, asker_ids) if id_ < own_id)
        found.update(awaited[-MAX_ASKS:], _list_sent_before(session, person, question, asker_ids))
    ids = sorted((id_ for id_ in found if id_ < own_id), reverse=True)
    if ids and not may_read_unredacted(session, person):
        own_inboxes = {inbox.id for inbox in list_inboxes(session, person)}
        events = lookup.load_events(session, ids, StoredRow)
        ids = [id_ for id_, event in events.items() if event.recipient_id in own_inboxes]
    items = _load_questions(session, asker_ids, ids[:MAX_EARLIER], database_now(session))
    return EarlierQuestions(items, is_repeat)


def _list_sent_before(
    session: Session, person: Member, question: Question, asker_ids: Sequence[bytes]
) -> list[bytes]:
    """Return the questions to people that name these events, even if they did not wait for them."""
    own_id, nearby = parse_id(Prefix.EVENT, question.public_id), set[bytes]()
    cause_ids = {encode_id(Prefix.EVENT, id_) for id_ in asker_ids}
    for name in {*cause_ids, question.conversation_id}:
        conversation = ConversationIds(session, not_null(person.tenant_id), name)
        nearby.update(conversation.last(_SCAN_LIMIT, before=own_id))
    sent = _load_sent(session, nearby, question.envelope["producer"]["id"], cause_ids)
    return _keep_asked_of_people(session, sent)


def _load_questions(
    session: Session, asker_ids: Sequence[bytes], ids: Sequence[bytes], now: datetime
) -> list[AskedQuestion]:
    if not ids:
        return []
    questions, answers = (
        lookup.load_events(session, ids, RowWithPayload),
        load_answers(session, ids),
    )
    erasures = select(EventHistory.event_id).filter_by(kind=timeline.TimelineKind.ERASED)
    erased = set(session.scalars(erasures.where(EventHistory.event_id.in_(ids))))
    dropped = [id_ for id_, q in questions.items() if q.row.payload is None and id_ not in answers]
    copies = _load_copies(session, asker_ids, dropped) if dropped else {}
    return [
        _build_question(found, copies.get(id_), answers.get(id_), now, is_erased=id_ in erased)
        for id_, found in questions.items()
    ]


def _list_published(
    session: Session, admin: AdminCaller, event: EventDetail, claimed_at: datetime, now: datetime
) -> list[bytes]:
    """Return the latest questions to people that name the event, even if it did not wait for them."""
    ids = set[bytes]()
    for name in {event.event_id, event.conversation_id}:
        start = None if name == event.event_id else decode_id(Prefix.EVENT, event.event_id)
        ids.update(ConversationIds(session, admin.tenant_id, name).first(_SCAN_LIMIT, start=start))
    since, until = (not_null(format_timestamp(at)) for at in (claimed_at, event.finished_at or now))
    sent = _load_sent(session, ids, event.recipient_id, [event.event_id])
    sent_ids = [event_id for event_id, created_at in sent.items() if since <= created_at <= until]
    return sorted(_keep_asked_of_people(session, sent_ids))[-_MAX_PUBLISHED:]


def _load_sent(
    session: Session, ids: Collection[bytes], agent_id: str, cause_ids: Collection[str]
) -> dict[bytes, str]:
    """Return the creation times of those events that an agent published about its own events.

    Anyone can name an event as a cause, so only the events of its recipient count.
    """
    return {
        row.event_id: envelope["created_at"]
        for row in lookup.iter_envelopes(session, sorted(ids))
        if (envelope := orjson.loads(row.envelope))["producer"]["id"] == agent_id
        and (envelope["causation_id"] or envelope["correlation_id"]) in cause_ids
    }


def _keep_asked_of_people(session: Session, ids: Collection[bytes]) -> list[bytes]:
    return [
        event_id
        for table in (InboxEvent.__table__, ArchivedEvent.__table__)
        if ids
        for event_id in session.scalars(
            select(table.c.event_id)
            .join(Client, Client.principal_id == table.c.recipient_id)
            .where(table.c.event_id.in_(list(ids)), Client.answered_by_people)
        )
    ]


def _load_copies(
    session: Session, asker_ids: Sequence[bytes], ids: Sequence[bytes]
) -> dict[bytes, bytes | None]:
    """Return the payloads of completed questions, as far as their project or their asker keeps them."""
    copies = select(EventStep.question_id, EventStep.question).where(
        EventStep.event_id.in_(asker_ids)
    )
    found = session.execute(copies.where(EventStep.question_id.in_(ids)))
    return {row.question_id: row.question for row in found} | load_kept_payloads(session, ids)


def _build_question(
    found: LocatedEvent[RowWithPayload],
    copy: bytes | None,
    answer: Answer | None,
    now: datetime,
    *,
    is_erased: bool,
) -> AskedQuestion:
    summary, row = summarize_event(found, now), found.row
    if is_erased:
        return AskedQuestion(summary, None, None, is_erased, None, None)
    ended_at = row.finished_at or (row.expires_at if summary.status is Status.EXPIRED else None)
    payload, value = row.payload or copy, row.result or b""
    if answer is None:
        text = parse_question(payload, orjson.loads(row.envelope)).summary if payload else None
    else:
        text = answer.summary
        value = b"" if answer.decision == "accept" else read_answer_value(value)
    return AskedQuestion(summary, text, ended_at, is_erased, answer, _shorten(value))


def _shorten(value: bytes) -> str | None:
    """Return the start of a JSON string's text, or of any other JSON value except null."""
    if (text := decode_string(value)) is None and value != b"null":
        text = value[: 4 * _REPLY_LENGTH].decode(errors="ignore")
    return re.sub(r"[\r\n\t]+", " ", text[:_REPLY_LENGTH]) if text else None
