"""Build the statements that address the rows of events.

Statements that lock or update events force the index of the key that they search by. If an inbox is
small or its statistics are old, the optimiser may otherwise pick another index that starts with the
recipient. It would then lock all rows of the inbox and wait for other transactions.
"""

from __future__ import annotations

from dataclasses import fields
from typing import Any, Protocol

from sqlalchemy import (
    Column,
    ColumnElement,
    SQLColumnExpression,
    Table,
    bindparam,
    insert,
    literal,
    null,
    or_,
    select,
    update,
)
from sqlalchemy.orm import Session

from restante.inbox.events import indexes
from restante.lifecycle import FAILED_CLAIM_ENDS, ClaimEnd, EventRow, State
from restante.models.inbox import (
    ArchivedEvent,
    EventContent,
    EventCorrelation,
    InboxEvent,
)
from restante.models.types import AnySelect

INBOX_TABLES = (InboxEvent.__table__, EventContent.__table__)
"""The tables that hold an event while it is in an inbox."""

_BY_PK = "FORCE INDEX (PRIMARY)"
_BY_EVENT_ID = "FORCE INDEX (uq_restante_agent_inbox_event_id)"
_ATTRIBUTE_NAMES = {column.name: name for name, column in InboxEvent.__mapper__.c.items()}


class EventPosition(Protocol):
    """Any row that has the primary key of an event in an inbox."""

    @property
    def recipient_id(self) -> bytes: ...
    @property
    def sequence_number(self) -> int: ...


def columns_of(
    row_type: type[EventRow], *tables: Table, **others: SQLColumnExpression[Any]
) -> list[SQLColumnExpression[Any]]:
    """Return one column for each field of a row type, by its name.

    Args:
        row_type: `EventRow` or a subclass.
        tables: The tables that the statement selects from. The first with a name gives the column.
        others: The expressions for fields that are no columns, or that replace a column.

    Raises:
        KeyError: A field has neither a column nor an expression.
    """
    columns = {_get_field_name(c): c for table in reversed(tables) for c in table.c} | others
    return [columns[field.name].label(field.name) for field in fields(row_type)]


def missing_columns(*tables: Table) -> dict[str, SQLColumnExpression[Any]]:
    """Return NULL, 0 or false for each column that an event has only in other tables than these."""
    return {
        _get_field_name(column): null() if column.nullable else literal(0, column.type)
        for other in (ArchivedEvent.__table__, *INBOX_TABLES)
        for column in other.c
        if not any(column.name in table.c for table in tables)
    }


def _get_field_name(column: Column[Any]) -> str:
    """Return the name that a column has in row types, which follow the model's attributes."""
    return _ATTRIBUTE_NAMES.get(column.name, column.name)


def select_by_pk(*columns: Any) -> AnySelect:
    """Select from `agent_inbox` by primary key: recipient id and sequence number."""
    return select(*columns).with_hint(InboxEvent, _BY_PK, "mysql")


def select_by_event_id(*columns: Any) -> AnySelect:
    """Select from `agent_inbox` by event id."""
    return select(*columns).with_hint(InboxEvent, _BY_EVENT_ID, "mysql")


def primary_key(row: EventPosition) -> tuple[bytes, int]:
    """Return an event's primary key, which is the same in both `INBOX_TABLES`."""
    return row.recipient_id, row.sequence_number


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
PRIMARY_KEY = (InboxEvent.recipient_id, InboxEvent.sequence_number)
AWAITS_ANSWER = (InboxEvent.state == State.DELAYED.value) & (
    InboxEvent.claim_ended_by == ClaimEnd.ASKED.value
)
"""`lifecycle.awaits_answer` as SQL."""
HAS_FAILED = (InboxEvent.attempts > 0) & or_(
    *(InboxEvent.claim_ended_by == end.value for end in FAILED_CLAIM_ENDS)
)
"""`lifecycle.has_failed` as SQL. A pending event that meets it is waiting for a retry."""


def replace_envelope(session: Session, event: EventPosition, envelope: bytes) -> None:
    """Store a new envelope for a locked event in an inbox."""
    statement = update(EventContent).where(
        EventContent.recipient_id == event.recipient_id,
        EventContent.sequence_number == event.sequence_number,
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
