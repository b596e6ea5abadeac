"""Rows of events that are locked or changed: found by the key that names them, and by no other.

Left to choose, the servers sometimes take another index that begins with the recipient, when an
inbox is small or its statistics are old. They then lock all its rows on the way, and wait for those
that somebody else holds.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any, NamedTuple, Protocol

from sqlalchemy import Select, Update, bindparam, select, update
from sqlalchemy.orm import Session

from restante.storage.statement import Statement
from restante.storage.tables.events import agent_inbox, event_content
from restante.storage.tables.inboxes import inbox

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
