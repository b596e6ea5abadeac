"""Lock events in order to change their state: first their ordering keys, then their rows.

An event's row of `event_content` is locked with it, because a waiting request changes the event's
options (see `waiting`). Claims and settlements have faster statements of their own, in
`leasing.claim_order` and `leasing.fence`.
"""

from __future__ import annotations

from collections import namedtuple
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any, NamedTuple, cast

from sqlalchemy import SQLColumnExpression, bindparam, literal, null, select
from sqlalchemy.orm import Session

from restante.inbox.events import rows
from restante.inbox.state import ordering
from restante.lifecycle import LockedEvent, State
from restante.models.inbox import EventContent, InboxEvent, ScheduledEvent
from restante.storage.application import JoinedTransaction
from restante.storage.clock import database_now, utc_now
from restante.storage.statements import CompiledStatement

_MAX_LISTED = 500  # MariaDB turns an IN list of 1,000 values into a join.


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


def locate_events(session: Session, event_ids: Collection[bytes]) -> Sequence[Any]:
    """Return the `LOCATION_COLUMNS` of those events that are in an inbox."""
    if not event_ids:
        return []
    return session.execute(_LOCATE, {"events": list(event_ids)}).all()


def lock_events(
    session: Session, events: Sequence[Any], *, skip_locked: bool = False
) -> LockedEvents:
    """Lock the ordering keys of events, then the events as `lock_rows` does, and read the clock."""
    keys = ordering.lock_keys(session, ordering.key_ids(events))
    locked = lock_rows(session, events, skip_locked=skip_locked)
    return LockedEvents(locked, keys, database_now(session))


def lock_rows(
    session: Session, events: Sequence[Any], *, skip_locked: bool = False
) -> dict[bytes, LockedEvent]:
    """Lock events in ascending order, and return those that have not been archived meanwhile.

    Args:
        session: The open transaction.
        events: Rows with the `LOCATION_COLUMNS`.
        skip_locked: Leave out the events that another transaction has locked.
    """
    if skip_locked:
        events = lock_without_waiting(session, events)
    locked = _LOCK_ROWS.rows_for_each(session, _split_by_inbox(events))
    return {row.event_id: row for result in locked for row in result}


def lock_head(session: Session, key: ordering.LockedKey) -> LockedEvent | None:
    """Lock and return the head event of a locked ordering key, if it has one."""
    if key.head_sequence is None:
        return None
    return _LOCK_ROWS.first(
        session, {"recipient": key.recipient_id, "numbers": [key.head_sequence]}
    )


def lock_without_waiting(session: Session, events: Sequence[Any]) -> list[Any]:
    """Lock and return those events that no other transaction has locked, without reading them.

    Their content is not locked, so a waiting request does not make this skip an event.
    """
    results = _LOCK_OR_SKIP.rows_for_each(session, _split_by_inbox(events))
    free = {event_id for result in results for (event_id,) in result}
    return [event for event in events if event.event_id in free]


def lock_rows_by_id(session: Session, event_ids: Collection[bytes]) -> dict[bytes, LockedEvent]:
    """Lock events in inboxes. This also finds events that are newer than the session's snapshot."""
    return {row.event_id: row for row in _LOCK_BY_ID.rows(session, {"events": sorted(event_ids)})}


def lock_scheduled(session: Session, event_ids: Collection[bytes]) -> dict[bytes, LockedEvent]:
    """Lock those of the events that are still scheduled."""
    locked = _LOCK_SCHEDULED.rows(session, {"events": sorted(event_ids)})
    return {row.event_id: row for row in locked}


def narrow_row(*fields: str, **known: Any) -> type[LockedEvent]:
    """Return a row type with the fields of `LockedEvent` up to `read_at`, and the given ones.

    Claims and acks use such rows, because each column costs 5 µs per statement and 1 µs per row.
    The `known` fields have that value in every row, and are not selected. Reading a field that was
    left out raises AttributeError.
    """
    always = LockedEvent._fields[: LockedEvent._fields.index("read_at") + 1]
    names = [name for name in dict.fromkeys((*always, *fields)) if name not in known]
    selected = cast("type", namedtuple("Selected", names))  # noqa: PYI024
    return type("NarrowRow", (selected,), {"__slots__": (), **known})


def columns_of(row_type: type[LockedEvent], **replaced: Any) -> list[SQLColumnExpression[Any]]:
    """Return the columns to select for a row type. `replaced` gives other expressions for some."""
    columns = {
        **EventContent.__table__.c,
        **InboxEvent.__table__.c,
        "read_at": utc_now(),
        **replaced,
    }
    return [columns[name].label(name) for name in row_type._fields]


def _split_by_inbox(events: Iterable[Any]) -> list[dict[str, Any]]:
    """Return the parameters of `rows.IS_LISTED` that cover these events, in ascending order."""
    numbers: dict[bytes, list[int]] = {}
    for recipient_id, number in sorted((e.recipient_id, e.sequence_number) for e in events):
        numbers.setdefault(recipient_id, []).append(number)
    return [
        {"recipient": recipient_id, "numbers": listed[start : start + _MAX_LISTED]}
        for recipient_id, listed in numbers.items()
        for start in range(0, len(listed), _MAX_LISTED)
    ]


_HAS_ID = InboxEvent.event_id.in_(bindparam("events", expanding=True))
_LOCATE = rows.select_by_event_id(*LOCATION_COLUMNS).where(_HAS_ID)
_LOCK_OR_SKIP = CompiledStatement(
    rows.select_by_pk(InboxEvent.event_id).where(*rows.IS_LISTED).with_for_update(skip_locked=True)
)
_LOCK_ROWS = CompiledStatement(
    rows.join_content(rows.select_by_pk(*columns_of(LockedEvent)))
    .where(*rows.IS_LISTED)
    .order_by(InboxEvent.sequence_number)
    .with_for_update(),
    LockedEvent,
)
_LOCK_BY_ID = CompiledStatement(
    rows.join_content(rows.select_by_event_id(*columns_of(LockedEvent)))
    .where(_HAS_ID)
    .order_by(InboxEvent.event_id)
    .with_for_update(),
    LockedEvent,
)
_SCHEDULED_COLUMNS = {
    **{column.name: null() if column.nullable else literal(0) for column in InboxEvent.__table__.c},
    **ScheduledEvent.__table__.c,
    "key_hash": null(),
}
_LOCK_SCHEDULED = CompiledStatement(
    select(*columns_of(LockedEvent, **_SCHEDULED_COLUMNS))
    .with_hint(ScheduledEvent, "FORCE INDEX (PRIMARY)", "mysql")
    .where(
        ScheduledEvent.event_id.in_(bindparam("events", expanding=True)),
        ScheduledEvent.state == State.SCHEDULED.value,
    )
    .order_by(ScheduledEvent.event_id)
    .with_for_update(),
    LockedEvent,
)
