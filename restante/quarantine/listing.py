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
from restante.quarantine.selection import build_failure_conditions, choose_index_hint
from restante.storage import pagination
from restante.storage.clock import format_timestamp
from restante.storage.keyset import is_after
from restante.storage.loading import select_count
from restante.storage.pagination import Page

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
    with_payloads: bool = True,
) -> Page[bytes]:
    """Return a page of events as JSON objects, latest first.

    Raises:
        PageTokenInvalid: The token does not belong to this list.
    """
    admin.require(Permission.QUARANTINE_READ)
    list_key = ("quarantined", admin.tenant_id.hex(), filters.page_key)
    position = pagination.decode(session, list_key, token)
    at = EventFailure.quarantined_at
    signature = EventFailure.failure_signature
    id_ = EventFailure.event_id
    query = (
        select_failures(admin.tenant_id, filters, at, signature, id_)
        .order_by(at.desc(), signature.desc(), id_.desc())  # This is the index order.
        .limit(limit + 1)
    )
    if position is not None:
        previous = datetime.fromisoformat(position[0]), position[1], bytes.fromhex(position[2])
        query = query.where(is_after((at, signature, id_), previous, descending=True))
    rows = session.execute(query).all()
    event_ids = [row.event_id for row in rows[:limit]]
    last = failures.load_last_failures(session, event_ids)
    loaded = {} if with_payloads else _load_events(session, event_ids, StoredRow)
    events: list[bytes] = []
    size = 0
    for n, row in enumerate(rows[:limit]):
        if with_payloads:  # Read one at a time, because a few can fill the page.
            loaded = _load_events(session, [row.event_id], RowWithPayload)
        if row.event_id not in loaded or row.event_id not in last:
            continue  # The event has just left the quarantine.
        event = _quarantined_json(loaded[row.event_id], last[row.event_id], row.quarantined_at)
        size += len(event)
        if events and size > PAGE_BYTES:
            limit = n
            break
        events.append(event)
    return Page(events, pagination.paginate(session, list_key, rows, limit, list).next_token)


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
