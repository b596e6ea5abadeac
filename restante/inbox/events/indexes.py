"""Keep the queue, lease and timer tables in step with the event rows.

The three tables do the work of secondary indexes on `agent_inbox`, but hold only the events that
need an entry (docs/explanation/decisions.md#index-events-in-narrow-tables). An event's entries
follow from its row alone:

| state                | entries                                              |
|----------------------|------------------------------------------------------|
| claimed              | `lease_entry`                                        |
| completed            | none                                                 |
| all other states     | `queue_entry`, and `timer_entry` if `due_at` is set  |

The exception is a completed event that is still the head of its key (see `ordering`). It has a
`timer_entry` at `AT_ONCE`.

Code that inserts or deletes an event, or changes its `state` or `due_at`, must call this module in
the same transaction, while it holds the lock of the event's row. The events of one call may belong
to different inboxes. All writes are deferred, so they add no round trip.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from datetime import datetime
from typing import Any, Protocol

from sqlalchemy import ColumnElement, FromClause, Select, UnaryExpression, custom_op, select
from sqlalchemy.orm import QueryableAttribute, Session

from restante.lifecycle import State
from restante.models.accounts import Project
from restante.models.inbox import Inbox, InboxEvent, LeaseEntry, QueueEntry, TimerEntry
from restante.models.types import AnySelect
from restante.storage.statements import BulkDelete, BulkInsert

_CLAIMED = State.CLAIMED.value
_WITHOUT_QUEUE_ENTRY = frozenset({State.CLAIMED, State.COMPLETED})

AT_ONCE = datetime(2000, 1, 1)
"""The time of a completed head's timer. It stays due even if the database's clock steps back."""

SCHEDULED_INDEX_HINT = "FORCE INDEX (ix_restante_scheduled_event_recipient_id_due_at_event_id)"
"""The index hint for counting the scheduled events of an inbox."""


class IndexedEvent(Protocol):
    """Any row with the columns from which an event's entries follow."""

    @property
    def recipient_id(self) -> bytes: ...
    @property
    def sequence_number(self) -> int: ...
    @property
    def project_id(self) -> bytes: ...
    @property
    def rank(self) -> int: ...
    @property
    def state(self) -> int: ...
    @property
    def due_at(self) -> datetime | None: ...


Placement = tuple[IndexedEvent, int, datetime | None]
"""An event, with the `state` and `due_at` that its row has after a change."""


def add_entries(session: Session, events: Iterable[IndexedEvent]) -> None:
    """Add the entries of new events."""
    _insert_entries(session, [(event, event.state, event.due_at) for event in events])


def add_key_timers(session: Session, heads: Iterable[IndexedEvent]) -> None:
    """Add the timers of completed events that are still the heads of their keys."""
    _insert_entries(session, [(head, State.COMPLETED, AT_ONCE) for head in heads])


def delete_entries(session: Session, events: Iterable[IndexedEvent]) -> None:
    """Delete the entries of events. Pass the values that their rows had before the change."""
    current = [(event, event.state, event.due_at) for event in events]
    _DELETE_QUEUED.defer(session, _queue_keys(current))
    _DELETE_TIMERS.defer(session, _timer_keys(current))
    _DELETE_LEASES.defer(
        session,
        [(e.recipient_id, at, e.sequence_number) for e, state, at in current if state == _CLAIMED],
    )


def move_entries(session: Session, moves: Collection[Placement]) -> None:
    """Replace the entries of events whose `state` or `due_at` changes."""
    delete_entries(session, [event for event, _, _ in moves])
    _insert_entries(session, moves)


def _insert_entries(session: Session, events: Collection[Placement]) -> None:
    _INSERT_QUEUED.defer(session, _queue_keys(events))
    _INSERT_TIMERS.defer(session, _timer_keys(events))
    _INSERT_LEASES.defer(
        session,
        [
            (event.recipient_id, due_at, event.sequence_number, event.project_id, event.rank)
            for event, state, due_at in events
            if state == _CLAIMED
        ],
    )


def is_event_of(entries: FromClause) -> ColumnElement[bool]:
    """Build the condition that joins `agent_inbox` to a table of entries."""
    return (InboxEvent.recipient_id == entries.c.recipient_id) & (
        InboxEvent.sequence_number == entries.c.sequence_number
    )


def select_events(entries: FromClause, *columns: Any) -> AnySelect:
    """Select from a table of entries, joined with the row of each entry's event.

    The hints make the database start from the entries. It would otherwise sometimes scan the
    inbox's whole history.
    """
    return (
        select(*columns)
        .prefix_with("STRAIGHT_JOIN", dialect="mysql")
        .with_hint(InboxEvent, "FORCE INDEX (PRIMARY)", "mysql")
        .join_from(entries, InboxEvent, is_event_of(entries))
    )


def without_index(column: QueryableAttribute[bytes]) -> ColumnElement[bytes]:
    """Keep SQLite from using a condition on this column to search an index. MySQL ignores this.

    SQLite has no statistics here and assumes ten rows per inbox. So it would rather read a whole
    inbox than look up a long list of event ids. The unary plus is its documented remedy.
    """
    return UnaryExpression(column.expression, operator=custom_op("+"), type_=column.type)


def select_in_states(*states: State) -> Select[int]:
    """Select the sequence numbers of the queue entries in these states, joined with their `inbox`.

    The join goes through the tenant's projects, so that the first three columns of the queue's key
    match by equality. SQLite must read the projects first.
    """
    return (
        select(QueueEntry.sequence_number)
        .with_hint(QueueEntry, "FORCE INDEX (PRIMARY)", "mysql")
        .select_from(Inbox)
        .join(Project, Project.tenant_id == Inbox.tenant_id)
        .join(
            QueueEntry,
            (QueueEntry.recipient_id == Inbox.recipient_id)
            & (QueueEntry.project_id == without_index(Project.project_id))
            & QueueEntry.state.in_([state.value for state in states]),
        )
    )


def _queue_keys(events: Iterable[Placement]) -> list[tuple[Any, ...]]:
    return [
        (event.recipient_id, event.project_id, state, event.rank, event.sequence_number)
        for event, state, _ in events
        if state not in _WITHOUT_QUEUE_ENTRY
    ]


def _timer_keys(events: Iterable[Placement]) -> list[tuple[Any, ...]]:
    return [
        (event.recipient_id, due_at, event.sequence_number)
        for event, state, due_at in events
        if due_at is not None and state != _CLAIMED
    ]


_INSERT_QUEUED = BulkInsert(QueueEntry, *QueueEntry.__table__.c.keys())
_INSERT_LEASES = BulkInsert(LeaseEntry, *LeaseEntry.__table__.c.keys())
_INSERT_TIMERS = BulkInsert(TimerEntry, *TimerEntry.__table__.c.keys())
_DELETE_QUEUED = BulkDelete(QueueEntry)
_DELETE_LEASES = BulkDelete(LeaseEntry)
_DELETE_TIMERS = BulkDelete(TimerEntry)
