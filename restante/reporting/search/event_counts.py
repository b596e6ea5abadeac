"""Count the events that match a filter, by status.

Each query examines about `SCAN_LIMIT` events, however many the tenant has. If that leaves events
out, the count is a lower bound. Unfinished events have their own indexes, so a long history does
not affect their counts.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, replace
from datetime import datetime

from sqlalchemy import Subquery, func, select
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.inbox.events.rows import HAS_FAILED
from restante.inbox.reading.event_filter import EventFilter
from restante.lifecycle import STATUS_BY_STATE, State, Status
from restante.models.inbox import ScheduledEvent
from restante.models.types import AnySelect
from restante.permissions.roles import Permission
from restante.reporting.events.event_conditions import (
    build_conditions,
    select_effective_state,
)
from restante.reporting.inboxes.inbox_events import Count
from restante.reporting.search import event_search
from restante.storage import search_steps
from restante.storage.clock import database_now
from restante.storage.loading import count_rows

_INDEXED_STATUSES = (Status.PENDING, Status.CLAIMED, Status.QUARANTINED)


@dataclass(slots=True)
class EventCounts:
    """The counts of the events that match a filter.

    Attributes:
        arrived: All events except those that are still scheduled.
        retries: The pending events that have had a failed attempt.
    """

    arrived: Count
    by_status: dict[Status, Count]
    retries: Count


def count_events(session: Session, admin: AdminCaller, filters: EventFilter) -> EventCounts:
    """Count the events that the filter would list with each status in place of its own."""
    admin.require(Permission.EVENTS_READ)
    tenant_id, now = admin.tenant_id, database_now(session)
    filters = replace(filters, status=None, only_retries=False)
    counts = _count_arrived(session, tenant_id, filters, now)
    if not counts.arrived.is_exact:
        for status in _INDEXED_STATUSES:
            indexed = _count_arrived(session, tenant_id, replace(filters, status=status), now)
            counts.by_status[status] = max(counts.by_status[status], indexed.by_status[status])
            if status is Status.PENDING:
                counts.retries = max(counts.retries, indexed.retries)
    scheduled = replace(filters, status=Status.SCHEDULED)
    matches, is_exact = _select_matches(session, tenant_id, scheduled, now)
    cancelled = counts.by_status[Status.CANCELLED] = _add_unarrived(
        session, tenant_id, filters, counts.by_status[Status.CANCELLED]
    )
    total = sum(count.number for count in counts.by_status.values())
    counts.arrived = _cap(total, is_exact=counts.arrived.is_exact and cancelled.is_exact)
    counts.by_status[Status.SCHEDULED] = _cap(count_rows(session, matches), is_exact=is_exact)
    return counts


def _add_unarrived(
    session: Session, tenant_id: bytes, filters: EventFilter, cancelled: Count
) -> Count:
    """Add the events that were cancelled before they were due."""
    unarrived = event_search.select_unarrived(tenant_id, filters.recipient_id)
    ids = unarrived.with_only_columns(ScheduledEvent.event_id).limit(search_steps.SCAN_LIMIT + 1)
    if not (stored := count_rows(session, ids)):
        return cancelled
    number = cancelled.number + len(event_search.list_unarrived(session, tenant_id, filters))
    return _cap(number, is_exact=cancelled.is_exact and stored <= search_steps.SCAN_LIMIT)


def _count_arrived(
    session: Session, tenant_id: bytes, filters: EventFilter, now: datetime
) -> EventCounts:
    matches, is_exact = _select_matches(session, tenant_id, filters, now)
    events = matches.add_columns(
        select_effective_state(now).label("state"), HAS_FAILED.label("has_failed")
    ).subquery()
    groups = (events.c.state, events.c.has_failed)
    totals = select(*groups, func.count()).group_by(*groups)
    numbers: Counter[Status] = Counter()
    retries = 0
    for state, has_failed, number in session.execute(totals):
        status = STATUS_BY_STATE[State(state)]
        numbers[status] += number
        if status is Status.PENDING and has_failed:
            retries += number
    return EventCounts(
        arrived=_cap(numbers.total(), is_exact=is_exact),
        by_status={status: _cap(numbers[status], is_exact=is_exact) for status in Status},
        retries=_cap(retries, is_exact=is_exact),
    )


def _select_matches(
    session: Session, tenant_id: bytes, filters: EventFilter, now: datetime
) -> tuple[AnySelect, bool]:
    """Return a query for the matches among a limited set of events, and whether it finds them all."""
    candidates = event_search.select_candidates(tenant_id, filters)
    if candidates is None:
        candidates = _select_first_events(tenant_id, filters)
    is_exact = count_rows(session, select(candidates)) <= search_steps.SCAN_LIMIT
    query = event_search.select_among(candidates, tenant_id, filters)
    return query.where(*build_conditions(filters, now)).order_by(None), is_exact


def _select_first_events(tenant_id: bytes, filters: EventFilter) -> Subquery:
    if filters.recipient_id is not None:
        # An inbox has no index by time, so the database might read all of it to find a time range.
        filters = replace(filters, since=None, until=None)
    query = event_search.select_in_order(tenant_id, filters)
    return query.limit(search_steps.SCAN_LIMIT + 1).subquery()


def _cap(number: int, *, is_exact: bool) -> Count:
    return Count(number if is_exact else min(number, search_steps.SCAN_LIMIT), is_exact)
