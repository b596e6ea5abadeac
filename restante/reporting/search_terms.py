"""Find event types, senders, correlation IDs and ordering keys by a part of their text."""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import NamedTuple

import orjson
from sqlalchemy import String, cast, func, select

from restante.accounts.operators import Administrator
from restante.accounts.projects import load_projects
from restante.inbox.publishing.publication import hash_key
from restante.inbox.rows import iter_envelopes, join_content, select_by_pk
from restante.inbox.search_index import TermKind, fold_key, read_sender, use_index
from restante.permissions.roles import Permission
from restante.reporting.event_filter import EventFilter, EventKey
from restante.reporting.key_scan import KEY_FIELDS, entry_contains, limit_to_step
from restante.reporting.unindexed_events import find_unindexed
from restante.session import Session
from restante.storage.tables import inbox as inbox_tables
from restante.storage.tables.search import search_entry, search_term
from restante.storage.text import contains_text

MAX_TERMS = 5_000
"""The number of a tenant's event types, and of its senders, that are searched."""
MAX_SCHEDULED = 500
"""The number of scheduled events that are searched. The index does not have them."""


class EventValues(NamedTuple):
    """The values that a search found.

    Attributes:
        by_field: The matches for `type`, `sender`, `correlation_id` and `ordering_key`.
        scanned_to: The oldest event whose keys were scanned, or None if there are no older ones.
    """

    by_field: dict[str, list[str]]
    scanned_to: EventKey | None


def list_terms(
    session: Session, administrator: Administrator, kind: TermKind, *, limit: int
) -> list[str]:
    """Return up to `limit` of the event types or senders of the indexed events, sorted."""
    administrator.require(Permission.EVENTS_READ)
    query = select(search_term.c.value).filter_by(
        tenant_id=administrator.tenant_id, kind=kind.value
    )
    return sorted(session.scalars(query.limit(limit)))


def rank_matches(text: str, values: Iterable[str]) -> list[str]:
    """Return the values that contain `text` in any case: equal ones first, then by its position."""
    wanted = text.casefold()
    return sorted(
        {value for value in values if wanted in value.casefold()},
        key=lambda value: (value.casefold() != wanted, value.casefold().find(wanted), value),
    )


def find_event_values(
    session: Session,
    administrator: Administrator,
    text: str,
    *,
    limit: int,
    after: EventKey | None = None,
) -> EventValues:
    """Return up to `limit` matching values for each envelope field, ignoring case.

    Correlation IDs and ordering keys are found by their start however old they are. Their other
    parts are found in one step of a scan (see `key_scan`), which continues from `after`.
    """
    administrator.require(Permission.EVENTS_READ)
    tenant_id = administrator.tenant_id
    stored = _load_unindexed(session, tenant_id) | _load_scheduled(session, tenant_id, text)
    envelopes = [orjson.loads(envelope) for envelope in stored]
    values = {
        kind.value: list_terms(session, administrator, kind, limit=MAX_TERMS) for kind in TermKind
    }
    values["type"] += (envelope["type"] for envelope in envelopes)
    values["sender"] += map(read_sender, envelopes)
    entry = search_entry.c
    newest = (
        select(entry.event_id)
        .with_hint(search_entry, use_index("time"), "mysql")
        .where(entry.tenant_id == tenant_id, *EventFilter().in_range(search_entry, after))
        .order_by(entry.available_at.desc(), entry.event_id.desc())
    )
    step, scanned_to = limit_to_step(session, newest, is_first=after is None)
    for field in KEY_FIELDS:
        scan = (
            select(func.min(step.c.event_id))
            .where(entry_contains(step, field, text))
            .group_by(step.c[field])
        )
        ids = _find_by_prefix(session, tenant_id, field, text, limit)
        ids = sorted({*ids, *session.scalars(scan.limit(limit))})
        examples = [orjson.loads(row.envelope) for row in iter_envelopes(session, ids)]
        values[field] = [envelope[field] or "" for envelope in (*examples, *envelopes)]
    # This table also has the scheduled and archived events.
    exact = select(inbox_tables.event_correlation.c.event_id).filter_by(
        tenant_id=tenant_id, correlation_hash=hash_key(text)
    )
    if session.scalar(exact.limit(1)) is not None:
        values["correlation_id"].append(text)
    ranked = {field: rank_matches(text, found)[:limit] for field, found in values.items()}
    return EventValues(ranked, scanned_to)


def _load_unindexed(session: Session, tenant_id: bytes) -> set[bytes]:
    query = join_content(
        select_by_pk(inbox_tables.agent_inbox.c.recipient_id, inbox_tables.event_content.c.envelope)
    )
    return {
        row.envelope
        for condition in find_unindexed(session, tenant_id).conditions()
        for row in session.execute(query.where(condition))
    }


def _load_scheduled(session: Session, tenant_id: bytes, text: str) -> set[bytes]:
    """Return the envelopes that contain `text`, among those of MAX_SCHEDULED scheduled events."""
    event = inbox_tables.scheduled_event.c
    project_ids = [each.id for each in load_projects(session, tenant_id).values()]
    hint = "FORCE INDEX (ix_restante_scheduled_event_project_id_due_at_event_id)"
    soonest = (
        select(cast(event.envelope, String).label("text"))
        .with_hint(inbox_tables.scheduled_event, hint, "mysql")
        .where(event.project_id.in_(project_ids), event.due_at.is_not(None))
        .order_by(event.project_id, event.due_at)
        .limit(MAX_SCHEDULED)
        .subquery()
    )
    escaped = json.dumps(text, ensure_ascii=False)[1:-1]
    query = select(soonest.c.text).where(contains_text(soonest.c.text, escaped))
    return {envelope.encode() for envelope in session.scalars(query)}


def _find_by_prefix(
    session: Session, tenant_id: bytes, field: str, text: str, limit: int
) -> list[bytes]:
    """Return one event's id for each key that starts with `text`, with one index seek per key."""
    column, prefix = search_entry.c[field], fold_key(text)
    query = (
        select(column, search_entry.c.event_id)
        .with_hint(search_entry, use_index(field), "mysql")
        .where(search_entry.c.tenant_id == tenant_id, column < prefix + b"\xff")  # Not in UTF-8.
        .order_by(column)
        .limit(1)
    )
    event_ids: list[bytes] = []
    follows = column >= prefix
    while len(event_ids) < limit and (row := session.execute(query.where(follows)).first()):
        event_ids.append(row.event_id)
        follows = column > row[0]
    return event_ids
