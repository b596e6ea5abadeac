"""Find event titles, types, senders, correlation IDs and ordering keys by a part of their text."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

import orjson
from sqlalchemy import String, cast, select
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.tenants import load_redacted_paths
from restante.ids import Prefix, encode_id
from restante.inbox.events.publication import hash_key
from restante.inbox.events.rows import join_content
from restante.inbox.reading.event_filter import EventFilter
from restante.lifecycle import Status
from restante.models.inbox import EventContent, EventCorrelation, InboxEvent, ScheduledEvent
from restante.permissions.roles import Permission
from restante.reporting.events.event_conditions import EventKey
from restante.reporting.search.event_search import limit_to_step, select_in_order
from restante.storage.text import contains_text

SUGGESTION_SCAN_LIMIT = 500
"""The number of newest events whose types and senders a filter suggests."""


class EventValues(NamedTuple):
    """The values that a search found.

    Attributes:
        by_field: The matches for `type`, `sender`, `correlation_id` and `ordering_key`.
        titles: The matching titles by public event id, newest first, and then the scheduled ones.
        scanned_to: The oldest event that was searched, or None if there are no older ones.
    """

    by_field: dict[str, list[str]]
    titles: dict[str, str]
    scanned_to: EventKey | None


def list_recent_terms(session: Session, admin: AdminCaller, *, limit: int) -> dict[str, list[str]]:
    """Return up to `limit` values of `type` and of `sender` from the newest events, sorted."""
    admin.require(Permission.EVENTS_READ)
    events = select_in_order(admin.tenant_id, EventFilter()).limit(SUGGESTION_SCAN_LIMIT)
    newest = events.with_only_columns(InboxEvent.type, InboxEvent.sender).subquery()
    rows = session.execute(select(newest).distinct()).mappings().all()
    return {name: sorted({row[name] for row in rows})[:limit] for name in ("type", "sender")}


def rank_matches(text: str, values: Iterable[str]) -> list[str]:
    """Return the values that contain `text` in any case: equal ones first, then by its position."""
    wanted = text.casefold()
    return sorted(
        {value for value in values if wanted in value.casefold()},
        key=lambda value: (value.casefold() != wanted, value.casefold().find(wanted), value),
    )


def load_event_values(
    session: Session,
    admin: AdminCaller,
    text: str,
    *,
    limit: int,
    after: EventKey | None = None,
) -> EventValues:
    """Return up to `limit` matching values for each envelope field, ignoring case.

    It searches one step of events that follow `after`, and the scheduled events that are due next.
    A complete correlation ID is found however old its events are.
    """
    admin.require(Permission.EVENTS_READ)
    tenant_id, later = admin.tenant_id, EventFilter(status=Status.SCHEDULED)
    newest = select_in_order(tenant_id, EventFilter(), after)
    newest, scanned_to = limit_to_step(session, newest, EventFilter())
    scheduled, _ = limit_to_step(session, select_in_order(tenant_id, later), later)
    escaped = orjson.dumps(text)[1:-1].decode()
    values = {field: set[str]() for field in ("type", "sender", "correlation_id", "ordering_key")}
    titles: dict[str, str] = {}
    max_titles = 0 if load_redacted_paths(session, admin) else limit  # Any rule hides titles.
    for query, sender, envelope in (
        (join_content(newest), InboxEvent.sender, EventContent.envelope),
        (scheduled, ScheduledEvent.sender, ScheduledEvent.envelope),
    ):
        may_match = contains_text(cast(envelope, String), escaped)
        for row in session.execute(query.add_columns(sender, envelope).where(may_match)):
            fields = orjson.loads(row.envelope) | {"sender": row.sender}
            for field, found in values.items():
                found.add(fields[field] or "")
            if len(titles) < max_titles and rank_matches(text, [fields.get("title") or ""]):
                titles[encode_id(Prefix.EVENT, row.event_id)] = fields["title"]
    exact = select(EventCorrelation.event_id).filter_by(
        tenant_id=tenant_id, correlation_hash=hash_key(text)
    )
    if session.scalar(exact.limit(1)) is not None:
        values["correlation_id"].add(text)
    ranked = {field: rank_matches(text, found)[:limit] for field, found in values.items()}
    return EventValues(ranked, titles, scanned_to)
