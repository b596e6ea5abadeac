"""Search a tenant's events with filters.

One step of a search examines the next `SCAN_LIMIT` events, newest first, and says how far it got.
A search in one inbox has no such limit. Neither has a search for a correlation ID, a cause or an
unfinished status that at most `SCAN_LIMIT` events have. Archived events are not searched.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime

from sqlalchemy import Subquery, select, union_all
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
from restante.reporting.events.event_conditions import EventKey, build_conditions, get_table
from restante.reporting.events.event_timing import load_timings
from restante.reporting.inboxes.inbox_events import (
    INBOX_COLUMNS,
    SCHEDULED_COLUMNS,
    ListedEvent,
    ListedRow,
    build_event,
)
from restante.storage import pagination
from restante.storage.clock import database_now
from restante.storage.loading import count_rows

SCAN_LIMIT = 5_000
"""The number of events that one step of a search examines."""


@dataclass(frozen=True, slots=True)
class Matches:
    """The result of one step of a search.

    Attributes:
        resume_after: Where the next step starts, or None if there are no more events.
        reached_limit: The step ended because it had examined as many events as it may.
    """

    keys: list[EventKey]
    resume_after: EventKey | None = None
    reached_limit: bool = False


@dataclass(frozen=True, slots=True)
class EventPage:
    """A page of events.

    Attributes:
        searched_to: The time that the search reached, if a limit ended the page early.
    """

    events: list[ListedEvent]
    next_page_token: str | None = None
    searched_to: datetime | None = None


def list_tenant_events(
    session: Session,
    admin: AdminCaller,
    filters: EventFilter,
    *,
    limit: int,
    token: str | None = None,
) -> EventPage:
    """Return a page of the matching events, newest first, or soonest first if they are scheduled.

    Raises:
        PageTokenInvalid: The token does not belong to this list.
    """
    after = decode_position(session, admin, filters, token)
    found = search_matches(session, admin, filters, limit=limit, after=after)
    return EventPage(
        load_events(session, filters, found.keys),
        encode_position(session, admin, filters, found.resume_after),
        found.resume_after.available_at if found.resume_after and found.reached_limit else None,
    )


def search_matches(
    session: Session,
    admin: AdminCaller,
    filters: EventFilter,
    *,
    limit: int,
    after: EventKey | None,
) -> Matches:
    """Return the keys of up to `limit` matching events that follow `after`."""
    admin.require(Permission.EVENTS_READ)
    tenant_id, last = admin.tenant_id, None
    candidates = select_candidates(tenant_id, filters)
    conditions = build_conditions(filters, database_now(session))
    if candidates is not None and count_rows(session, select(candidates)) <= SCAN_LIMIT:
        query = select_among(candidates, tenant_id, filters, after)
    else:
        query = select_in_order(tenant_id, filters, after)
        if conditions and filters.recipient_id is None:
            query, last = limit_to_step(session, query, filters)
    keys = [EventKey(*row) for row in session.execute(query.where(*conditions).limit(limit + 1))]
    if len(keys) > limit:
        return Matches(keys[:limit], keys[limit - 1])
    return Matches(keys, last, reached_limit=last is not None)


def select_in_order(
    tenant_id: bytes, filters: EventFilter, after: EventKey | None = None, *, by_id: bool = False
) -> AnySelect:
    """Select the `EventKey` of each event after `after`, in the filter's inbox and time range.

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
        if after is not None:
            is_later = (at > after.available_at) | (event.event_id > after.event_id)
            query = query.where(at >= after.available_at, is_later)
    elif filters.recipient_id is None:
        query = query.order_by(at.desc(), event.event_id.desc())
        if after is not None:
            is_older = (at < after.available_at) | (event.event_id < after.event_id)
            query = query.where(at <= after.available_at, is_older)
    else:
        index, number = "PRIMARY", event.sequence_number
        query = query.add_columns(number).order_by(number.desc())
        if after is not None:
            query = query.where(number < after.sequence_number)
    if filters.recipient_id is not None:
        query = query.where((event.tenant_id == tenant_id).is_(True))
    if filters.since is not None:
        query = query.where(at >= filters.since)
    if filters.until is not None:
        query = query.where(at < filters.until)
    return query.with_hint(table, f"FORCE INDEX ({index})", "mysql")


def limit_to_step(
    session: Session, query: AnySelect, filters: EventFilter
) -> tuple[AnySelect, EventKey | None]:
    """Restrict a tenant-wide query of `select_in_order` to its first `SCAN_LIMIT` events.

    Returns:
        The query, and the key of its last event, or None if no event follows.
    """
    edge = session.execute(query.offset(SCAN_LIMIT - 1).limit(2)).all()
    if len(edge) < 2:
        return query, None
    (at, event_id), last = query.selected_columns, EventKey(*edge[0])
    if get_table(filters) is ScheduledEvent.__table__:
        is_within = (at < last.available_at) | (event_id <= last.event_id)
        return query.where(at <= last.available_at, is_within), last
    is_within = (at > last.available_at) | (event_id >= last.event_id)
    return query.where(at >= last.available_at, is_within), last


def select_among(
    candidates: Subquery, tenant_id: bytes, filters: EventFilter, after: EventKey | None = None
) -> AnySelect:
    """Select as `select_in_order` does, but read only the events whose IDs `candidates` lists."""
    table = get_table(filters)
    index = "uq_restante_agent_inbox_event_id" if table is InboxEvent.__table__ else "PRIMARY"
    return (
        select_in_order(tenant_id, filters, after, by_id=True)
        .join_from(candidates, table, table.c.event_id == candidates.c.event_id)
        .with_hint(table, f"FORCE INDEX ({index})", "mysql")
        .prefix_with("STRAIGHT_JOIN", dialect="mysql")
        .distinct()
    )


def select_candidates(tenant_id: bytes, filters: EventFilter) -> Subquery | None:
    """Select the IDs that can match, or return None if no other table lists them.

    A result of more than `SCAN_LIMIT` IDs may be incomplete.
    """
    parts: list[AnySelect]
    if filters.correlation_id:
        key = {"tenant_id": tenant_id, "correlation_hash": hash_key(filters.correlation_id)}
        correlated = select(EventCorrelation.event_id).filter_by(**key)
        # A delivery report or a rerouted event repeats the correlation ID of its original.
        family = select(correlated.limit(SCAN_LIMIT + 1).subquery()).cte(recursive=True)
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
    return union_all(*(select(part.limit(SCAN_LIMIT + 1).subquery()) for part in parts)).subquery()


def encode_position(
    session: Session, admin: AdminCaller, filters: EventFilter, key: EventKey | None
) -> str | None:
    """Return the token of the page that follows `key`, or None if `key` is None."""
    if key is None:
        return None
    return pagination.encode(session, _list_key(admin, filters), list(key))


def decode_position(
    session: Session, admin: AdminCaller, filters: EventFilter, token: str | None
) -> EventKey | None:
    """Return the position in a page token, or raise PageTokenInvalid."""
    position = pagination.decode(session, _list_key(admin, filters), token)
    if position is None:
        return None
    at, event_id, number = position
    return EventKey(datetime.fromisoformat(at), bytes.fromhex(event_id), number)


def _list_key(admin: AdminCaller, filters: EventFilter) -> tuple[str, ...]:
    return "events", admin.tenant_id.hex(), filters.page_key


def load_events(
    session: Session, filters: EventFilter, keys: Sequence[EventKey]
) -> list[ListedEvent]:
    """Load the events that `search_matches` has found, leaving out those that have moved since."""
    if not keys:
        return []
    table, query = InboxEvent.__table__, _EVENTS
    if filters.status is Status.SCHEDULED:
        table, query = ScheduledEvent.__table__, select(*SCHEDULED_COLUMNS)
    listed = table.c.event_id.in_([key.event_id for key in keys])
    rows = {row.event_id: ListedRow(*row) for row in session.execute(query.where(listed))}
    now = database_now(session)
    timings = load_timings(session, list(rows.values()), now)
    return [
        build_event(row, now, timings.get(row.event_id))
        for key in keys
        if (row := rows.get(key.event_id))
    ]


_EVENTS = join_content(select_by_event_id(*INBOX_COLUMNS))
