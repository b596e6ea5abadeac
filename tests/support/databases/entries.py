"""Derive the queue, lease and timer entries from the event rows, without the product's code."""

from __future__ import annotations

from typing import Any

from sqlalchemy import Connection, Select, Table, insert, select

from restante.inbox.events.indexes import AT_ONCE
from restante.lifecycle import State
from restante.models.inbox import InboxEvent, LeaseEntry, OrderingKey, QueueEntry, TimerEntry

_STATE = InboxEvent.state
_HAS_ENTRY: dict[Table, Any] = {
    QueueEntry.__table__: _STATE.not_in([State.CLAIMED.value, State.COMPLETED.value]),
    LeaseEntry.__table__: State.CLAIMED.value == _STATE,
    TimerEntry.__table__: InboxEvent.due_at.is_not(None) & (State.CLAIMED.value != _STATE),
}
_COMPLETED_HEADS = select(InboxEvent.recipient_id, InboxEvent.sequence_number).where(
    InboxEvent.recipient_id == OrderingKey.recipient_id,
    InboxEvent.sequence_number == OrderingKey.head_sequence,
    InboxEvent.state == State.COMPLETED.value,
)


def find_wrong_entries(connection: Connection) -> list[str]:
    """Describe each entry that is missing or has no matching event. No writer may be running."""
    wrong = []
    for table in _HAS_ENTRY:
        expected: set[Any] = set(connection.execute(_select_expected(table)))
        if table is TimerEntry.__table__:
            expected |= {(id_, AT_ONCE, n) for id_, n in connection.execute(_COMPLETED_HEADS)}
        stored = set(connection.execute(select(table)))
        wrong += [f"{table.name} lacks {row}." for row in expected - stored]
        wrong += [f"{table.name} has the stray row {row}." for row in stored - expected]
    return wrong


def insert_missing_entries(connection: Connection, *conditions: Any) -> None:
    """Add the entries of the events that match `conditions` and were inserted with plain SQL."""
    for table in _HAS_ENTRY:
        missing = _select_expected(table).where(*conditions)
        connection.execute(insert(table).from_select(table.c.keys(), missing).prefix_with("IGNORE"))


def _select_expected(table: Table) -> Select[Any]:
    return select(*(InboxEvent.__table__.c[column.name] for column in table.c)).where(
        _HAS_ENTRY[table]
    )
