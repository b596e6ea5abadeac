"""Find events, and build the statements that address their rows.

Statements that lock or update events force the index of the key that they search by. If an inbox is
small or its statistics are old, the optimiser may otherwise pick another index that starts with the
recipient. It would then lock all rows of the inbox and wait for other transactions.

`get_event` finds an event in any of its three tables: inbox, scheduled or archived.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from typing import Any, Protocol

from sqlalchemy import ColumnElement, Table, Update, bindparam, insert, null, select, update
from sqlalchemy.orm import Session

from restante.errors import NotFound
from restante.inbox.events import indexes
from restante.inbox.events.page_size import CONTENT_COLUMNS, without_columns
from restante.lifecycle import State
from restante.models.inbox import (
    ArchivedEvent,
    EventContent,
    EventCorrelation,
    Inbox,
    InboxEvent,
    ScheduledEvent,
)
from restante.models.types import AnySelect

_BY_PK = "FORCE INDEX (PRIMARY)"
_BY_EVENT_ID = "FORCE INDEX (uq_restante_agent_inbox_event_id)"


class EventPosition(Protocol):
    """Any row that has the primary key of an event in an inbox."""

    @property
    def recipient_id(self) -> bytes: ...
    @property
    def sequence_number(self) -> int: ...


class ProjectEnvelopeRow(Protocol):
    """The envelope of an event, with its project and its number, if it has one yet."""

    event_id: bytes
    project_id: bytes
    sequence_number: int | None
    envelope: bytes


def select_by_pk(*columns: Any) -> AnySelect:
    """Select from `agent_inbox` by primary key: recipient id and sequence number."""
    return select(*columns).with_hint(InboxEvent, _BY_PK, "mysql")


def update_by_pk() -> Update:
    """Update `agent_inbox` by primary key: recipient id and sequence number."""
    return update(InboxEvent).with_hint(_BY_PK, dialect_name="mysql")


def select_by_event_id(*columns: Any) -> AnySelect:
    """Select from `agent_inbox` by event id."""
    return select(*columns).with_hint(InboxEvent, _BY_EVENT_ID, "mysql")


def primary_key(row: EventPosition) -> dict[str, Any]:
    """Return a row's primary key as the parameters of `WHERE_PK`."""
    return {"recipient": row.recipient_id, "number": row.sequence_number}


def is_listed(table: Table) -> tuple[ColumnElement[bool], ...]:
    """Build the conditions for the rows of the inbox `recipient` with the sequence `numbers`."""
    return (
        table.c.recipient_id == bindparam("recipient"),
        table.c.sequence_number.in_(bindparam("numbers", expanding=True)),
    )


def join_content(query: AnySelect) -> AnySelect:
    """Join each row of `agent_inbox` that a query finds with its row of `event_content`."""
    # An outer join makes the database start from the events.
    return query.with_hint(EventContent, _BY_PK, "mysql").outerjoin_from(
        InboxEvent, EventContent, indexes.is_event_of(EventContent.__table__)
    )


IS_LISTED = is_listed(InboxEvent.__table__)
WHERE_PK = (
    InboxEvent.recipient_id == bindparam("recipient"),
    InboxEvent.sequence_number == bindparam("number"),
)


@dataclass(frozen=True, slots=True)
class LocatedEvent:
    """An event and the table that it was found in. Lock and reread it before changing it."""

    event_id: bytes
    recipient_id: bytes
    project_id: bytes
    sequence_number: int | None
    state: State
    table: str
    row: Any


_LIVE = select(
    InboxEvent.__table__, *EventContent.__table__.c["envelope", "options", *CONTENT_COLUMNS]
).join(EventContent, indexes.is_event_of(EventContent.__table__))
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


def get_event(session: Session, event_id: bytes, *, without: tuple[str, ...] = ()) -> LocatedEvent:
    """Find an event in any table, or raise NotFound. The caller checks tenant and project.

    `without` names large columns that the caller does not need. Every loop should pass it.
    """
    for table, query in _lookups(without):
        row = session.execute(query, {"event": event_id}).first()
        if row is not None:
            return _locate(table, row)
    raise NotFound


def load_events(
    session: Session, event_ids: Sequence[bytes], *, without: tuple[str, ...] = ()
) -> dict[bytes, LocatedEvent]:
    """Return those of the events that exist, by id and in the order given. See `get_event`."""
    found: dict[bytes, LocatedEvent] = {}
    for table, query in _lookups(without, many=True):
        if missing := [event_id for event_id in event_ids if event_id not in found]:
            rows = session.execute(query, {"event": missing})
            found |= {row.event_id: _locate(table, row) for row in rows}
    return {event_id: found[event_id] for event_id in event_ids if event_id in found}


def _locate(table: str, row: Any) -> LocatedEvent:
    number, state = getattr(row, "sequence_number", None), State(row.state)
    return LocatedEvent(row.event_id, row.recipient_id, row.project_id, number, state, table, row)


@cache
def _lookups(without: tuple[str, ...], *, many: bool = False) -> list[tuple[str, AnySelect]]:
    def narrow(query: AnySelect) -> AnySelect:
        column = query.selected_columns.event_id
        value = bindparam("event", type_=column.type, expanding=many)
        return without_columns(query, without).where(column.in_(value) if many else column == value)

    live = narrow(join_content(select_by_event_id(*_LIVE.selected_columns)) if many else _LIVE)
    return [
        ("agent_inbox", live),
        ("scheduled_event", narrow(select(ScheduledEvent.__table__))),
        ("archived_event", narrow(select(ArchivedEvent.__table__))),
        ("agent_inbox", live),  # It may have become due between the first two lookups.
    ]


def get_tenant_event(
    session: Session, tenant_id: bytes, event_id: bytes | None, *, without: tuple[str, ...] = ()
) -> LocatedEvent:
    """Find one of a tenant's events. Raises NotFound if it is unknown or another tenant's."""
    if event_id is None:
        raise NotFound
    event = get_event(session, event_id, without=without)
    owner = session.execute(_OWNER, {"recipient": event.recipient_id})
    if owner.scalar() != tenant_id:
        raise NotFound
    return event


def iter_envelopes(session: Session, event_ids: Sequence[bytes]) -> Iterator[ProjectEnvelopeRow]:
    """Yield the envelope of each of these events that exists."""
    for query in _ENVELOPES:
        yield from session.execute(query.where(query.selected_columns.event_id.in_(event_ids)))


def replace_envelope(session: Session, event: LocatedEvent, envelope: bytes) -> None:
    """Store a new envelope for a locked event in an inbox."""
    statement = update(EventContent).where(
        EventContent.recipient_id == event.recipient_id,
        EventContent.sequence_number == event.row.sequence_number,
    )
    session.execute(statement.values(envelope=envelope))


def mark_republished(session: Session, event_id: bytes, copy_id: bytes) -> None:
    """Link an archived event to the copy that replaces it."""
    statement = update(ArchivedEvent).where(ArchivedEvent.event_id == event_id)
    session.execute(statement.values(republished_as=copy_id))


def add_correlation(session: Session, tenant_id: bytes, event_id: bytes, digest: bytes) -> None:
    """Index an event by the hash of its correlation ID, as publishing does."""
    row = {"tenant_id": tenant_id, "correlation_hash": digest, "event_id": event_id}
    session.execute(insert(EventCorrelation), row)
