"""Rows of events that are locked or changed: found by the key that names them, and by no other.

Left to choose, the servers sometimes take another index that begins with the recipient, when an
inbox is small or its statistics are old. They then lock all its rows on the way, and wait for those
that somebody else holds.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import cache
from typing import Any, NamedTuple, Protocol

from sqlalchemy import Select, Update, bindparam, select, update
from sqlalchemy.orm import Session

from restante.errors import NotFound
from restante.inbox.page_size import without_columns
from restante.lifecycle import Gate
from restante.storage.mysql.statements import Statement
from restante.storage.tables.inbox import (
    agent_inbox,
    archived_event,
    event_content,
    inbox,
    scheduled_event,
)

# MERGED restante/inbox/by_key

_BY_PLACE = "FORCE INDEX (PRIMARY)"
_BY_EVENT_ID = "FORCE INDEX (uq_restante_agent_inbox_event_id)"


class EnvelopeRow(NamedTuple):
    """The envelope, options and tenant of an event."""

    envelope: bytes
    options: bytes | None
    tenant_id: bytes


class EventPosition(Protocol):
    """Any row that has the primary key of an event in an inbox."""

    @property
    def recipient_id(self) -> bytes: ...
    @property
    def sequence_number(self) -> int: ...


class EndingEvent(EventPosition, Protocol):
    """Any row with the columns needed to report the end of an event and free its ordering key."""

    @property
    def event_id(self) -> bytes: ...
    @property
    def project_id(self) -> bytes: ...
    @property
    def claim_generation(self) -> int: ...
    @property
    def key_hash(self) -> bytes | None: ...
    @property
    def fence_base(self) -> int | None: ...
    @property
    def claim_only(self) -> bool: ...


class LockedEventRow(NamedTuple):
    """A locked event with the columns in `ending.LOCKED`."""

    recipient_id: bytes
    sequence_number: int
    event_id: bytes
    project_id: bytes
    state: int
    attempts: int
    max_attempts: int
    releases: int
    claim_generation: int
    claim_expires_at: datetime | None
    claimed_at: datetime | None
    claim_ended_by: int
    consumer: str | None
    key_hash: bytes | None
    fence_base: int | None
    available_at: datetime
    first_claimed_at: datetime | None
    not_before: datetime | None
    expires_at: datetime | None
    due_at: datetime | None
    finished_at: datetime | None
    cancel_requested: bool
    redriven: bool
    claim_only: bool


class SettleRow(NamedTuple):
    """An event with the columns that any settlement needs, and the database's time."""

    recipient_id: bytes
    sequence_number: int
    event_id: bytes
    project_id: bytes
    state: int
    attempts: int
    max_attempts: int
    releases: int
    claim_generation: int
    claim_expires_at: datetime | None
    claimed_at: datetime | None
    claim_ended_by: int
    consumer: str | None
    key_hash: bytes | None
    fence_base: int | None
    available_at: datetime
    first_claimed_at: datetime | None
    not_before: datetime | None
    expires_at: datetime | None
    due_at: datetime | None
    finished_at: datetime | None
    cancel_requested: bool
    redriven: bool
    claim_only: bool
    now: datetime


LockedEvent = LockedEventRow | SettleRow


def select_by_place(*columns: Any) -> Select[Any]:
    """Columns of rows named by recipient and sequence."""
    return select(*columns).with_hint(agent_inbox, _BY_PLACE, "mysql")


def update_by_place() -> Update:
    """Change rows named by recipient and sequence."""
    return update(agent_inbox).with_hint(_BY_PLACE, dialect_name="mysql")


def select_by_event_id(*columns: Any) -> Select[Any]:
    """Columns of rows named by event id."""
    return select(*columns).with_hint(agent_inbox, _BY_EVENT_ID, "mysql")


def place_of(row: EventPosition) -> dict[str, Any]:
    """The values of AT_PLACE."""
    return {"recipient": row.recipient_id, "number": row.sequence_number}


def change(session: Session, row: EventPosition, columns: Mapping[str, Any]) -> None:
    """Set columns of a row that is locked."""
    session.connection().execute(_CHANGE, {**place_of(row), **columns})


def content_of(session: Session, row: EventPosition) -> EnvelopeRow:
    """`envelope`, `options` and `tenant_id` of the event at a row's place."""
    (content,) = _CONTENT.rows(session, place_of(row))
    return content


AT_PLACE = (
    agent_inbox.c.recipient_id == bindparam("recipient"),
    agent_inbox.c.sequence_number == bindparam("number"),
)
_CHANGE = update_by_place().where(*AT_PLACE)
_CONTENT = Statement(
    select(event_content.c.envelope, event_content.c.options, inbox.c.tenant_id)
    .join(inbox, inbox.c.recipient_id == event_content.c.recipient_id)
    .where(
        event_content.c.recipient_id == bindparam("recipient"),
        event_content.c.sequence_number == bindparam("number"),
    ),
    EnvelopeRow,
)


# MERGED restante/inbox/locate
# Where an event is: in its inbox, still scheduled, or in the archive. One lookup each, by id.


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
