"""List the open and the answered questions of the inboxes that a member answers."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import cached_property
from typing import Any, NamedTuple

import orjson
from sqlalchemy import and_, bindparam, func, or_, select
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.tenants import load_redacted_paths
from restante.audit.chain import record
from restante.audit.entries import SERVER, Action, AuditContext
from restante.ids import Prefix, decode_id, encode_id, parse_id
from restante.inbox.events import indexes, lookup
from restante.inbox.events.lookup import LocatedEvent, RowWithPayload, StoredRow
from restante.inbox.events.titles import name_event
from restante.inbox.reading.background import count_later_events
from restante.inbox.reading.summary import SummaryQuery, refresh_summaries
from restante.inbox.state import retention
from restante.lifecycle import FINAL_STATES, State, effective_state
from restante.models.accounts import Client, ClientStatus, Project
from restante.models.audit import AuditEntry
from restante.models.inbox import Inbox, InboxEvent, QueueEntry
from restante.models.members import Member
from restante.models.questions import Answer, Answerer
from restante.models.types import not_null
from restante.permissions.roles import Permission, role_allows
from restante.questions.payload import QuestionContent, parse_question
from restante.storage import pagination
from restante.storage.clock import database_now, format_timestamp
from restante.storage.keyset import is_after
from restante.storage.loading import select_count
from restante.storage.repeated_select import RepeatedSelect

COUNT_CAP = 99
"""Open questions are counted up to this number."""
MAX_PER_INBOX = 500
"""The open questions of one inbox that are sorted by age. Further ones appear as these are answered."""


class QueuedQuestion(NamedTuple):
    """An open question without its content. These tuples sort oldest first."""

    available_at: datetime
    event_id: bytes

    @property
    def public_id(self) -> str:
        """The public id of the event."""
        return encode_id(Prefix.EVENT, self.event_id)


class QuestionDeadline(NamedTuple):
    """The times of an open question, and the name of its inbox."""

    available_at: datetime
    event_id: bytes
    expires_at: datetime | None
    inbox_name: str


@dataclass(frozen=True, kw_only=True)
class OpenQuestion:
    """A row in the list of open questions."""

    public_id: str
    recipient_id: bytes
    envelope: dict[str, Any]
    payload: bytes
    available_at: datetime
    expires_at: datetime | None

    @cached_property
    def content(self) -> QuestionContent:
        """The question. A large payload takes time to parse, so this is lazy."""
        return parse_question(self.payload, self.envelope)


class CausingEvent(NamedTuple):
    """The event that an agent asks about. `label` is the name that people see.

    `label` is None for a member who may not read events. Show that member no `public_id` either.
    """

    public_id: str
    label: str | None
    is_outdated: bool  # It has expired, or was cancelled or superseded, perhaps under a lease.
    is_unread: bool  # It was released with this question, and has not been claimed since.


def may_read_unredacted(session: Session, person: Member) -> bool:
    """Return whether a member may read all of the tenant's events, and no redaction applies."""
    return role_allows(person.role, Permission.EVENTS_READ) and not load_redacted_paths(
        session, AdminCaller.from_member(person, SERVER, sudo=False)
    )


def load_causes(
    session: Session, person: Member, question_ids: Collection[str]
) -> dict[str, CausingEvent]:
    """Return the events that caused questions, by the question's public id.

    A sender can put any id in `causation_id`, so only an event in the asker's own inbox counts.
    """
    may_read = role_allows(person.role, Permission.EVENTS_READ)
    shows_title, now, causes = may_read_unredacted(session, person), database_now(session), {}
    ids = [not_null(decode_id(Prefix.EVENT, text)) for text in question_ids]
    questions = [
        (row.event_id, question, cause_id)
        for row in (lookup.iter_envelopes(session, ids) if ids else ())
        if (question := orjson.loads(row.envelope))["causation_id"]
        and (cause_id := decode_id(Prefix.EVENT, question["causation_id"]))
    ]
    events = lookup.load_events(session, [id_ for _, _, id_ in questions], StoredRow)
    for question_id, question, cause_id in questions:
        event = events.get(cause_id)
        if event and encode_id(Prefix.AGENT, event.recipient_id) == question["producer"]["id"]:
            envelope = orjson.loads(event.row.envelope)
            title = envelope.get("title") if shows_title else None
            label = name_event(title, envelope["type"], event.sequence_number)
            state = effective_state(event.row, now)
            is_outdated = state in (State.CANCELLED, State.EXPIRED) or (
                state is State.CLAIMED and (event.row.superseded or event.row.cancel_requested)
            )
            is_waiter = event.table == "agent_inbox" and event.row.question_id == question_id
            is_unread = (
                is_waiter and format_timestamp(event.row.claimed_at) <= question["created_at"]
            )
            causes[encode_id(Prefix.EVENT, question_id)] = CausingEvent(
                question["causation_id"], label if may_read else None, is_outdated, is_unread
            )
    return causes


def count_newer_events(session: Session, cause: CausingEvent) -> int:
    """Count the events that wait behind a question's event on its ordering key, up to a limit."""
    event_id = parse_id(Prefix.EVENT, cause.public_id)
    event = lookup.load_events(session, [event_id], StoredRow).get(event_id)
    if event is None or event.state in (State.SCHEDULED, State.WAITING, *FINAL_STATES):
        return 0
    return count_later_events(session, event.row)


def list_inboxes(session: Session, person: Member) -> list[Client]:
    """Return the inboxes that a member answers, by name. Removed agents are left out."""
    found = session.scalars(
        select(Client)
        .join(Answerer, Answerer.agent_id == Client.principal_id)
        .where(Answerer.member_id == person.id, Client.status != ClientStatus.REMOVED)
    )
    return sorted(found, key=lambda agent: agent.name)


def count_open(session: Session, person: Member) -> int:
    """Count the questions that a member can answer now, up to `COUNT_CAP` + 1."""
    values = {"member": person.id, "now": database_now(session), "limit": COUNT_CAP + 1}
    return session.execute(_COUNT_OPEN, values).scalar_one()


def list_deadlines(
    session: Session, person: Member, now: datetime, *, limit: int
) -> list[QuestionDeadline]:
    """Return up to `limit` of a member's open questions, with one query that takes no locks."""
    query = _OPEN.add_columns(InboxEvent.expires_at, InboxEvent.redriven, Client.name)
    values = {"member": person.id, "now": now, "limit": limit}
    return [
        QuestionDeadline(
            row.available_at, row.event_id, retention.find_expiry(session, row), row.name
        )
        for row in session.execute(query, values)
    ]


def sum_inbox_heads(session: Session, person: Member) -> int:
    """Return a number that grows whenever an event arrives in an inbox that a member answers."""
    heads = select(Inbox.head).join(Answerer, Answerer.agent_id == Inbox.recipient_id)
    return sum(session.scalars(heads.where(Answerer.member_id == person.id)))


def list_queue(session: Session, person: Member, inboxes: Sequence[Client]) -> list[QueuedQuestion]:
    """Run the due timers of a member's inboxes, and return their open questions, oldest first."""
    if not inboxes:
        return []
    refresh_summaries(session, [SummaryQuery(agent.id, ()) for agent in inboxes])
    values = {"member": person.id, "now": database_now(session), "limit": MAX_PER_INBOX}
    queues = _OPEN_IN_INBOX.rows_for_each(session, [values | {"agent": a.id} for a in inboxes])
    return sorted(QueuedQuestion(r.available_at, r.event_id) for queue in queues for r in queue)


def list_open(
    session: Session,
    person: Member,
    inboxes: Sequence[Client],
    *,
    limit: int,
    token: str | None = None,
) -> pagination.Page[OpenQuestion]:
    """Return a page of open questions, oldest first.

    The summaries are not redacted, so the caller must audit them with `audit_reads`.

    Raises:
        PageTokenInvalid: The token does not belong to this list.
    """
    key = ("questions", person.public_id)
    queue = list_queue(session, person, inboxes)
    if (after := _decode_position(session, key, token)) is not None:
        queue = [item for item in queue if item > after]
    page, next_token = pagination.paginate(session, key, queue, limit, list)
    events = lookup.load_events(session, [item.event_id for item in page], RowWithPayload).values()
    questions = [_build_open(session, event) for event in events if event.row.payload is not None]
    return pagination.Page(questions, next_token)


def list_answered(
    session: Session,
    person: Member,
    inboxes: Sequence[Client],
    *,
    limit: int,
    token: str | None = None,
) -> pagination.Page[Answer]:
    """Return a page of everyone's answers in these inboxes, newest first. See `list_open`."""
    key = ("answers", person.public_id)
    query = select(Answer).order_by(Answer.answered_at.desc(), Answer.event_id.desc())
    if (before := _decode_position(session, key, token)) is not None:
        query = query.where(
            is_after((Answer.answered_at, Answer.event_id), before, descending=True)
        )
    query = query.where(Answer.recipient_id.in_([agent.id for agent in inboxes]))
    found = session.scalars(query.limit(limit + 1)).all()
    return pagination.paginate(
        session, key, found, limit, lambda item: [item.answered_at, item.event_id]
    )


def audit_reads(
    session: Session,
    person: Member,
    audit: AuditContext,
    event_ids: Collection[str],
    *,
    reason: str,
    once: bool,
) -> None:
    """Record in the audit log that a member has seen questions without redaction.

    Args:
        event_ids: The public ids of the events.
        reason: The place where the member saw them.
        once: Skip the events that already have such an entry. Pass it for lists and for
            polls, which would otherwise repeat their entries every few seconds.
    """
    tenant_id, targets = not_null(person.tenant_id), set(event_ids)
    if once and targets:
        earlier = (
            select(AuditEntry.target)
            .with_hint(AuditEntry, _TARGET_INDEX_HINT, "mysql")
            .where(
                AuditEntry.chain_id == tenant_id,
                AuditEntry.target.in_(sorted(targets)),
                # RTRIM changes no value. It keeps SQLite from scanning by action or by actor.
                func.rtrim(AuditEntry.action) == Action.PAYLOAD_READ.value,
                func.rtrim(AuditEntry.actor_id) == person.public_id,
                AuditEntry.reason == reason,
            )
        )
        targets -= set(session.scalars(earlier))
    for target in sorted(targets):
        record(session, tenant_id, audit, Action.PAYLOAD_READ, target, reason=reason)


_TARGET_INDEX_HINT = "FORCE INDEX (ix_restante_audit_entry_chain_id_target_number)"
# Each inbox and project is one range of the queue.
_IN_QUEUE = and_(
    QueueEntry.recipient_id == Answerer.agent_id,
    QueueEntry.project_id == Project.project_id,
    QueueEntry.state == State.CLAIMABLE.value,
)
_OPEN = (
    select(InboxEvent.available_at, InboxEvent.event_id)
    .prefix_with("STRAIGHT_JOIN", dialect="mysql")
    .with_hint(QueueEntry, "FORCE INDEX (PRIMARY)", "mysql")
    .with_hint(InboxEvent, "FORCE INDEX (PRIMARY)", "mysql")
    .select_from(Answerer)
    .join(Client, Client.principal_id == Answerer.agent_id)
    .join(Project, Project.tenant_id == Client.tenant_id)
    .join(QueueEntry, _IN_QUEUE)
    .join(InboxEvent, indexes.is_event_of(QueueEntry.__table__))
    .where(
        Answerer.member_id == bindparam("member"),
        Client.status == ClientStatus.ACTIVE.value,
        ~Client.paused,
        or_(InboxEvent.expires_at.is_(None), InboxEvent.expires_at > bindparam("now")),
    )
    .limit(bindparam("limit"))
)
_COUNT_OPEN = select_count(_OPEN)
_OPEN_IN_INBOX = RepeatedSelect(_OPEN.where(Answerer.agent_id == bindparam("agent")))


def _build_open(session: Session, event: LocatedEvent[RowWithPayload]) -> OpenQuestion:
    return OpenQuestion(
        public_id=encode_id(Prefix.EVENT, event.event_id),
        recipient_id=event.recipient_id,
        envelope=orjson.loads(event.row.envelope),
        payload=not_null(event.row.payload),
        available_at=event.row.available_at,
        expires_at=retention.find_expiry(session, event.row),
    )


def _decode_position(
    session: Session, key: tuple[str, ...], token: str | None
) -> tuple[datetime, bytes] | None:
    if (position := pagination.decode(session, key, token)) is None:
        return None
    return datetime.fromisoformat(position[0]), bytes.fromhex(position[1])
