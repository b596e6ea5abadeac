"""Search a tenant's events with filters.

The search goes in steps, newest first (see `storage.search_steps`). One step is enough for a
correlation ID, a cause or an unfinished status that at most `SCAN_LIMIT` events have. Archived
events are not searched.

An event that was cancelled before it was due stays in the table of scheduled events. The newest
`SCAN_LIMIT` of those are merged into a list by the time of their cancellation. The list of one inbox
is sorted by sequence number, which they lack, so it ends with them.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime

from sqlalchemy import ColumnElement, Subquery, bindparam, select, union_all
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.inbox.events import indexes
from restante.inbox.events.publication import hash_key
from restante.inbox.events.rows import join_content, select_by_event_id
from restante.inbox.reading.event_filter import EventFilter
from restante.lifecycle import PENDING_STATES, Status
from restante.models.inbox import (
    EventCopy,
    EventCorrelation,
    EventFailure,
    Inbox,
    InboxEvent,
    LeaseEntry,
    QueueEntry,
    ScheduledEvent,
)
from restante.models.types import AnySelect
from restante.permissions.roles import Permission
from restante.quarantine.listing import select_failures
from restante.reporting.events.event_conditions import build_conditions, get_table
from restante.reporting.inboxes.inbox_events import (
    INBOX_COLUMNS,
    SCHEDULED_COLUMNS,
    ListedEvent,
    ListedRow,
    build_events,
)
from restante.storage import search_steps
from restante.storage.clock import database_now
from restante.storage.loading import count_rows
from restante.storage.search_steps import Position, Resume, Scan, SearchPage


def list_tenant_events(
    session: Session,
    admin: AdminCaller,
    filters: EventFilter,
    *,
    limit: int,
    token: str | None = None,
    resume: Resume | None = None,
) -> SearchPage[ListedEvent]:
    """Take one step of a search, and return the page's matches so far.

    They are newest first, or soonest first if they are scheduled. The arguments are those of
    `search_steps.search_page`.

    Raises:
        PageTokenInvalid: A token does not belong to this list.
    """
    scan = build_scan(session, admin, filters)
    page = search_steps.search_page(session, scan, limit=limit, token=token, resume=resume)
    return page.load(lambda matches: load_events(session, filters, matches))


def build_scan(session: Session, admin: AdminCaller, filters: EventFilter) -> Scan:
    """Return the scan that lists the tenant's events with this filter."""
    scan = build_table_scan(session, admin, filters)
    number = None if filters.recipient_id is None else 0
    unarrived = list_unarrived(session, admin.tenant_id, filters)
    return replace(scan, others=[position._replace(extra=number) for position in unarrived])


def build_table_scan(session: Session, admin: AdminCaller, filters: EventFilter) -> Scan:
    """Return the scan without the events that were cancelled before they were due."""
    admin.require(Permission.EVENTS_READ)
    tenant_id, table = admin.tenant_id, get_table(filters)
    conditions = build_conditions(filters, database_now(session))
    is_by_number = filters.recipient_id is not None and table is InboxEvent.__table__
    scope = replace(filters, since=None, until=None)
    at = table.c.available_at if table is InboxEvent.__table__ else table.c.due_at
    lower = None if filters.since is None else at >= filters.since
    upper = None if filters.until is None else at < filters.until
    if is_by_number:
        # An inbox has no index by time, so a time range must not decide where a step ends.
        conditions += _build_time_range(filters, at)
        lower = upper = None
    candidates = select_candidates(tenant_id, filters)
    rows, is_short = select_in_order(tenant_id, scope), False
    if (
        candidates is not None
        and count_rows(session, select(candidates)) <= search_steps.SCAN_LIMIT
    ):
        rows, is_short = select_among(candidates, tenant_id, scope), True
    return Scan(
        list_key=("events", tenant_id.hex(), filters.page_key),
        rows=rows,
        rows_by_id=_select_by_id(tenant_id, scope),
        lower=lower,
        upper=upper,
        conditions=conditions,
        order=("extra",) if is_by_number else ("at", "id"),
        descending=table is InboxEvent.__table__,
        is_short=is_short,
    )


def select_unarrived(tenant_id: bytes, recipient_id: bytes | None = None) -> AnySelect:
    """Select the `Position` of each event that was cancelled before it was due, newest first."""
    event, owner = ScheduledEvent, "tenant_id" if recipient_id is None else "recipient_id"
    index = f"ix_{event.__tablename__}_{owner}_due_at_event_id"
    query: AnySelect = select(event.finished_at, event.event_id)
    query = query.filter_by(**{owner: recipient_id or tenant_id}, due_at=None)
    if recipient_id is not None:
        query = query.where((event.tenant_id == tenant_id).is_(True))
    return query.order_by(event.event_id.desc()).with_hint(event, f"FORCE INDEX ({index})", "mysql")


def list_unarrived(session: Session, tenant_id: bytes, filters: EventFilter) -> list[Position]:
    """Return the matches among the newest events that were cancelled before they were due."""
    if filters.status not in (None, Status.CANCELLED):
        return []
    table = ScheduledEvent.__table__
    newest = select_unarrived(tenant_id, filters.recipient_id).limit(search_steps.SCAN_LIMIT)
    candidates = newest.with_only_columns(table.c.event_id).subquery()
    query = (
        select(table.c.finished_at, table.c.event_id)
        .join_from(candidates, table, table.c.event_id == candidates.c.event_id)
        .prefix_with("STRAIGHT_JOIN", dialect="mysql")
        .where(*build_conditions(replace(filters, status=Status.SCHEDULED), database_now(session)))
        # SQLite has no hints, but it uses no index for a condition inside IS TRUE.
        .where(*(limit.is_(True) for limit in _build_time_range(filters, table.c.finished_at)))
    )
    return [Position(*row) for row in session.execute(query)]


def select_in_order(tenant_id: bytes, filters: EventFilter, *, by_id: bool = False) -> AnySelect:
    """Select the `Position` of each event in the filter's inbox and time range.

    The query follows an index. Scheduled events come soonest first, and all others newest first.
    With `by_id`, the caller joins it to a list of event IDs, and the database sorts those events.
    """
    table = get_table(filters)
    event = table.c
    owner = "tenant_id" if filters.recipient_id is None else "recipient_id"
    at = event.available_at if table is InboxEvent.__table__ else event.due_at
    index = f"ix_{table.name}_{owner}_{at.name}_event_id"
    query: AnySelect = select(at, event.event_id)
    in_scope = event[owner] == (filters.recipient_id or tenant_id)
    # SQLite has no hints, but it uses no index for a condition inside IS TRUE.
    query = query.where(in_scope.is_(True) if by_id else in_scope)
    if table is ScheduledEvent.__table__:
        query = query.where(at.is_not(None)).order_by(at, event.event_id)
    elif filters.recipient_id is None:
        query = query.order_by(at.desc(), event.event_id.desc())
    else:
        index, number = "PRIMARY", event.sequence_number
        query = query.add_columns(number).order_by(number.desc())
    if filters.recipient_id is not None:
        query = query.where((event.tenant_id == tenant_id).is_(True))
    query = query.where(*_build_time_range(filters, at))
    return query.with_hint(table, f"FORCE INDEX ({index})", "mysql")


def _build_time_range(
    filters: EventFilter, at: ColumnElement[datetime]
) -> list[ColumnElement[bool]]:
    conditions = []
    if filters.since is not None:
        conditions.append(at >= filters.since)
    if filters.until is not None:
        conditions.append(at < filters.until)
    return conditions


def _select_by_id(tenant_id: bytes, filters: EventFilter) -> AnySelect:
    table = get_table(filters)
    index = "uq_restante_agent_inbox_event_id" if table is InboxEvent.__table__ else "PRIMARY"
    query = select_in_order(tenant_id, filters, by_id=True)
    return query.with_hint(table, f"FORCE INDEX ({index})", "mysql")


def select_among(candidates: Subquery, tenant_id: bytes, filters: EventFilter) -> AnySelect:
    """Select as `select_in_order` does, but read only the events whose IDs `candidates` lists."""
    table = get_table(filters)
    return (
        _select_by_id(tenant_id, filters)
        .join_from(candidates, table, table.c.event_id == candidates.c.event_id)
        .prefix_with("STRAIGHT_JOIN", dialect="mysql")
        .distinct()
    )


def select_candidates(tenant_id: bytes, filters: EventFilter) -> Subquery | None:
    """Select the IDs that can match, or return None if no other table lists them.

    A result of more than `SCAN_LIMIT` IDs may be incomplete.
    """
    limit = search_steps.SCAN_LIMIT + 1
    parts: list[AnySelect]
    if filters.correlation_id:
        key = {"tenant_id": tenant_id, "correlation_hash": hash_key(filters.correlation_id)}
        correlated = select(EventCorrelation.event_id).filter_by(**key)
        # A delivery report or a rerouted event repeats the correlation ID of its original.
        family = select(correlated.limit(limit).subquery()).cte(recursive=True)
        copies = select(EventCopy.event_id).where(EventCopy.original_id == family.c.event_id)
        parts = [select(family.union(copies))]
    elif filters.failure_signature or filters.status is Status.QUARANTINED:
        failures = EventFilter(
            failure_signature=filters.failure_signature, recipient_id=filters.recipient_id
        )
        parts = [select_failures(tenant_id, failures, EventFailure.event_id)]
    elif filters.status in (Status.PENDING, Status.CLAIMED):
        # An event whose lease has expired is pending, but may still have its lease entry.
        leases = select(Inbox.__table__).join(
            LeaseEntry, LeaseEntry.recipient_id == Inbox.recipient_id
        )
        states = PENDING_STATES if filters.status is Status.PENDING else ()
        queues = [(indexes.select_in_states(state), QueueEntry.__table__) for state in states]
        parts = [
            query.join(InboxEvent, indexes.is_event_of(entries))
            .with_only_columns(InboxEvent.event_id)
            .where(Inbox.tenant_id == tenant_id)
            .prefix_with("STRAIGHT_JOIN", dialect="mysql")
            for query, entries in ((leases, LeaseEntry.__table__), *queues)
        ]
        if filters.recipient_id is not None:
            parts = [part.where(Inbox.recipient_id == filters.recipient_id) for part in parts]
    else:
        return None
    return union_all(*(select(part.limit(limit).subquery()) for part in parts)).subquery()


def load_events(
    session: Session, filters: EventFilter, keys: Sequence[Position]
) -> list[ListedEvent]:
    """Load the events that a search has found, leaving out those that have moved since."""
    if not keys:
        return []
    ids, rows = [key.id for key in keys], dict[bytes, ListedRow]()
    if filters.status is not Status.SCHEDULED:
        arrived = session.execute(_EVENTS, {"ids": ids})
        rows = {row.event_id: ListedRow(*row) for row in arrived}
    if missing := [event_id for event_id in ids if event_id not in rows]:
        scheduled = select(*SCHEDULED_COLUMNS).where(ScheduledEvent.event_id.in_(missing))
        rows |= {row.event_id: ListedRow(*row) for row in session.execute(scheduled)}
    return build_events(session, [rows[key.id] for key in keys if key.id in rows])


_EVENTS = join_content(select_by_event_id(*INBOX_COLUMNS)).where(
    InboxEvent.event_id.in_(bindparam("ids", expanding=True))
)
