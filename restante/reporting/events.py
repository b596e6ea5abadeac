"""List a tenant's events for administrators, newest first.

No index orders all of a tenant's events by time. The tenant-wide list therefore reads the most
recently active inboxes backwards by primary key and merges them. A page scans at most SCAN_LIMIT
events, and reports when that limit ended it.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from dataclasses import dataclass, replace
from datetime import datetime
from typing import NamedTuple

import orjson
from sqlalchemy import bindparam, select
from sqlalchemy.orm import Session

from restante.accounts.operators import Administrator
from restante.inbox.read import effective_row_state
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
)

SCAN_LIMIT = 500
"""The maximum number of events scanned per page. A search for rare events takes several pages."""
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
