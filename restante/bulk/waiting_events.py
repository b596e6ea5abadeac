"""Select the pending and scheduled events for a job that cancels them in bulk."""

from __future__ import annotations

import re
from dataclasses import astuple, dataclass, replace
from datetime import datetime
from operator import itemgetter
from typing import Any

from sqlalchemy import ColumnElement, func, select
from sqlalchemy.orm import Session

from restante.accounts.clients import find_client
from restante.accounts.names import derive_unknown_id, resolve_agent_id
from restante.accounts.projects import load_projects
from restante.errors import NotFound, ValidationFailed
from restante.ids import Prefix, decode_id, encode_id
from restante.inbox.events import indexes
from restante.inbox.events.envelope import has_field
from restante.inbox.events.rows import select_by_event_id
from restante.inbox.state.reports import SERVER_PRODUCER
from restante.lifecycle import PENDING_STATES, Status
from restante.models.accounts import Client, PrincipalKind
from restante.models.inbox import (
    EventContent,
    Inbox,
    InboxEvent,
    LeaseEntry,
    QueueEntry,
    ScheduledEvent,
)
from restante.models.sources import Source
from restante.models.types import AnySelect
from restante.permissions.principal import CLIENT_KINDS
from restante.quarantine.selection import MAX_JOB_EVENTS, BulkSelection
from restante.storage.clock import database_now, format_timestamp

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


def select_waiting(session: Session, tenant_id: bytes, filters: WaitingFilter) -> BulkSelection:
    """Select up to MAX_JOB_EVENTS of the tenant's pending and scheduled events that match.

    Scheduled events come first, the earliest first. Pending events follow from the newest to the
    oldest, so that cancelling the head of an ordering key does not hand out the next selected event.

    Raises:
        ValidationFailed: The filter is empty, or its producer is ambiguous.
    """
    if not any(astuple(replace(filters, published_by=None))):
        raise ValidationFailed.at(
            "/filter", "must have at least one of recipient, producer, project and type"
        )
    scheduled = (
        select(ScheduledEvent.due_at, ScheduledEvent.event_id, ScheduledEvent.recipient_id)
        .join(Inbox, Inbox.recipient_id == ScheduledEvent.recipient_id)
        .where(ScheduledEvent.due_at.is_not(None))
    )

    def search(query: AnySelect, table: Any, project_id: Any, envelope: Any) -> list[Any]:
        conditions = _build_conditions(session, tenant_id, filters, project_id, envelope)
        # These columns save reading the envelopes of events that cannot match.
        labels = ((table.c.type, filters.type), (table.c.sender, filters.sender))
        conditions += [column == value for column, value in labels if value]
        if filters.event_ids:
            conditions.append(table.c.event_id.in_(filters.event_ids))
        if filters.since is not None:
            conditions.append(table.c.available_at >= filters.since)
        if filters.until is not None:
            conditions.append(table.c.available_at < filters.until)
        return list(session.execute(query.where(*conditions).limit(limit - len(found))).all())

    # In this order, an event that becomes due meanwhile is found twice instead of being missed.
    limit, found = MAX_JOB_EVENTS + 1, list[Any]()
    if filters.status is not Status.PENDING:
        columns = ScheduledEvent
        found = search(scheduled, ScheduledEvent.__table__, columns.project_id, columns.envelope)
        found.sort(key=itemgetter(0))
    if filters.status is not Status.SCHEDULED:
        envelope, now, rest = EventContent.envelope, database_now(session), []
        for pending, project_id in _select_pending(now, by_id=bool(filters.event_ids)):
            query = pending.join_from(
                InboxEvent, EventContent, indexes.is_event_of(EventContent.__table__)
            )
            query = query.prefix_with("STRAIGHT_JOIN", dialect="mysql")
            rest += search(query, InboxEvent.__table__, project_id, envelope)
        found += sorted(rest, key=itemgetter(0), reverse=True)
    recipients = {event_id: recipient_id for _, event_id, recipient_id in found[:MAX_JOB_EVENTS]}
    capped = len(found) > MAX_JOB_EVENTS
    return BulkSelection(list(recipients), frozenset(), frozenset(), capped, recipients)


def _select_pending(now: datetime, *, by_id: bool) -> list[tuple[AnySelect, Any]]:
    """Return the queries for pending events, each with its column for the project.

    An event whose lease has run out is pending, even if its timer has not run yet.
    """
    event = InboxEvent
    columns = (event.sequence_number, event.event_id, event.recipient_id)
    if by_id:
        named = select_by_event_id(*columns).join(Inbox, Inbox.recipient_id == event.recipient_id)
        is_pending = event.state.in_([state.value for state in PENDING_STATES])
        return [(named.where(is_pending | (event.claim_expires_at <= now)), event.project_id)]
    queued = indexes.select_in_states(*PENDING_STATES).with_only_columns(*columns)
    is_over = (LeaseEntry.recipient_id == Inbox.recipient_id) & (LeaseEntry.due_at <= now)
    lapsed = select(*columns).join_from(Inbox, LeaseEntry, is_over)
    # In this order, an event whose timer runs meanwhile is not missed.
    return [
        (query.join(InboxEvent, indexes.is_event_of(entries)), entries.c.project_id)
        for query, entries in ((lapsed, LeaseEntry.__table__), (queued, QueueEntry.__table__))
    ]


def _build_conditions(
    session: Session, tenant_id: bytes, filters: WaitingFilter, project_id: Any, envelope: Any
) -> list[ColumnElement[bool]]:
    conditions = [Inbox.tenant_id == tenant_id]
    if filters.recipient:
        recipient_id = resolve_agent_id(session, tenant_id, filters.recipient)
        conditions.append(Inbox.recipient_id == recipient_id)
    if filters.project:
        project = load_projects(session, tenant_id).get(filters.project)
        wanted = derive_unknown_id(filters.project) if project is None else project.id
        conditions.append(project_id == wanted)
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
    return conditions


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
