"""Select the pending and scheduled events for a job that cancels them in bulk.

No index covers a filter, so a search may examine the tenant's whole backlog. It does so in short
transactions, because one transaction on SQLite blocks all other requests.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime
from functools import partial
from itertools import chain, islice
from operator import attrgetter
from typing import Any, NamedTuple

from sqlalchemy import ColumnElement, and_, bindparam, func, select, true, union
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.errors import ValidationFailed
from restante.inbox.events import indexes
from restante.inbox.events.envelope import has_field
from restante.inbox.events.rows import join_content, select_by_event_id, select_by_pk
from restante.inbox.reading.event_filter import CANCEL_FILTERS, EventFilter
from restante.lifecycle import PENDING_STATES, Status
from restante.models.inbox import (
    EventContent,
    Inbox,
    InboxEvent,
    LeaseEntry,
    ScheduledEvent,
)
from restante.models.types import AnySelect
from restante.permissions.roles import Permission
from restante.quarantine.selection import MAX_JOB_EVENTS, BulkSelection
from restante.storage.clock import database_now, format_timestamp
from restante.storage.keyset import is_after, is_up_to
from restante.storage.repeated_select import RepeatedSelect, Values
from restante.storage.transaction import Database

SCAN_SIZE = 8_000
"""The most events that one transaction examines."""
RANGE_SIZE = 250
"""An inbox is searched in ranges of this many sequence numbers."""


class _Search(NamedTuple):
    """The arguments of `select_waiting` that every step of its scans needs."""

    tenant_id: bytes
    filters: EventFilter
    event_ids: Sequence[bytes]
    published_by: datetime | None


def select_waiting(
    database: Database,
    admin: AdminCaller,
    filters: EventFilter,
    *,
    event_ids: Sequence[bytes] = (),
    published_by: datetime | None = None,
) -> BulkSelection:
    """Select up to MAX_JOB_EVENTS of the tenant's pending and scheduled events that match.

    Scheduled events come first, the earliest first. Pending events follow from the newest to the
    oldest, so that cancelling the head of an ordering key does not hand out the next selected event.

    `event_ids` narrows the selection to these events. `published_by` leaves out the events that were
    published later, for example after a dry run.

    Raises:
        ValidationFailed: The filter is empty, or its sender is unknown.
        PermissionDenied: The caller may not cancel events.
    """
    admin.require(Permission.EVENTS_CANCEL)
    if filters == EventFilter() and not event_ids:
        names = ", ".join(CANCEL_FILTERS.descriptions)
        raise ValidationFailed.at("/filter", f"must have at least one of {names}")
    search = _Search(admin.tenant_id, filters, event_ids, published_by)
    # In this order, an event that becomes due meanwhile is found twice instead of being missed.
    limit, found = MAX_JOB_EVENTS + 1, list[Any]()
    if filters.includes_scheduled:
        found += islice(_scan_scheduled(database, search), limit)
    if filters.status is not Status.SCHEDULED:
        pending = islice(_scan_pending(database, search), limit - len(found))
        found += sorted(pending, key=attrgetter("sequence_number"), reverse=True)
    if not found:
        filters.check_sender()
    recipients = {row.event_id: row.recipient_id for row in found[:MAX_JOB_EVENTS]}
    capped = len(found) > MAX_JOB_EVENTS
    return BulkSelection(list(recipients), frozenset(), frozenset(), capped, recipients)


def _scan_scheduled(database: Database, search: _Search) -> Iterator[Any]:
    """Yield the scheduled events that match, the earliest first."""
    key = ScheduledEvent.due_at, ScheduledEvent.event_id

    def read_step(session: Session, after: Any) -> tuple[list[Any], Any]:
        keys = _SCHEDULED_KEYS.where(ScheduledEvent.tenant_id == search.tenant_id)
        if after:
            keys = keys.where(is_after(key, (after.due_at, after.event_id)))
        if last := session.execute(keys.offset(SCAN_SIZE - 1).limit(1)).first():
            keys = keys.where(is_up_to(key, (last.due_at, last.event_id)))
        is_match = _build_condition(search, ScheduledEvent)
        query = keys.add_columns(ScheduledEvent.recipient_id).where(is_match)
        return list(session.execute(query)), last

    position = None
    while True:
        rows, position = database.run(partial(read_step, after=position))
        yield from rows
        if position is None:
            return


def _scan_pending(database: Database, search: _Search) -> Iterator[Any]:
    """Yield the pending events that match.

    The search goes by sequence number, because an event moves in the queue when its state changes.
    """
    query = database.run(lambda session: _select_in_range(session, search))
    ranges = database.run(lambda session: _list_ranges(session, search))
    step = SCAN_SIZE // RANGE_SIZE
    for start in range(0, len(ranges), step):
        found = database.run(partial(query.rows_for_each, value_sets=ranges[start : start + step]))
        yield from chain.from_iterable(found)


def _select_in_range(session: Session, search: _Search) -> RepeatedSelect:
    """Select the matches in a range. An expired lease counts as pending even before its timer runs."""
    event = InboxEvent
    is_queued = event.state.in_([state.value for state in PENDING_STATES])
    return RepeatedSelect(
        join_content(select_by_pk(event.sequence_number, event.event_id, event.recipient_id))
        .prefix_with("STRAIGHT_JOIN", dialect="mysql")
        .where(
            event.recipient_id == bindparam("recipient"),
            event.sequence_number.between(bindparam("first"), bindparam("last")),
            is_queued | (event.claim_expires_at <= database_now(session)),
            _build_condition(search, InboxEvent),
        )
    )


def _list_ranges(session: Session, search: _Search) -> list[Values]:
    """Return the ranges that have a pending or claimed event, or one of the `event_ids`."""
    sources: list[AnySelect]
    if search.event_ids:
        named = select_by_event_id(InboxEvent.sequence_number)
        named = named.join(Inbox, Inbox.recipient_id == InboxEvent.recipient_id)
        sources = [named.where(InboxEvent.event_id.in_(search.event_ids))]
    else:
        leases = select(LeaseEntry.sequence_number)
        leases = leases.join_from(Inbox, LeaseEntry, LeaseEntry.recipient_id == Inbox.recipient_id)
        sources = [leases, indexes.select_in_states(*PENDING_STATES)]
    in_scope = Inbox.tenant_id == search.tenant_id
    if search.filters.recipient_id:
        in_scope &= Inbox.recipient_id == search.filters.recipient_id
    queries = []
    for source in sources:
        number = source.selected_columns.sequence_number
        starts = source.with_only_columns(Inbox.recipient_id, number - number % RANGE_SIZE)
        queries.append(
            starts.where(in_scope).distinct().prefix_with("STRAIGHT_JOIN", dialect="mysql")
        )
    # A single statement does not miss an event that moves between the tables.
    return [
        {"recipient": recipient_id, "first": first, "last": first + RANGE_SIZE - 1}
        for recipient_id, first in sorted(session.execute(union(*queries)))
    ]


def _build_condition(
    search: _Search,
    event: type[InboxEvent | ScheduledEvent],
) -> ColumnElement[bool]:
    """Return the condition that an event matches. It leaves the choice of an index to the caller."""
    filters = search.filters
    columns = (
        (event.recipient_id, filters.recipient_id),
        (event.project_id, filters.project_id),
        # These two save reading the envelopes of events that cannot match.
        (event.type, filters.type),
        (event.sender, filters.sender),
    )
    conditions = [column == value for column, value in columns if value]
    if search.event_ids:
        conditions.append(event.event_id.in_(search.event_ids))
    if filters.since is not None:
        conditions.append(event.available_at >= filters.since)
    if filters.until is not None:
        conditions.append(event.available_at < filters.until)
    envelope = EventContent.envelope if event is InboxEvent else ScheduledEvent.envelope
    if filters.sender_id:
        conditions.append(has_field(envelope, "id", filters.sender_id))
    if filters.sender:
        conditions.append(has_field(envelope, "name", filters.sender))
    conditions += [
        has_field(envelope, name, value)
        for name in ("type", "correlation_id", "ordering_key")
        if (value := getattr(filters, name))
    ]
    if search.published_by is not None:
        # No column holds the time of publication. Timestamps of equal length sort as text.
        key, latest = b'"created_at":"', str(format_timestamp(search.published_by)).encode()
        created_at = func.substr(envelope, func.instr(envelope, key) + len(key), len(latest))
        conditions.append(created_at <= latest)
    # SQLite has no hints, but it uses no index for a condition inside IS TRUE.
    return and_(true(), *(condition.is_(True) for condition in conditions))


_SCHEDULED_KEYS = (
    select(ScheduledEvent.due_at, ScheduledEvent.event_id)
    .with_hint(
        ScheduledEvent,
        "FORCE INDEX (ix_restante_scheduled_event_tenant_id_due_at_event_id)",
        "mysql",
    )
    .where(ScheduledEvent.due_at.is_not(None))
    .order_by(ScheduledEvent.due_at, ScheduledEvent.event_id)
)
