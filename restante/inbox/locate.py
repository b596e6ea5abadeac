"""Where an event is: in its inbox, still scheduled, or in the archive. One lookup each, by id."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from typing import Any

from sqlalchemy import Select, bindparam, select
from sqlalchemy.orm import Session

from restante.errors import NotFound
from restante.inbox.lifecycle import Gate
from restante.inbox.page_size import without_columns
from restante.storage.tables.events import (
    agent_inbox,
    archived_event,
    event_content,
    scheduled_event,
)
from restante.storage.tables.inboxes import inbox


@dataclass(frozen=True, slots=True)
class Located:
    """Where an event was found. Nothing is locked: look again under a lock before changing it."""

    event_id: bytes
    recipient_id: bytes
    project_id: bytes
    sequence_number: int | None
    state: Gate
    table: str
    row: Any


_LIVE = (
    select(
        agent_inbox,
        event_content.c.envelope,
        event_content.c.options,
        event_content.c.payload,
        event_content.c.result,
        event_content.c.progress,
    )
    .join(
        event_content,
        (event_content.c.recipient_id == agent_inbox.c.recipient_id)
        & (event_content.c.sequence_number == agent_inbox.c.sequence_number),
    )
    .where(agent_inbox.c.event_id == bindparam("event"))
)
_SCHEDULED = select(scheduled_event).where(scheduled_event.c.event_id == bindparam("event"))
_ARCHIVED = select(archived_event).where(archived_event.c.event_id == bindparam("event"))
# In the order in which an event moves, so that one that moves meanwhile is not missed.
_ENVELOPES: tuple[Select[Any], ...] = (
    select(scheduled_event.c.event_id, scheduled_event.c.project_id, scheduled_event.c.envelope),
    select(agent_inbox.c.event_id, agent_inbox.c.project_id, event_content.c.envelope).join(
        event_content,
        (event_content.c.recipient_id == agent_inbox.c.recipient_id)
        & (event_content.c.sequence_number == agent_inbox.c.sequence_number),
    ),
    select(archived_event.c.event_id, archived_event.c.project_id, archived_event.c.envelope),
)
_OWNER = select(inbox.c.tenant_id).where(inbox.c.recipient_id == bindparam("recipient"))


def by_event_id(session: Session, event_id: bytes, *, without: tuple[str, ...] = ()) -> Located:
    """Find an event in any table, or raise NotFound. The caller checks tenant and project.

    `without` names large columns that the caller does not need. Every loop should pass it.
    """
    connection = session.connection()
    for table, query in _lookups(without):
        row = connection.execute(query, {"event": event_id}).first()
        if row is not None:
            return _located(table, row, getattr(row, "sequence_number", None))
    raise NotFound


@cache
def _lookups(without: tuple[str, ...]) -> list[tuple[str, Select[Any]]]:
    queries = (
        ("agent_inbox", _LIVE),
        ("scheduled_event", _SCHEDULED),
        ("archived_event", _ARCHIVED),
        ("agent_inbox", _LIVE),  # it may have become due between the first lookup and the second
    )
    return [(table, without_columns(query, without)) for table, query in queries]


def of_tenant(
    session: Session, tenant_id: bytes, event_id: bytes | None, *, without: tuple[str, ...] = ()
) -> Located:
    """The same of a tenant's event; NotFound for another's as for none."""
    if event_id is None:
        raise NotFound
    found = by_event_id(session, event_id, without=without)
    owner = session.connection().execute(_OWNER, {"recipient": found.recipient_id})
    if owner.scalar() != tenant_id:
        raise NotFound
    return found


def envelopes(session: Session, event_ids: Sequence[bytes]) -> Iterator[Any]:
    """Yield a row with `event_id`, `project_id` and `envelope` for each of these events that exists."""
    for query in _ENVELOPES:
        yield from session.connection().execute(
            query.where(query.selected_columns.event_id.in_(event_ids))
        )


def _located(table: str, row: Any, sequence_number: int | None) -> Located:
    return Located(
        row.event_id,
        row.recipient_id,
        row.project_id,
        sequence_number,
        Gate(row.state),
        table,
        row,
    )
