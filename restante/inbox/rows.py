"""Find, lock and update the rows of events.

Statements that lock or update events force the index of the key that they search by. If an inbox is
small or its statistics are old, the optimiser may otherwise pick another index that starts with the
recipient. It would then lock all rows of the inbox and wait for other transactions.

`find_event` finds an event in any of its three tables: inbox, scheduled or archived.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import cache
from typing import Any, NamedTuple, Protocol

from sqlalchemy import Select, Update, bindparam, select, update
from sqlalchemy.orm import Session

from restante.errors import NotFound
from restante.inbox import indexes
from restante.inbox.page_size import without_columns
from restante.lifecycle import State
from restante.storage.mysql.statements import CompiledStatement
from restante.storage.tables.inbox import (
    agent_inbox,
    archived_event,
    event_content,
    inbox,
    scheduled_event,
)

_BY_PK = "FORCE INDEX (PRIMARY)"
_BY_EVENT_ID = "FORCE INDEX (uq_restante_agent_inbox_event_id)"
_MAX_LISTED = 500  # MariaDB turns an IN list of 1,000 values into a join.


class EnvelopeRow(NamedTuple):
    """The envelope, options and tenant of an event."""

    envelope: bytes
    options: bytes | None
    tenant_id: bytes


class ContentRow(NamedTuple):
    """The envelope and options of an event, with its position."""

    recipient_id: bytes
    sequence_number: int
    envelope: bytes
    options: bytes | None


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
    @property
    def has_task(self) -> bool: ...


class LockedEventRow(NamedTuple):
    """A locked event with the columns in `transitions.TRANSITION_COLUMNS`."""

    recipient_id: bytes
    sequence_number: int
    event_id: bytes
    project_id: bytes
    state: int
    rank: int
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
    has_task: bool


class SettleRow(NamedTuple):
    """An event with the columns that any settlement needs, and the database's time."""

    recipient_id: bytes
    sequence_number: int
    event_id: bytes
    project_id: bytes
    state: int
    rank: int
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
    has_task: bool
    options: bytes | None
    now: datetime


LockedEvent = LockedEventRow | SettleRow


class StoredEventRow(Protocol):
    """The columns that the inbox, scheduled and archived tables all have."""

    event_id: bytes
    recipient_id: bytes
    project_id: bytes
    state: int
    max_attempts: int
    available_at: datetime
    expires_at: datetime | None
    finished_at: datetime | None
    envelope: bytes
    payload: bytes | None


class ProjectEnvelopeRow(Protocol):
    """The envelope of an event, with its project."""

    event_id: bytes
    project_id: bytes
    envelope: bytes


def select_by_pk(*columns: Any) -> Select[Any]:
    """Select from `agent_inbox` by primary key: recipient id and sequence number."""
    return select(*columns).with_hint(agent_inbox, _BY_PK, "mysql")


def update_by_pk() -> Update:
    """Update `agent_inbox` by primary key: recipient id and sequence number."""
    return update(agent_inbox).with_hint(_BY_PK, dialect_name="mysql")


def select_by_event_id(*columns: Any) -> Select[Any]:
    """Select from `agent_inbox` by event id."""
    return select(*columns).with_hint(agent_inbox, _BY_EVENT_ID, "mysql")


def primary_key(row: EventPosition) -> dict[str, Any]:
    """Return a row's primary key as the parameters of `WHERE_PK`."""
    return {"recipient": row.recipient_id, "number": row.sequence_number}


def update_event(session: Session, row: indexes.IndexedEvent, columns: Mapping[str, Any]) -> None:
    """Update columns of a locked event, and its entries if `state` or `due_at` changes.

    `row` must have the event's current values.
    """
    session.connection().execute(_UPDATE, {**primary_key(row), **columns})
    state, due_at = columns.get("state", row.state), columns.get("due_at", row.due_at)
    if (state, due_at) != (row.state, row.due_at):
        indexes.move_entries(session, [row], state, due_at)


def load_envelope(session: Session, row: EventPosition) -> EnvelopeRow:
    """Load an event's envelope, options and tenant id."""
    (content,) = _CONTENT.rows(session, primary_key(row))
    return content


def lock_contents(session: Session, rows: Sequence[EventPosition]) -> list[ContentRow]:
    """Lock and return the envelope and options of locked events, in the same order."""
    numbers: dict[bytes, list[int]] = defaultdict(list)
    for row in rows:
        numbers[row.recipient_id].append(row.sequence_number)
    chunks = [
        {"recipient": recipient_id, "numbers": listed[start : start + _MAX_LISTED]}
        for recipient_id, listed in numbers.items()
        for start in range(0, len(listed), _MAX_LISTED)
    ]
    found = {
        (content.recipient_id, content.sequence_number): content
        for contents in _LOCK_CONTENTS.rows_for_each(session, chunks)
        for content in contents
    }
    return [found[row.recipient_id, row.sequence_number] for row in rows]


def join_content(query: Select[Any]) -> Select[Any]:
    """Join each row of `agent_inbox` that a query finds with its row of `event_content`."""
    # An outer join makes the database start from the events.
    return query.with_hint(event_content, _BY_PK, "mysql").outerjoin_from(
        agent_inbox, event_content, indexes.is_event_of(event_content)
    )


_LOCK_CONTENTS = CompiledStatement(
    select(*(event_content.c[name] for name in ContentRow._fields))
    .with_hint(event_content, _BY_PK, "mysql")
    .where(
        event_content.c.recipient_id == bindparam("recipient"),
        event_content.c.sequence_number.in_(bindparam("numbers", expanding=True)),
    )
    .with_for_update(),
    ContentRow,
)
WHERE_PK = (
    agent_inbox.c.recipient_id == bindparam("recipient"),
    agent_inbox.c.sequence_number == bindparam("number"),
)
_UPDATE = update_by_pk().where(*WHERE_PK)
_CONTENT = CompiledStatement(
    select(event_content.c.envelope, event_content.c.options, inbox.c.tenant_id)
    .join(inbox, inbox.c.recipient_id == event_content.c.recipient_id)
    .where(
        event_content.c.recipient_id == bindparam("recipient"),
        event_content.c.sequence_number == bindparam("number"),
    ),
    EnvelopeRow,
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


def find_event(session: Session, event_id: bytes, *, without: tuple[str, ...] = ()) -> LocatedEvent:
    """Find an event in any table, or raise NotFound. The caller checks tenant and project.

    `without` names large columns that the caller does not need. Every loop should pass it.
    """
    connection = session.connection()
    for table, query in _lookups(without):
        row = connection.execute(query, {"event": event_id}).first()
        if row is not None:
            return _to_located_event(table, row, getattr(row, "sequence_number", None))
    raise NotFound


@cache
def _lookups(without: tuple[str, ...]) -> list[tuple[str, Select[Any]]]:
    queries = (
        ("agent_inbox", _LIVE),
        ("scheduled_event", _SCHEDULED),
        ("archived_event", _ARCHIVED),
        ("agent_inbox", _LIVE),  # It may have become due between the first two lookups.
    )
    return [(table, without_columns(query, without)) for table, query in queries]


def find_tenant_event(
    session: Session, tenant_id: bytes, event_id: bytes | None, *, without: tuple[str, ...] = ()
) -> LocatedEvent:
    """Find one of a tenant's events. Raises NotFound if it is unknown or another tenant's."""
    if event_id is None:
        raise NotFound
    event = find_event(session, event_id, without=without)
    owner = session.connection().execute(_OWNER, {"recipient": event.recipient_id})
    if owner.scalar() != tenant_id:
        raise NotFound
    return event


def iter_envelopes(session: Session, event_ids: Sequence[bytes]) -> Iterator[ProjectEnvelopeRow]:
    """Yield a row with `event_id`, `project_id` and `envelope` for each of these events that exists."""
    for query in _ENVELOPES:
        yield from session.connection().execute(
            query.where(query.selected_columns.event_id.in_(event_ids))
        )


def _to_located_event(table: str, row: StoredEventRow, sequence_number: int | None) -> LocatedEvent:
    return LocatedEvent(
        row.event_id,
        row.recipient_id,
        row.project_id,
        sequence_number,
        State(row.state),
        table,
        row,
    )
