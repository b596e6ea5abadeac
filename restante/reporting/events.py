"""List events for administrators: across a tenant, newest first, or one inbox in claim order.

No index orders all of a tenant's events by time. The tenant-wide list therefore reads the most
recently active inboxes backwards by primary key and merges them. A page scans at most SCAN_LIMIT
events, and reports when that limit ended it.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from itertools import islice
from typing import Any, NamedTuple, Protocol

import orjson
from sqlalchemy import Select, and_, bindparam, or_, select
from sqlalchemy.orm import Session

from restante.accounts.clients import Client
from restante.accounts.operators import Administrator
from restante.accounts.projects import load_projects
from restante.inbox import indexes
from restante.inbox.page_size import CONTENT_COLUMNS, without_columns
from restante.inbox.read import effective_row_state
from restante.inbox.rows import select_by_pk
from restante.lifecycle import STATUS_BY_STATE, State, Status
from restante.permissions.roles import Permission
from restante.reporting.event_detail import EventSummary
from restante.storage import pagination
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id
from restante.storage.mysql.statements import CompiledStatement
from restante.storage.tables.inbox import (
    agent_inbox,
    event_content,
    inbox,
    lease_entry,
    queue_entry,
    scheduled_event,
)

SCAN_LIMIT = 500
"""The maximum number of events scanned per page. A search for rare events takes several pages."""
COMPLETED_SCAN_LIMIT = 10_000
"""The maximum number of events scanned for a page of an inbox's completed events."""
MAX_INBOXES = 30
"""The number of most recently active inboxes to merge."""
FIRST_CHUNK_SIZE = 20
MAX_CHUNK_SIZE = 250


class ListedEventRow(NamedTuple):
    """An event in a list, with its envelope."""

    recipient_id: bytes
    sequence_number: int
    event_id: bytes
    project_id: bytes
    state: int
    attempts: int
    max_attempts: int
    claim_expires_at: datetime | None
    available_at: datetime
    expires_at: datetime | None
    due_at: datetime | None
    envelope: bytes


class InboxEventRow(Protocol):
    """A listed event. The lease columns are read only if the event is claimed."""

    event_id: bytes
    state: int
    rank: int
    max_attempts: int
    consumer: str | None
    claimed_at: datetime | None
    claim_expires_at: datetime | None
    available_at: datetime
    expires_at: datetime | None
    envelope: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class EventFilter:
    """Conditions that listed events must all match. `since` applies to `available_at`, in UTC."""

    recipient_id: bytes | None = None
    project_id: bytes | None = None
    type: str | None = None
    status: Status | None = None
    since: datetime | None = None

    @property
    def skips_events(self) -> bool:
        """Whether the scan may have to skip events."""
        return any(value is not None for value in (self.project_id, self.type, self.status))


@dataclass(frozen=True, slots=True, kw_only=True)
class TenantEvent(EventSummary):
    """An event in the tenant-wide list."""

    project: str
    producer: str
    attempts: int
    max_attempts: int
    available_at: datetime


@dataclass(frozen=True, slots=True)
class EventPage:
    """A page of the tenant-wide event list.

    Attributes:
        truncated: The page ended because it reached SCAN_LIMIT.
        omits_inboxes: The tenant has more inboxes than were merged.
    """

    events: list[TenantEvent]
    next_page_token: str | None
    truncated: bool
    omits_inboxes: bool


def list_tenant_events(
    session: Session,
    administrator: Administrator,
    filters: EventFilter,
    *,
    limit: int,
    token: str | None = None,
) -> EventPage:
    """Return a page of the tenant's events, newest first.

    Scheduled events are not listed, because they have no sequence number yet. Archived events are
    not listed either.

    Raises:
        PageTokenInvalid: The token does not belong to this list.
    """
    administrator.require(Permission.EVENTS_READ)
    # The token ignores `since`, because a relative range such as "the last hour" moves between
    # pages.
    token_scope = ("events", administrator.tenant_id.hex(), repr(replace(filters, since=None)))
    position = pagination.decode(session, token_scope, token)
    if position is None:
        below, omits_inboxes = _load_start_positions(
            session, administrator.tenant_id, filters.recipient_id
        )
    else:
        below, omits_inboxes = {bytes.fromhex(id_): seq for id_, seq in position[0]}, position[1]
    now = database_now(session)
    chunk = (
        min(MAX_CHUNK_SIZE, max(FIRST_CHUNK_SIZE, SCAN_LIMIT // max(1, len(below))))
        if filters.skips_events
        else limit
    )
    walks = [_iter_backwards(session, id_, seq, filters.since, chunk) for id_, seq in below.items()]
    merged = heapq.merge(*walks, key=lambda row: (row.available_at, row.event_id), reverse=True)
    events: list[TenantEvent] = []
    for examined, row in enumerate(merged):
        matches = _matches(row, filters, now)
        truncated = examined >= SCAN_LIMIT
        if truncated or (matches and len(events) == limit):
            remaining = [[id_.hex(), seq] for id_, seq in below.items() if seq > 1]
            return EventPage(
                events,
                pagination.encode(session, token_scope, [remaining, omits_inboxes]),
                truncated,
                omits_inboxes,
            )
        below[row.recipient_id] = row.sequence_number
        if matches:
            events.append(_build_tenant_event(row, now))
    return EventPage(events, None, truncated=False, omits_inboxes=omits_inboxes)


def _load_start_positions(
    session: Session, tenant_id: bytes, recipient_id: bytes | None
) -> tuple[dict[bytes, int], bool]:
    """Return each inbox's exclusive starting sequence number, and whether inboxes were omitted."""
    query = select(inbox.c.recipient_id, inbox.c.head).where(
        inbox.c.tenant_id == tenant_id, inbox.c.head > 0
    )
    if recipient_id is None:
        query = query.with_hint(
            inbox, "FORCE INDEX (ix_restante_inbox_tenant_id_changed_at)", "mysql"
        )
    else:
        query = query.where(inbox.c.recipient_id == recipient_id)
    rows = (
        session.connection()
        .execute(query.order_by(inbox.c.changed_at.desc()).limit(MAX_INBOXES + 1))
        .all()
    )
    return {row.recipient_id: row.head + 1 for row in rows[:MAX_INBOXES]}, len(rows) > MAX_INBOXES


def _iter_backwards(
    session: Session, recipient_id: bytes, below: int, since: datetime | None, chunk: int
) -> Iterator[ListedEventRow]:
    """Yield an inbox's events below a sequence number, newest first, fetching them lazily."""
    limit = FIRST_CHUNK_SIZE
    while True:
        values = {"recipient": recipient_id, "below": below, "limit": limit}
        rows = _EVENTS_BELOW.rows(session, values)
        for row in rows:
            if since is not None and row.available_at < since:
                return
            yield row
        if len(rows) < limit:
            return
        below, limit = rows[-1].sequence_number, chunk


def _matches(row: ListedEventRow, filters: EventFilter, now: datetime) -> bool:
    if filters.project_id is not None and row.project_id != filters.project_id:
        return False
    if filters.status is not None and _status(row, now) is not filters.status:
        return False
    return filters.type is None or orjson.loads(row.envelope)["type"] == filters.type


def _status(row: ListedEventRow, now: datetime) -> Status:
    return STATUS_BY_STATE[effective_row_state(row, State(row.state), now)]


def _build_tenant_event(row: ListedEventRow, now: datetime) -> TenantEvent:
    envelope = orjson.loads(row.envelope)
    producer = envelope["producer"]
    return TenantEvent(
        event_id=encode_id(Prefix.EVENT, row.event_id),
        recipient_id=encode_id(Prefix.AGENT, row.recipient_id),
        sequence_number=row.sequence_number,
        status=_status(row, now),
        type=envelope["type"],
        created_at=datetime.fromisoformat(envelope["created_at"].removesuffix("Z")),
        project=envelope["project"],
        producer=producer.get("name") or producer.get("id") or producer["kind"],
        attempts=row.attempts,
        max_attempts=row.max_attempts,
        available_at=row.available_at,
    )


_LIST_COLUMNS = (
    *("recipient_id", "sequence_number", "event_id", "project_id", "state"),
    *("attempts", "max_attempts", "claim_expires_at", "available_at", "expires_at", "due_at"),
)
_EVENTS_BELOW = CompiledStatement(
    select(*(agent_inbox.c[name] for name in _LIST_COLUMNS), event_content.c.envelope)
    .with_hint(agent_inbox, "FORCE INDEX (PRIMARY)", "mysql")
    .join(
        event_content,
        (event_content.c.recipient_id == agent_inbox.c.recipient_id)
        & (event_content.c.sequence_number == agent_inbox.c.sequence_number),
    )
    .where(
        agent_inbox.c.recipient_id == bindparam("recipient"),
        agent_inbox.c.sequence_number < bindparam("below"),
    )
    .order_by(agent_inbox.c.sequence_number.desc())
    .limit(bindparam("limit")),
    ListedEventRow,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class InboxEvent:
    """An event in the list of one inbox. `key` is its ordering key."""

    event_id: str
    sequence_number: int | None
    status: Status
    type: str
    project: str
    producer: str
    priority: int
    key: str | None
    attempts: int
    max_attempts: int
    generation: int
    consumer: str | None
    claimed_at: datetime | None
    claim_expires_at: datetime | None
    available_at: datetime


def list_events(
    session: Session,
    administrator: Administrator,
    agent: Client,
    status: Status | None,
    *,
    limit: int,
    token: str | None = None,
) -> tuple[list[InboxEvent], str | None]:
    """Return a page of an inbox's events in claim order, and the next page token.

    Scheduled events are ordered by due time instead, and completed events by sequence number. A
    page of completed events ends after it has examined `COMPLETED_SCAN_LIMIT` events, so it can be
    short or empty and still have a next page.

    `agent` is an agent that the caller has already loaded for this tenant. `status` is the status
    to list, or None for pending, claimed and quarantined events.
    """
    administrator.require(Permission.EVENTS_READ)
    token_scope = ("inbox", agent.public_id, status or "")
    position = pagination.decode(session, token_scope, token)
    next_position: list[Any] | None = None
    if status is Status.SCHEDULED:
        rows = _load_scheduled(session, agent.id, position, limit + 1)
    elif status is Status.COMPLETED:
        rows, next_position = _load_completed(session, agent.id, position, limit + 1)
    else:
        unfinished = {Status.PENDING, Status.CLAIMED, Status.QUARANTINED}
        statuses = unfinished if status is None else {status}
        states = [state for state, visible in STATUS_BY_STATE.items() if visible in statuses]
        ids = [project.id for project in load_projects(session, administrator.tenant_id).values()]
        parts = [
            _load_by_state(session, agent.id, id_, g, position, limit + 1)
            for id_ in ids
            for g in states
        ]
        merged = heapq.merge(*parts, key=lambda row: (row.rank, row.sequence_number))
        rows = list(islice(merged, limit + 1))
    now = database_now(session)
    visible = rows[:limit]
    if len(rows) > limit:
        last = visible[-1]
        next_position = (
            [last.due_at.isoformat(), last.event_id.hex()]
            if status is Status.SCHEDULED
            else [last.rank, last.sequence_number]
        )
    next_token = None
    if next_position is not None:
        next_token = pagination.encode(session, token_scope, next_position)
    return [_build_inbox_event(row, now) for row in visible], next_token


def _load_by_state(
    session: Session,
    recipient_id: bytes,
    project_id: bytes,
    state: State,
    position: Any,
    limit: int,
) -> Sequence[Any]:
    entries = lease_entry if state is State.CLAIMED else queue_entry
    query = (
        select(entries.c.recipient_id, entries.c.sequence_number)
        .with_hint(entries, "FORCE INDEX (PRIMARY)", "mysql")
        .where(entries.c.recipient_id == recipient_id, entries.c.project_id == project_id)
        .order_by(entries.c.rank, entries.c.sequence_number)
        .limit(limit)
    )
    if entries is queue_entry:
        query = query.where(queue_entry.c.state == state.value)
    if position is not None:
        rank, sequence = position
        query = query.where(
            entries.c.rank >= rank,
            or_(
                entries.c.rank > rank,
                and_(entries.c.rank == rank, entries.c.sequence_number > sequence),
            ),
        )
    rows = _load_with_envelopes(session, query)
    return sorted(rows, key=lambda row: (row.rank, row.sequence_number))


def _load_completed(
    session: Session, recipient_id: bytes, position: Any, limit: int
) -> tuple[Sequence[Any], list[Any] | None]:
    """Scan for completed events. Return them, and the position of the scan if it hit its limit."""
    number = agent_inbox.c.sequence_number
    following = (
        select_by_pk(agent_inbox.c.recipient_id, number)
        .where(
            agent_inbox.c.recipient_id == recipient_id, number > (position[1] if position else 0)
        )
        .order_by(number)
    )
    connection = session.connection()
    unscanned = connection.execute(following.offset(COMPLETED_SCAN_LIMIT).limit(1)).first()
    if unscanned is not None:
        following = following.where(number < unscanned.sequence_number)
    completed = following.where(agent_inbox.c.state == State.COMPLETED.value).limit(limit)
    rows = sorted(_load_with_envelopes(session, completed), key=lambda row: row.sequence_number)
    return rows, None if unscanned is None else [0, unscanned.sequence_number - 1]


def _load_with_envelopes(session: Session, keys: Select[Any]) -> Sequence[Any]:
    """Load the events whose recipient id and sequence number `keys` selects, in any order."""
    query = indexes.select_events(keys.subquery(), agent_inbox, event_content.c.envelope).join(
        event_content, indexes.is_event_of(event_content)
    )
    return session.connection().execute(query).all()


def _load_scheduled(
    session: Session, recipient_id: bytes, position: Any, limit: int
) -> Sequence[Any]:
    table = scheduled_event.c
    query = (
        without_columns(select(scheduled_event), CONTENT_COLUMNS)
        .where(table.recipient_id == recipient_id, table.due_at.is_not(None))
        .order_by(table.due_at, table.event_id)
        .limit(limit)
    )
    if position is not None:
        at, event_id = datetime.fromisoformat(position[0]), bytes.fromhex(position[1])
        query = query.where(
            table.due_at >= at,
            or_(table.due_at > at, and_(table.due_at == at, table.event_id > event_id)),
        )
    return session.connection().execute(query).all()


def _build_inbox_event(row: InboxEventRow, now: datetime) -> InboxEvent:
    envelope = orjson.loads(row.envelope)
    status = STATUS_BY_STATE[effective_row_state(row, State(row.state), now)]
    is_claimed = status is Status.CLAIMED
    producer = envelope["producer"]
    return InboxEvent(
        event_id=encode_id(Prefix.EVENT, row.event_id),
        sequence_number=getattr(row, "sequence_number", None),
        status=status,
        type=envelope["type"],
        project=envelope["project"],
        producer=producer.get("name") or producer.get("id") or producer["kind"],
        priority=-row.rank,
        key=envelope["ordering_key"],
        attempts=getattr(row, "attempts", 0),
        max_attempts=row.max_attempts,
        generation=getattr(row, "claim_generation", 0),
        consumer=row.consumer if is_claimed else None,
        claimed_at=row.claimed_at if is_claimed else None,
        claim_expires_at=row.claim_expires_at if is_claimed else None,
        available_at=row.available_at,
    )
