"""Count and list a tenant's quarantined events."""

from __future__ import annotations

from datetime import datetime
from functools import lru_cache
from typing import Any

from sqlalchemy import Select, select
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.context import PAGE_BYTES
from restante.ids import Prefix, encode_id
from restante.inbox.events import failures, lookup
from restante.inbox.events.envelope import build_event_fields, serialize_event
from restante.inbox.events.lookup import RowWithPayload, StoredRow
from restante.inbox.reading.event_filter import EventFilter
from restante.lifecycle import State
from restante.models.inbox import EventFailure
from restante.models.types import AnySelect
from restante.permissions.roles import Permission
from restante.quarantine.selection import build_failure_conditions, choose_index_hint, split_filter
from restante.storage import pagination, search_steps
from restante.storage.clock import format_timestamp
from restante.storage.loading import select_count
from restante.storage.pagination import Page
from restante.storage.search_steps import Position, Resume, Scan, SearchPage

COUNT_CAP = 10_000
"""Counts are exact up to this number."""


def count_quarantined(
    session: Session, admin: AdminCaller, failure_signature: str | None = None
) -> int:
    """Count the quarantined events of the tenant or of one cause, stopping at `COUNT_CAP` + 1."""
    admin.require(Permission.QUARANTINE_READ)
    query = _select_count(admin.tenant_id, failure_signature, COUNT_CAP + 1)
    return session.execute(query).scalar_one()


@lru_cache  # Every page of the console shows this count.
def _select_count(tenant_id: bytes, failure_signature: str | None, limit: int) -> Select[int]:
    filters = EventFilter(failure_signature=failure_signature)
    query = select_failures(tenant_id, filters, EventFailure.quarantined_at)
    return select_count(query.limit(limit))


def list_quarantined(
    session: Session,
    admin: AdminCaller,
    filters: EventFilter,
    *,
    limit: int,
    token: str | None = None,
) -> Page[bytes]:
    """Return a page of events as JSON objects with their payloads, latest first.

    Raises:
        PageTokenInvalid: The token does not belong to this list.
    """
    scan = _build_scan(admin, filters)
    query = scan.select_after(search_steps.decode_position(session, scan.list_key, token))
    rows = session.execute(query.where(*scan.conditions).limit(limit + 1)).all()
    last = failures.load_last_failures(session, [row.event_id for row in rows[:limit]])
    events: list[bytes] = []
    size = 0
    for n, row in enumerate(rows[:limit]):
        # Read one at a time, because a few can fill the page.
        loaded = _load_events(session, [row.event_id], RowWithPayload)
        if row.event_id not in loaded or row.event_id not in last:
            continue  # The event has just left the quarantine.
        event = _quarantined_json(loaded[row.event_id], last[row.event_id], row.quarantined_at)
        size += len(event)
        if events and size > PAGE_BYTES:
            limit = n
            break
        events.append(event)
    return Page(events, pagination.paginate(session, scan.list_key, rows, limit, list).next_token)


def search_quarantined(
    session: Session,
    admin: AdminCaller,
    filters: EventFilter,
    *,
    limit: int,
    token: str | None = None,
    resume: Resume | None = None,
) -> SearchPage[bytes]:
    """Take one step of a search, and return the page's events so far, without their payloads.

    The list is that of `list_quarantined`, and the arguments are those of `search_steps.search_page`.
    """

    def load_documents(matches: list[Position]) -> list[bytes]:
        event_ids = [match.id for match in matches]
        last = failures.load_last_failures(session, event_ids)
        loaded = _load_events(session, event_ids, StoredRow)
        return [
            _quarantined_json(loaded[match.id], last[match.id], match.at)
            for match in matches
            if match.id in loaded and match.id in last
        ]

    scan = _build_scan(admin, filters)
    page = search_steps.search_page(session, scan, limit=limit, token=token, resume=resume)
    return page.load(load_documents)


def _build_scan(admin: AdminCaller, filters: EventFilter) -> Scan:
    admin.require(Permission.QUARANTINE_READ)
    indexed, others = split_filter(filters)
    at = EventFailure.quarantined_at
    columns = (at, EventFailure.event_id, EventFailure.failure_signature)
    return Scan(
        list_key=("quarantined", admin.tenant_id.hex(), filters.page_key),
        rows=select_failures(admin.tenant_id, indexed, *columns),
        rows_by_id=select(*columns).where(at.is_not(None), *build_failure_conditions(indexed)),
        lower=None if filters.since is None else at >= filters.since,
        upper=None if filters.until is None else at < filters.until,
        # SQLite has no hints, but it uses no index for a condition inside IS TRUE.
        conditions=[condition.is_(True) for condition in build_failure_conditions(others)],
        order=("at", "extra", "id"),
    )


def select_failures(tenant_id: bytes, filters: EventFilter, *columns: Any) -> AnySelect:
    """Select columns of the matching quarantined events, through the index that suits the filter."""
    return (
        select(*columns)
        .with_hint(EventFailure, choose_index_hint(filters), "mysql")
        .where(EventFailure.tenant_id == tenant_id, EventFailure.quarantined_at.is_not(None))
        .where(*build_failure_conditions(filters))
    )


def _load_events(
    session: Session, event_ids: list[bytes], row_type: type[StoredRow]
) -> dict[bytes, StoredRow]:
    """Return the rows of those events that are still quarantined, by id."""
    found = lookup.load_events(session, event_ids, row_type).values()
    return {event.event_id: event.row for event in found if event.state is State.QUARANTINED}


def _quarantined_json(row: StoredRow, failure: failures.LastFailure, at: datetime) -> bytes:
    """Serialise an event with its payload, recipient and last failure."""
    fields = build_event_fields(row, row.envelope, State.QUARANTINED) | {
        "recipient_id": encode_id(Prefix.AGENT, row.recipient_id),
        "quarantined_at": format_timestamp(at),
        "last_error": failure.error,
        "failure_signature": failure.signature,
    }
    return serialize_event(fields, row.payload if isinstance(row, RowWithPayload) else None)
