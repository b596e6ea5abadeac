"""Show a question to a member who may answer it, and record the answer.

An answer claims and acknowledges the event in one transaction, under the lock of the event's row.
An event's payload never changes while it can be answered: an amendment is a new event, and erasing
cancels it. The event id therefore ties an answer to the payload that the person saw.
"""

from __future__ import annotations

import hashlib
import unicodedata
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Any

import orjson
from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.accounts.clients import load_agent
from restante.accounts.redaction import TOKEN, iter_token_paths
from restante.audit.chain import record
from restante.audit.entries import Action, AuditContext
from restante.context import context
from restante.errors import NotFound, RestanteError, ValidationFailed
from restante.ids import Prefix, encode_id
from restante.inbox.events import lookup, timeline
from restante.inbox.events.answered_by import build_answered_by
from restante.inbox.events.json_text import MAX_DEPTH, find_end
from restante.inbox.events.kept_payloads import load_kept_payload
from restante.inbox.events.lookup import LocatedEvent, RowWithPayload, StoredRow
from restante.inbox.leasing.report_locks import find_report_inbox
from restante.inbox.leasing.settle import Ack, settle_one
from restante.inbox.publishing.follow_ups import get_conversation_id
from restante.inbox.state import locks, retention, timers, transitions
from restante.inbox.state.append import lock_inboxes
from restante.lifecycle import (
    FINAL_STATES,
    EventRow,
    LockedEvent,
    State,
    Trigger,
    effective_state,
    has_passed,
    next_state,
)
from restante.models.accounts import Client, ClientStatus
from restante.models.members import Member
from restante.models.questions import Answer
from restante.models.types import not_null
from restante.permissions.roles import Permission, PermissionDenied, role_allows
from restante.questions.answerers import build_consumer, is_answerer
from restante.questions.payload import (
    Decision,
    QuestionContent,
    decode_string,
    edit_fields,
    encode_string,
    parse_question,
    read_answer_value,
)
from restante.storage.clock import database_now

_LEASE = timedelta(minutes=5)
"""The lease of an answer's claim. It never outlives the transaction."""


class QuestionState(StrEnum):
    """Whether a question can be answered, or why not."""

    OPEN = "open"
    NOT_DUE = "not_due"
    BLOCKED = "blocked"  # An earlier question has the same ordering key.
    PAUSED = "paused"
    INACTIVE = "inactive"  # The inbox's agent is disabled or removed.
    QUARANTINED = "quarantined"
    COMPLETED = "completed"
    CANCELLED = "cancelled"
    EXPIRED = "expired"


_CLOSED_STATES = {
    State.SCHEDULED: QuestionState.NOT_DUE,
    State.DELAYED: QuestionState.NOT_DUE,
    State.WAITING: QuestionState.BLOCKED,
    State.QUARANTINED: QuestionState.QUARANTINED,
    State.COMPLETED: QuestionState.COMPLETED,
    State.CANCELLED: QuestionState.CANCELLED,
    State.EXPIRED: QuestionState.EXPIRED,
}


class NotAnAnswerer(PermissionDenied):
    """You do not answer this inbox. Ask a tenant admin to add you to the people who answer it."""


class QuestionClosed(RestanteError):
    """The question cannot be answered at the moment, so your answer was not saved."""


@dataclass(frozen=True, slots=True)
class Reply:
    """The input of a person who answers.

    Attributes:
        text: For `respond`, the response. For `edit`, the new text if the proposal is a string, and
            otherwise JSON.
        choice: For `respond`, the index of a choice, which takes the place of `text`.
        fields: For `edit`, a text for each of the proposal's `plain_fields`, in place of `text`.
    """

    decision: Decision
    text: str = ""
    choice: int | None = None
    fields: tuple[str, ...] = ()

    @property
    def fingerprint(self) -> bytes:
        """A hash that is the same for a form that is submitted twice."""
        return hashlib.sha256(ascii(self).encode()).digest()


@dataclass(frozen=True, slots=True, kw_only=True)
class Question:
    """An event as the people who answer its inbox see it.

    Attributes:
        envelope: The event's `type`, `project`, `producer` and other fixed fields.
        payload: The JSON text of the question, or None if it has been deleted.
        content: The parts of that payload.
        answer_value: The JSON text of the answer's `value`, if there is an answer.
    """

    public_id: str
    inbox: Client
    state: QuestionState
    envelope: dict[str, Any]
    conversation_id: str
    available_at: datetime
    expires_at: datetime | None
    payload: bytes | None
    content: QuestionContent | None
    answer: Answer | None
    answer_value: bytes | None
    cancel_reason: str | None

    @property
    def answer_text(self) -> str | None:
        """The answer's value if it is a string, and otherwise None."""
        return decode_string(self.answer_value)


def read_question(session: Session, person: Member, event_id: bytes | None) -> Question:
    """Return a question without redaction. The caller audits the read (see `listing.audit_reads`).

    Raises:
        NotFound: The member's tenant has no such event, or the member may not know of it.
        NotAnAnswerer: The member does not answer the event's inbox.
    """
    found, agent = _get_question(session, person, event_id)
    timers.run_due(session, agent.id, nowait=True)
    event = lookup.get_event(session, found.event_id, RowWithPayload)
    row, payload, envelope = event.row, event.row.payload, orjson.loads(event.row.envelope)
    if event.state is State.COMPLETED:
        payload = load_kept_payload(session, event.event_id)
    if payload == b"null":  # An erased scheduled event has this payload.
        payload = None
    recorded = find_answer(session, event.event_id) if row.result else None
    return Question(
        public_id=encode_id(Prefix.EVENT, event.event_id),
        inbox=agent,
        state=_get_state(row, agent, database_now(session)),
        envelope=envelope,
        conversation_id=get_conversation_id(session, event.event_id, envelope),
        available_at=row.not_before or row.available_at,
        expires_at=retention.find_expiry(session, row),
        payload=payload,
        content=None if payload is None else parse_question(payload, envelope),
        answer=recorded,
        answer_value=read_answer_value(not_null(row.result)) if recorded else None,
        cancel_reason=timeline.load_cancel_reason(session, event.event_id),
    )


def read_unfinished_content(
    session: Session, person: Member, event_id: bytes | None
) -> QuestionContent | None:
    """Return what a question asks, or None if it has ended. This takes no locks.

    Raises the errors of `read_question`.
    """
    found, _ = _get_question(session, person, event_id)
    event = lookup.get_event(session, found.event_id, RowWithPayload)
    if event.state in FINAL_STATES or event.row.payload is None:
        return None
    return parse_question(event.row.payload, orjson.loads(event.row.envelope))


def find_answer(session: Session, event_id: bytes) -> Answer | None:
    """Return the answer to an event, or None if no person gave one."""
    return session.scalar(select(Answer).where(Answer.event_id == event_id))


def answer_question(
    session: Session, person: Member, audit: AuditContext, event_id: bytes | None, reply: Reply
) -> None:
    """Complete a question with the result `{"decision", "value"}`, and record who answered.

    If the same person repeats the same reply, nothing happens.

    Raises:
        NotFound: The member's tenant has no such event, or the member may not know of it.
        NotAnAnswerer: The member does not answer the event's inbox.
        QuestionClosed: The question is not open, for example because someone answered first.
        ValidationFailed: The reply does not fit the question. Nothing was changed.
    """
    event, agent = _get_question(session, person, event_id)
    row = _lock(session, event)
    now = database_now(session)
    if (
        row is None
        or row.state != State.CLAIMABLE
        or _get_state(row, agent, now) is not QuestionState.OPEN
    ):
        repeated = select(Answer.event_id).filter_by(
            event_id=event.event_id, member_id=person.id, reply_hash=reply.fingerprint
        )
        if session.execute(repeated).first() is None:
            raise QuestionClosed
        return
    stored = lookup.get_event(session, row.event_id, RowWithPayload).row
    content = parse_question(not_null(stored.payload), orjson.loads(stored.envelope))
    value = _build_value(session, content, reply)
    result = b'{"decision":"%b","value":%b}' % (reply.decision.encode(), value)
    tenant_id = not_null(person.tenant_id)
    lease = transitions.NewLease(person.public_id, None, now, now + _LEASE)
    claim = transitions.Change(row, Trigger.CLAIM, State.CLAIMED, lease.claim_expires_at, lease)
    transitions.change_states(session, [claim], {}, now)
    generation = row.claim_generation + 1
    ack = Ack(row.event_id, generation, result, build_answered_by(person.id, person.email))
    settle_one(session, build_consumer(session, tenant_id, agent), ack)
    session.add(
        Answer(
            event_id=row.event_id,
            recipient_id=agent.id,
            member_id=person.id,
            email=person.email,
            decision=reply.decision.value,
            summary=content.summary,
            answered_at=now,
            reply_hash=reply.fingerprint,
        )
    )
    session.flush()
    target = encode_id(Prefix.EVENT, row.event_id)
    record(session, tenant_id, audit, Action.QUESTION_ANSWER, target, reason=reply.decision)


def _get_question(
    session: Session, person: Member, event_id: bytes | None
) -> tuple[LocatedEvent[StoredRow], Client]:
    tenant_id = not_null(person.tenant_id)
    event = lookup.get_tenant_event(session, tenant_id, event_id, StoredRow)
    if not is_answerer(session, person.id, event.recipient_id):
        raise NotAnAnswerer if role_allows(person.role, Permission.EVENTS_READ) else NotFound
    return event, load_agent(session, tenant_id, event.recipient_id)


def _get_state(row: EventRow, agent: Client, now: datetime) -> QuestionState:
    """Return the state of a question, from its row in any of the three event tables."""
    state = effective_state(row, now)
    if row.state == State.CLAIMED:
        # The claim is from before people took the inbox over, so its holder can never settle it.
        state = not_null(next_state(row, Trigger.RELEASE, now)).state
    if state in _CLOSED_STATES:
        return _CLOSED_STATES[state]
    if agent.status is not ClientStatus.ACTIVE:
        return QuestionState.INACTIVE
    return QuestionState.PAUSED if agent.paused else QuestionState.OPEN


def _lock(session: Session, event: LocatedEvent[StoredRow]) -> LockedEvent | None:
    """Lock the inbox that gets the report, the ordering key and the event, in this order.

    Returns:
        The event's row, after ending a leftover claim or an elapsed delay. None if the event is
        scheduled or archived.
    """
    if event.table != "agent_inbox":
        return None
    if asker_id := find_report_inbox(event.row.envelope, event.row.options):
        lock_inboxes(session, [asker_id])
    locked = locks.lock_events(session, [event.row])
    row = locked.rows.get(event.event_id)
    if row and (row.state == State.CLAIMED or has_passed(row.due_at, locked.now)):
        trigger = Trigger.RELEASE if row.state == State.CLAIMED else Trigger.RETRY
        transitions.apply_trigger(session, locked, trigger)
        return locks.lock_rows(session, [row])[row.event_id]
    return row


def _build_value(session: Session, content: QuestionContent, reply: Reply) -> bytes:
    """Return the JSON text of the result's `value`, or raise ValidationFailed."""
    if reply.decision is Decision.RESPOND and reply.choice is not None:
        if not 0 <= reply.choice < len(content.choices):
            raise ValidationFailed.at("/choice", "Select one of the question's choices")
        return encode_string(content.choices[reply.choice])
    if reply.decision not in content.offered:
        raise ValidationFailed.at(
            "/decision",
            f"This question does not offer {reply.decision.title()}. Select another answer",
        )
    match reply.decision:
        case Decision.DECLINE:
            return b"null"
        case Decision.ACCEPT:
            return content.proposal or b"null"
        case Decision.RESPOND:
            if not reply.text.strip():
                raise ValidationFailed.at("/response", "Enter a response")
            return _check_size(session, encode_string(reply.text), "/response")
    return _build_edit(session, content, reply)


def _build_edit(session: Session, content: QuestionContent, reply: Reply) -> bytes:
    pointer = "/fields" if reply.fields else "/proposal"
    if reply.fields:
        value = edit_fields(content.plain_fields, reply.fields)
    elif content.proposed_text is not None or not reply.text.strip():
        value = encode_string(reply.text)
    else:
        value = _check_json(reply.text)
    if all(_is_empty(token) for token, _ in iter_token_paths(value.decode())):
        raise ValidationFailed.at(
            pointer, "The edited proposal is empty. Enter what to send, or decline the question"
        )
    return _check_size(session, value, pointer)


def _is_empty(token: str) -> bool:
    """Return whether a JSON token is null, a bracket, or a string with nothing visible."""
    if (text := decode_string(token.encode())) is None:
        return token in ("null", "[", "{")
    return all(unicodedata.category(character)[0] in "CZ" for character in text)


def _check_json(text: str) -> bytes:
    """Return JSON without the white space between its tokens. Numbers keep every digit."""
    try:
        orjson.loads(text)
    except orjson.JSONDecodeError as error:
        problem = error.msg.rstrip(".")
        raise ValidationFailed.at(
            "/proposal",
            f"The proposal is not valid JSON at line {error.lineno}, column {error.colno}: "
            f"{problem}",
        ) from None
    value = "".join(TOKEN.findall(text)).encode()
    if find_end(b"[%b]" % value) is None:
        raise ValidationFailed.at(
            "/proposal", f"The proposal is nested deeper than {MAX_DEPTH - 1} levels. Flatten it"
        )
    return value


def _check_size(session: Session, value: bytes, pointer: str) -> bytes:
    if len(value) > (limit := context(session).limits.max_payload_bytes):
        raise ValidationFailed.at(
            pointer, f"The answer is {len(value):,} bytes, and the limit is {limit:,}. Shorten it"
        )
    return value
