"""Keep the queue, lease and timer tables in step with the event rows.

The three tables do the work of secondary indexes on `agent_inbox`, but hold only the events that
need an entry (decision record 0017). An event's entries follow from its row alone:

| state                | entries                                              |
|----------------------|------------------------------------------------------|
| claimed              | `lease_entry`                                        |
| completed            | none                                                 |
| all other states     | `queue_entry`, and `timer_entry` if `due_at` is set  |

Code that inserts or deletes an event, or changes its `state` or `due_at`, must call this module in
the same transaction, while it holds the lock of the event's row. The events of one call may belong
to different inboxes. All writes are deferred, so they add no round trip.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from datetime import datetime
from typing import Any, NamedTuple, Protocol

from sqlalchemy import ColumnElement, FromClause, Select, select
from sqlalchemy.orm import Session

from restante.lifecycle import State
from restante.storage.mysql.statements import BulkDelete, BulkInsert
from restante.storage.tables.accounts import project
from restante.storage.tables.inbox import agent_inbox, inbox, lease_entry, queue_entry, timer_entry

_CLAIMED = State.CLAIMED.value
_WITHOUT_QUEUE_ENTRY = frozenset({State.CLAIMED, State.COMPLETED})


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


class IndexedValues(NamedTuple):
    """An `IndexedEvent` for callers that have no such row."""

    recipient_id: bytes
    sequence_number: int
    project_id: bytes
    rank: int
    state: int
    due_at: datetime | None


class LeasedEvent(Protocol):
    """Any row with the columns that identify the lease of a claimed event."""

    @property
    def recipient_id(self) -> bytes: ...
    @property
    def sequence_number(self) -> int: ...
    @property
    def claim_expires_at(self) -> datetime | None: ...


class ClaimableEvent(Protocol):
    """Any row with the columns from which the entries of a claimable event follow."""

    @property
    def sequence_number(self) -> int: ...
    @property
    def project_id(self) -> bytes: ...
    @property
    def rank(self) -> int: ...
    @property
    def due_at(self) -> datetime | None: ...


def add_entries(session: Session, events: Collection[IndexedEvent]) -> None:
    """Add the entries of events. Pass the values that their rows have after the change."""
    _INSERT_QUEUED.defer(session, _queue_keys(events))
    _INSERT_TIMERS.defer(session, _timer_keys(events))
    _INSERT_LEASES.defer(
        session,
        [
            (e.recipient_id, e.due_at, e.sequence_number, e.project_id, e.rank)
            for e in events
            if e.state == _CLAIMED
        ],
    )


def delete_entries(session: Session, events: Collection[IndexedEvent]) -> None:
    """Delete the entries of events. Pass the values that their rows had before the change."""
    _DELETE_QUEUED.defer(session, _queue_keys(events))
    _DELETE_TIMERS.defer(session, _timer_keys(events))
    _DELETE_LEASES.defer(
        session,
        [(e.recipient_id, e.due_at, e.sequence_number) for e in events if e.state == _CLAIMED],
    )


def move_to_leases(
    session: Session, claims: Iterable[tuple[bytes, Iterable[ClaimableEvent], datetime]]
) -> None:
    """Do the same as `move_entries` for claims: a recipient id, its events and the lease's end."""
    events = [(r, event, lease_end) for r, claimed, lease_end in claims for event in claimed]
    state = State.CLAIMABLE.value
    _DELETE_QUEUED.defer(
        session, [(r, e.project_id, state, e.rank, e.sequence_number) for r, e, _ in events]
    )
    _DELETE_TIMERS.defer(
        session, [(r, e.due_at, e.sequence_number) for r, e, _ in events if e.due_at is not None]
    )
    _INSERT_LEASES.defer(
        session, [(r, end, e.sequence_number, e.project_id, e.rank) for r, e, end in events]
    )


def delete_leases(session: Session, events: Iterable[LeasedEvent]) -> None:
    """Do the same as `delete_entries` for claimed events. It needs fewer columns, as acks do."""
    _DELETE_LEASES.defer(
        session, [(e.recipient_id, e.claim_expires_at, e.sequence_number) for e in events]
    )


def move_entries(
    session: Session, events: Collection[IndexedEvent], state: int, due_at: datetime | None
) -> None:
    """Replace the entries of events whose rows all change to this `state` and `due_at`."""
    delete_entries(session, events)
    add_entries(
        session,
        [
            IndexedValues(e.recipient_id, e.sequence_number, e.project_id, e.rank, state, due_at)
            for e in events
        ],
    )


def is_event_of(entries: FromClause) -> ColumnElement[bool]:
    """Build the condition that joins `agent_inbox` to a table of entries."""
    return (agent_inbox.c.recipient_id == entries.c.recipient_id) & (
        agent_inbox.c.sequence_number == entries.c.sequence_number
    )


def select_events(entries: FromClause, *columns: Any) -> Select[Any]:
    """Select from a table of entries, joined with the row of each entry's event.

    The hints make the database start from the entries. It would otherwise sometimes scan the
    inbox's whole history.
    """
    return (
        select(*columns)
        .prefix_with("STRAIGHT_JOIN", dialect="mysql")
        .with_hint(agent_inbox, "FORCE INDEX (PRIMARY)", "mysql")
        .join_from(entries, agent_inbox, is_event_of(entries))
    )


def select_in_states(*states: State) -> Select[int]:
    """Select the sequence numbers of the queue entries in these states, joined with their `inbox`.

    The join goes through the tenant's projects, so that the first three columns of the queue's key
    match by equality.
    """
    return (
        select(queue_entry.c.sequence_number)
        .with_hint(queue_entry, "FORCE INDEX (PRIMARY)", "mysql")
        .select_from(inbox)
        .join(project, project.c.tenant_id == inbox.c.tenant_id)
        .join(
            queue_entry,
            (queue_entry.c.recipient_id == inbox.c.recipient_id)
            & (queue_entry.c.project_id == project.c.project_id)
            & queue_entry.c.state.in_([state.value for state in states]),
        )
    )


def _queue_keys(events: Iterable[IndexedEvent]) -> list[tuple[Any, ...]]:
    return [
        (e.recipient_id, e.project_id, e.state, e.rank, e.sequence_number)
        for e in events
        if e.state not in _WITHOUT_QUEUE_ENTRY
    ]


def _timer_keys(events: Iterable[IndexedEvent]) -> list[tuple[Any, ...]]:
    return [
        (e.recipient_id, e.due_at, e.sequence_number)
        for e in events
        if e.due_at is not None and e.state != _CLAIMED
    ]


_INSERT_QUEUED = BulkInsert(queue_entry, *queue_entry.c.keys())
_INSERT_LEASES = BulkInsert(lease_entry, *lease_entry.c.keys())
_INSERT_TIMERS = BulkInsert(timer_entry, *timer_entry.c.keys())
_DELETE_QUEUED = BulkDelete(queue_entry)
_DELETE_LEASES = BulkDelete(lease_entry)
_DELETE_TIMERS = BulkDelete(timer_entry)
