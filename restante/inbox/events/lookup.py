"""Find events by id, without locks, in any of their three tables: inbox, scheduled or archived.

The caller names the row type, which decides how much content is loaded. Prefer `StoredRow`, above
all in loops, because payloads and results can be large.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Generic, Literal, Protocol, TypeVar

from sqlalchemy import SQLColumnExpression, Table, bindparam, func, null, select
from sqlalchemy.orm import Session

from restante.errors import NotFound
from restante.inbox.events import indexes, rows
from restante.lifecycle import EventRow, State
from restante.models.inbox import ArchivedEvent, EventContent, Inbox, InboxEvent, ScheduledEvent
from restante.models.types import AnySelect


@dataclass(slots=True, eq=False)
class StoredRow(EventRow):
    """An event in any table. A column that its table does not have is None, 0 or False."""

    claim_expires_at: datetime | None
    envelope: bytes
    options: bytes | None
    # Only the archive has these two.
    reason: str | None
    republished_as: bytes | None


@dataclass(slots=True, eq=False)
class RowWithResult(StoredRow):
    """An event with the JSON text that its agent has saved."""

    result: bytes | None
    progress: bytes | None


@dataclass(slots=True, eq=False)
class RowWithPayload(RowWithResult):
    """An event with its payload."""

    payload: bytes | None


RowT_co = TypeVar("RowT_co", bound=StoredRow, covariant=True)
TableName = Literal["agent_inbox", "scheduled_event", "archived_event"]


@dataclass(frozen=True, slots=True)
class LocatedEvent(Generic[RowT_co]):
    """An event and the table that it was found in. Lock and reread it before changing it."""

    table: TableName
    row: RowT_co

    @property
    def event_id(self) -> bytes:
        return self.row.event_id

    @property
    def recipient_id(self) -> bytes:
        return self.row.recipient_id

    @property
    def project_id(self) -> bytes:
        return self.row.project_id

    @property
    def sequence_number(self) -> int | None:
        """The event's position in its inbox, or None if it has never been there."""
        return self.row.sequence_number or None

    @property
    def state(self) -> State:
        return State(self.row.state)


class ProjectEnvelopeRow(Protocol):
    """The envelope of an event, with its project and its number, if it has one yet."""

    event_id: bytes
    project_id: bytes
    sequence_number: int | None
    envelope: bytes


def get_event(session: Session, event_id: bytes, row_type: type[RowT_co]) -> LocatedEvent[RowT_co]:
    """Find an event in any table, or raise NotFound. The caller checks tenant and project."""
    for table, query in _FIND_ONE[row_type]:
        row = session.execute(query, {"event": event_id}).first()
        if row is not None:
            return LocatedEvent(table, row_type(*row))
    raise NotFound


def get_tenant_event(
    session: Session, tenant_id: bytes, event_id: bytes | None, row_type: type[RowT_co]
) -> LocatedEvent[RowT_co]:
    """Find one of a tenant's events. Raises NotFound if it is unknown or another tenant's."""
    if event_id is None:
        raise NotFound
    event = get_event(session, event_id, row_type)
    owner = session.execute(_OWNER, {"recipient": event.recipient_id})
    if owner.scalar() != tenant_id:
        raise NotFound
    return event


def load_events(
    session: Session, event_ids: Sequence[bytes], row_type: type[RowT_co]
) -> dict[bytes, LocatedEvent[RowT_co]]:
    """Return those of the events that exist, by id and in the order given. See `get_event`."""
    found: dict[bytes, LocatedEvent[RowT_co]] = {}
    for table, query in _FIND_MANY[row_type]:
        if missing := [event_id for event_id in event_ids if event_id not in found]:
            result = session.execute(query, {"event": missing})
            found |= {row.event_id: LocatedEvent(table, row_type(*row)) for row in result}
    return {event_id: found[event_id] for event_id in event_ids if event_id in found}


def iter_envelopes(session: Session, event_ids: Sequence[bytes]) -> Iterator[ProjectEnvelopeRow]:
    """Yield the envelope of each of these events that exists."""
    for query in _ENVELOPES_BY_ID:
        yield from session.execute(query, {"events": event_ids})


def stored_columns(
    row_type: type[StoredRow], *tables: Table, **others: SQLColumnExpression[Any]
) -> list[SQLColumnExpression[Any]]:
    """Return `rows.columns_of`, with constants for the columns that these tables do not have."""
    return rows.columns_of(row_type, *tables, **rows.missing_columns(*tables) | others)


def _build_queries(row_type: type[StoredRow], *, many: bool) -> list[tuple[TableName, AnySelect]]:
    def by_id(query: AnySelect) -> AnySelect:
        column = query.selected_columns.event_id
        value = bindparam("event", type_=column.type, expanding=many)
        return query.where(column.in_(value) if many else column == value)

    live = rows.join_content(rows.select_by_event_id(*stored_columns(row_type, *rows.INBOX_TABLES)))
    scheduled = select(*stored_columns(row_type, ScheduledEvent.__table__))
    number = func.coalesce(ArchivedEvent.sequence_number, 0)
    archived = select(*stored_columns(row_type, ArchivedEvent.__table__, sequence_number=number))
    return [
        ("agent_inbox", by_id(live)),
        ("scheduled_event", by_id(scheduled)),
        ("archived_event", by_id(archived)),
        ("agent_inbox", by_id(live)),  # It may have become due between the first two lookups.
    ]


_ROW_TYPES = (StoredRow, RowWithResult, RowWithPayload)
_FIND_ONE = {row_type: _build_queries(row_type, many=False) for row_type in _ROW_TYPES}
_FIND_MANY = {row_type: _build_queries(row_type, many=True) for row_type in _ROW_TYPES}
# In the order in which an event moves, so that one that moves meanwhile is not missed.
_ENVELOPES: tuple[AnySelect, ...] = (
    select(
        ScheduledEvent.event_id,
        ScheduledEvent.project_id,
        null().label("sequence_number"),
        ScheduledEvent.envelope,
    ),
    select(
        InboxEvent.event_id,
        InboxEvent.project_id,
        InboxEvent.sequence_number,
        EventContent.envelope,
    ).join(EventContent, indexes.is_event_of(EventContent.__table__)),
    select(
        ArchivedEvent.event_id,
        ArchivedEvent.project_id,
        ArchivedEvent.sequence_number,
        ArchivedEvent.envelope,
    ),
)
_OWNER = select(Inbox.tenant_id).filter_by(recipient_id=bindparam("recipient"))
_ENVELOPES_BY_ID = [
    query.where(query.selected_columns.event_id.in_(bindparam("events", expanding=True)))
    for query in _ENVELOPES
]
