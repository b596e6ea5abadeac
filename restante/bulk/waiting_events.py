"""Select the pending and scheduled events for a job that cancels them in bulk.

No index covers a filter, so a search may examine the tenant's whole backlog. It does so in short
transactions, because one transaction on SQLite blocks all other requests.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import astuple, dataclass, replace
from datetime import datetime
from functools import partial
from itertools import chain, islice
from operator import attrgetter
from typing import Any

from sqlalchemy import ColumnElement, and_, bindparam, func, select, true, union
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.clients import find_client
from restante.accounts.names import derive_unknown_id, resolve_agent_id
from restante.accounts.projects import load_projects
from restante.errors import NotFound, ValidationFailed
from restante.ids import Prefix, decode_id, encode_id
from restante.inbox.events import indexes
from restante.inbox.events.envelope import has_field
from restante.inbox.events.rows import join_content, select_by_event_id, select_by_pk
from restante.inbox.state.reports import SERVER_PRODUCER
from restante.lifecycle import PENDING_STATES, Status
from restante.models.accounts import Client, PrincipalKind
from restante.models.inbox import (
    EventContent,
    Inbox,
    InboxEvent,
    LeaseEntry,
    ScheduledEvent,
)
from restante.models.sources import Source
from restante.models.types import AnySelect
from restante.permissions.principal import CLIENT_KINDS
from restante.permissions.roles import Permission
from restante.quarantine.selection import MAX_JOB_EVENTS, BulkSelection
from restante.storage.clock import database_now, format_timestamp
from restante.storage.repeated_select import RepeatedSelect, Values
from restante.storage.transaction import Database

SCAN_SIZE = 8_000
"""The most events that one transaction examines."""
RANGE_SIZE = 250
"""An inbox is searched in ranges of this many sequence numbers."""

_PUBLIC_ID = re.compile(r"[a-z]{3}_[0-9a-f]{32}")


@dataclass(frozen=True, slots=True, kw_only=True)
class WaitingFilter:
    """Conditions that pending and scheduled events must all match. An unknown name matches none.

    Attributes:
        recipient: The name or public id of an agent.
        producer: The name or public id of an agent, service or source.
        sender: The name that the producer had when it published, as in the event list.
        project: A project's slug.
        type: An exact event type.
        status: Pending or scheduled, to select only that one.
        since: The earliest `available_at`, in UTC.
        until: The exclusive end of `available_at`, in UTC.
        event_ids: The only events to consider, if there are any.
        published_by: Leaves out events that were published after this time, such as that of a dry
            run. It does not count as a condition.
    """

    recipient: str | None = None
    producer: str | None = None
    sender: str | None = None
    project: str | None = None
    type: str | None = None
    correlation_id: str | None = None
    ordering_key: str | None = None
    status: Status | None = None
    since: datetime | None = None
    until: datetime | None = None
    event_ids: tuple[bytes, ...] = ()
    published_by: datetime | None = None


def check_names(session: Session, tenant_id: bytes, filters: WaitingFilter) -> None:
    """Check that the names in a filter exist, so that a typo is not mistaken for an empty result.

    Raises:
        NotFound: The tenant has no such recipient, project or producer.
        ValidationFailed: The producer is ambiguous.
    """
    recipient, project, producer = filters.recipient, filters.project, filters.producer
    if recipient and find_client(session, tenant_id, PrincipalKind.AGENT, recipient) is None:
        raise NotFound(f"No agent in this tenant has the ID or name {recipient!r}.")
    if project and project not in load_projects(session, tenant_id):
        raise NotFound(f"No project in this tenant has the slug {project!r}.")
    if producer and not _is_known_producer(session, tenant_id, producer):
        raise NotFound(
            f"No agent, service or source in this tenant has the ID or name {producer!r}."
        )


def _is_known_producer(session: Session, tenant_id: bytes, address: str) -> bool:
    public_id = _resolve_producer(session, tenant_id, address)
    for kind in CLIENT_KINDS:
        if decode_id(kind.prefix, public_id) is not None:
            return find_client(session, tenant_id, kind, public_id) is not None
    # Other IDs cannot be checked. For example, the events of a deleted source keep its ID.
    return public_id == SERVER_PRODUCER["id"] or _PUBLIC_ID.fullmatch(public_id) is not None


def select_waiting(database: Database, admin: AdminCaller, filters: WaitingFilter) -> BulkSelection:
    """Select up to MAX_JOB_EVENTS of the tenant's pending and scheduled events that match.

    Scheduled events come first, the earliest first. Pending events follow from the newest to the
    oldest, so that cancelling the head of an ordering key does not hand out the next selected event.

    Raises:
        ValidationFailed: The filter is empty, or its producer is ambiguous.
        PermissionDenied: The caller may not cancel events.
    """
    admin.require(Permission.EVENTS_CANCEL)
    if not any(astuple(replace(filters, published_by=None))):
        raise ValidationFailed.at(
            "/filter", "must have at least one of recipient, producer, project and type"
        )
    # In this order, an event that becomes due meanwhile is found twice instead of being missed.
    limit, found = MAX_JOB_EVENTS + 1, list[Any]()
    if filters.status is not Status.PENDING:
        found += islice(_scan_scheduled(database, admin.tenant_id, filters), limit)
    if filters.status is not Status.SCHEDULED:
        pending = islice(_scan_pending(database, admin.tenant_id, filters), limit - len(found))
        found += sorted(pending, key=attrgetter("sequence_number"), reverse=True)
    recipients = {row.event_id: row.recipient_id for row in found[:MAX_JOB_EVENTS]}
    capped = len(found) > MAX_JOB_EVENTS
    return BulkSelection(list(recipients), frozenset(), frozenset(), capped, recipients)


def _scan_scheduled(database: Database, tenant_id: bytes, filters: WaitingFilter) -> Iterator[Any]:
    """Yield the scheduled events that match, the earliest first."""
    due_at, event_id = ScheduledEvent.due_at, ScheduledEvent.event_id

    def search(session: Session, after: Any) -> tuple[list[Any], Any]:
        keys = _SCHEDULED_KEYS.where(ScheduledEvent.tenant_id == tenant_id)
        if after:
            is_later = (due_at > after.due_at) | (event_id > after.event_id)
            keys = keys.where(due_at >= after.due_at, is_later)
        if last := session.execute(keys.offset(SCAN_SIZE - 1).limit(1)).first():
            is_within = (due_at < last.due_at) | (event_id <= last.event_id)
            keys = keys.where(due_at <= last.due_at, is_within)
        is_match = _build_condition(session, tenant_id, filters, ScheduledEvent)
        query = keys.add_columns(ScheduledEvent.recipient_id).where(is_match)
        return list(session.execute(query)), last

    position = None
    while True:
        rows, position = database.run(partial(search, after=position))
        yield from rows
        if position is None:
            return


def _scan_pending(database: Database, tenant_id: bytes, filters: WaitingFilter) -> Iterator[Any]:
    """Yield the pending events that match.

    The search goes by sequence number, because an event moves in the queue when its state changes.
    """
    query = database.run(lambda session: _select_in_range(session, tenant_id, filters))
    ranges = database.run(lambda session: _list_ranges(session, tenant_id, filters))
    step = SCAN_SIZE // RANGE_SIZE
    for start in range(0, len(ranges), step):
        found = database.run(partial(query.rows_for_each, value_sets=ranges[start : start + step]))
        yield from chain.from_iterable(found)


def _select_in_range(session: Session, tenant_id: bytes, filters: WaitingFilter) -> RepeatedSelect:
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
            _build_condition(session, tenant_id, filters, InboxEvent),
        )
    )


def _list_ranges(session: Session, tenant_id: bytes, filters: WaitingFilter) -> list[Values]:
    """Return the ranges that have a pending or claimed event, or one of the filter's `event_ids`."""
    sources: list[AnySelect]
    if filters.event_ids:
        named = select_by_event_id(InboxEvent.sequence_number)
        named = named.join(Inbox, Inbox.recipient_id == InboxEvent.recipient_id)
        sources = [named.where(InboxEvent.event_id.in_(filters.event_ids))]
    else:
        leases = select(LeaseEntry.sequence_number)
        leases = leases.join_from(Inbox, LeaseEntry, LeaseEntry.recipient_id == Inbox.recipient_id)
        sources = [leases, indexes.select_in_states(*PENDING_STATES)]
    in_scope = Inbox.tenant_id == tenant_id
    if filters.recipient:
        in_scope &= Inbox.recipient_id == resolve_agent_id(session, tenant_id, filters.recipient)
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
    session: Session,
    tenant_id: bytes,
    filters: WaitingFilter,
    event: type[InboxEvent | ScheduledEvent],
) -> ColumnElement[bool]:
    """Return the condition that an event matches. It leaves the choice of an index to the caller."""
    # These columns save reading the envelopes of events that cannot match.
    labels = ((event.type, filters.type), (event.sender, filters.sender))
    conditions = [column == value for column, value in labels if value]
    if filters.event_ids:
        conditions.append(event.event_id.in_(filters.event_ids))
    if filters.since is not None:
        conditions.append(event.available_at >= filters.since)
    if filters.until is not None:
        conditions.append(event.available_at < filters.until)
    if filters.recipient:
        recipient_id = resolve_agent_id(session, tenant_id, filters.recipient)
        conditions.append(event.recipient_id == recipient_id)
    if filters.project:
        project = load_projects(session, tenant_id).get(filters.project)
        wanted = derive_unknown_id(filters.project) if project is None else project.id
        conditions.append(event.project_id == wanted)
    envelope = EventContent.envelope if event is InboxEvent else ScheduledEvent.envelope
    if filters.producer:
        producer_id = _resolve_producer(session, tenant_id, filters.producer)
        conditions.append(has_field(envelope, "id", producer_id))
    if filters.sender:
        conditions.append(has_field(envelope, "name", filters.sender))
    conditions += [
        has_field(envelope, name, value)
        for name in ("type", "correlation_id", "ordering_key")
        if (value := getattr(filters, name))
    ]
    if filters.published_by is not None:
        # No column holds the time of publication. Timestamps of equal length sort as text.
        key, latest = b'"created_at":"', str(format_timestamp(filters.published_by)).encode()
        created_at = func.substr(envelope, func.instr(envelope, key) + len(key), len(latest))
        conditions.append(created_at <= latest)
    # SQLite has no hints, but it uses no index for a condition inside IS TRUE.
    return and_(true(), *(condition.is_(True) for condition in conditions))


def _resolve_producer(session: Session, tenant_id: bytes, address: str) -> str:
    """Return the public id of the producer with this name, or else the address as it is."""
    if _PUBLIC_ID.fullmatch(address):
        return address
    queries = {k.prefix: select(Client.principal_id).filter_by(kind=k) for k in CLIENT_KINDS}
    public_ids = [
        encode_id(prefix, row_id)
        for prefix, query in (queries | {Prefix.SOURCE: select(Source.source_id)}).items()
        for row_id in session.scalars(query.filter_by(tenant_id=tenant_id, name=address))
    ]
    if len(public_ids) > 1:
        raise ValidationFailed.at(
            "/filter/producer",
            f"is the name of more than one sender. Use one of their IDs: {', '.join(public_ids)}",
        )
    return public_ids[0] if public_ids else address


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
