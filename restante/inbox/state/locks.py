"""Lock events in order to change their state: first their ordering keys, then their rows.

An event's row of `event_content` is locked with it, because a waiting request changes the event's
options (see `awaited_events`). Claims and settlements have statements that do not wait, in
`leasing.claim_order` and `leasing.fence`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from datetime import datetime
from typing import NamedTuple, Protocol, TypeVar

from sqlalchemy import bindparam, null, select
from sqlalchemy.orm import Session

from restante.inbox.events import rows
from restante.inbox.state import ordering
from restante.lifecycle import LockedEvent, State
from restante.models.inbox import InboxEvent, ScheduledEvent
from restante.storage.application import JoinedTransaction
from restante.storage.clock import database_now
from restante.storage.key_list import select_by_keys
from restante.storage.statements import CompiledStatement


class LockedEvents(NamedTuple):
    """Locked events by id, their locked ordering keys, and the database's time after any wait.

    `may_have_outage` is False if none of the events' inboxes has a recorded outage.
    """

    rows: Mapping[bytes, LockedEvent]
    keys: ordering.LockedKeys
    now: datetime
    may_have_outage: bool = True

    def where(self, condition: Callable[[LockedEvent], bool]) -> LockedEvents:
        """Return only the events that meet a condition. The others stay locked."""
        return self._replace(rows={id_: row for id_, row in self.rows.items() if condition(row)})


class EventLocation(rows.EventPosition, ordering.KeyedRow, Protocol):
    """Any row that has the `LOCATION_COLUMNS`."""

    @property
    def event_id(self) -> bytes: ...


LocationT = TypeVar("LocationT", bound=EventLocation)

LOCATION_COLUMNS = (
    InboxEvent.recipient_id,
    InboxEvent.sequence_number,
    InboxEvent.event_id,
    InboxEvent.project_id,
    InboxEvent.key_hash,
)
"""The columns that are needed to lock an event. They can be read without a lock."""


def lock_by_id(session: Session, event_ids: Collection[bytes]) -> LockedEvents:
    """Lock events that are scheduled or in an inbox. Other ids are left out of the result."""
    # In this order, an event that becomes due meanwhile is found in its inbox.
    scheduled = lock_scheduled(session, event_ids)
    other_ids = set(event_ids) - scheduled.keys()
    found = locate_events(session, other_ids)
    if len(found) < len(other_ids) and isinstance(session, JoinedTransaction):
        found = list(lock_rows_by_id(session, other_ids).values())  # They are not in its snapshot.
    locked = lock_events(session, found)
    return locked._replace(rows={**scheduled, **locked.rows})


def locate_events(session: Session, event_ids: Collection[bytes]) -> Sequence[EventLocation]:
    """Return the `LOCATION_COLUMNS` of those events that are in an inbox."""
    if not event_ids:
        return []
    return session.execute(_LOCATE, {"events": list(event_ids)}).all()


def lock_events(
    session: Session, events: Sequence[EventLocation], *, skip_locked: bool = False
) -> LockedEvents:
    """Lock the ordering keys of events, then the events as `lock_rows` does, and read the clock."""
    keys = ordering.lock_keys(session, ordering.key_ids(events))
    locked = lock_rows(session, events, skip_locked=skip_locked)
    return LockedEvents(locked, keys, database_now(session))


def lock_rows(
    session: Session, events: Sequence[EventLocation], *, skip_locked: bool = False
) -> dict[bytes, LockedEvent]:
    """Lock events in ascending order, and return those that have not been archived meanwhile.

    Args:
        session: The open transaction.
        events: The events to lock.
        skip_locked: Leave out the events that another transaction has locked.
    """
    if skip_locked:
        events = lock_without_waiting(session, events)
    return {row.event_id: row for row in _LOCK_ROWS.rows_for_keys(session, _sort_keys(events))}


def lock_head(session: Session, key: ordering.LockedKey) -> LockedEvent | None:
    """Lock and return the head event of a locked ordering key, if it has one."""
    if key.head_sequence is None:
        return None
    found = _LOCK_ROWS.rows_for_keys(session, [(key.recipient_id, key.head_sequence)])
    return found[0] if found else None


def lock_without_waiting(session: Session, events: Sequence[LocationT]) -> list[LocationT]:
    """Lock and return those events that no other transaction has locked, without reading them.

    Their content is not locked, so a waiting request does not make this skip an event.
    """
    free = {event_id for (event_id,) in _LOCK_OR_SKIP.rows_for_keys(session, _sort_keys(events))}
    return [event for event in events if event.event_id in free]


def lock_in_held_inboxes(session: Session, event_ids: set[bytes]) -> dict[bytes, LockedEvent]:
    """Lock events, also scheduled ones, whose inboxes and ordering keys the caller has locked."""
    locked = {}
    if isinstance(session, JoinedTransaction):
        # Under REPEATABLE READ, a search by id also locks gaps into which other inboxes insert.
        locked = lock_rows(session, locate_events(session, event_ids))
    if other_ids := event_ids - locked.keys():
        locked |= lock_rows_by_id(session, other_ids) | lock_scheduled(session, other_ids)
    return locked


def lock_rows_by_id(session: Session, event_ids: Collection[bytes]) -> dict[bytes, LockedEvent]:
    """Lock events in inboxes. This also finds events that are newer than the session's snapshot."""
    return {row.event_id: row for row in _LOCK_BY_ID.rows(session, {"events": sorted(event_ids)})}


def lock_scheduled(session: Session, event_ids: Collection[bytes]) -> dict[bytes, LockedEvent]:
    """Lock those of the events that are still scheduled."""
    locked = _LOCK_SCHEDULED.rows(session, {"events": sorted(event_ids)})
    return {row.event_id: row for row in locked}


def _sort_keys(events: Iterable[rows.EventPosition]) -> list[tuple[bytes, int]]:
    return sorted(set(map(rows.primary_key, events)))


_COLUMNS = rows.columns_of(LockedEvent, *rows.INBOX_TABLES)
_HAS_ID = InboxEvent.event_id.in_(bindparam("events", expanding=True))
_LOCATE = rows.select_by_event_id(*LOCATION_COLUMNS).where(_HAS_ID)
_LOCK_OR_SKIP = CompiledStatement(
    select_by_keys(rows.PRIMARY_KEY, InboxEvent.event_id).with_for_update(skip_locked=True)
)
_LOCK_ROWS = CompiledStatement(
    rows.join_content(select_by_keys(rows.PRIMARY_KEY, *_COLUMNS)).with_for_update(),
    LockedEvent,
)
_LOCK_BY_ID = CompiledStatement(
    rows.join_content(rows.select_by_event_id(*_COLUMNS))
    .where(_HAS_ID)
    .order_by(InboxEvent.event_id)
    .with_for_update(),
    LockedEvent,
)
_SCHEDULED_COLUMNS = rows.columns_of(
    LockedEvent,
    ScheduledEvent.__table__,
    **rows.missing_columns(ScheduledEvent.__table__),
    key_hash=null(),
)
_LOCK_SCHEDULED = CompiledStatement(
    select(*_SCHEDULED_COLUMNS)
    .with_hint(ScheduledEvent, "FORCE INDEX (PRIMARY)", "mysql")
    .where(
        ScheduledEvent.event_id.in_(bindparam("events", expanding=True)),
        ScheduledEvent.state == State.SCHEDULED.value,
    )
    .order_by(ScheduledEvent.event_id)
    .with_for_update(),
    LockedEvent,
)
