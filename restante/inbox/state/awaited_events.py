"""Let a request wait until an event is completed, quarantined, cancelled or expired.

The request subscribes to the event's id and then marks the event as awaited, in its options. A
transaction that ends an event reads the options under a row lock, and writes a notification only if
the mark is set (see `reports`). That lock orders the two: either the transaction sees the mark, or
the request sees the outcome when it reads the event again after marking it.

The options are in `event_content`, which claims and timers do not lock when they choose events. A
waiting request therefore never makes them skip an event in an inbox.
See docs/explanation/decisions.md#mark-awaited-events.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime
from typing import NamedTuple

from sqlalchemy import bindparam, update
from sqlalchemy.orm import Session

from restante.inbox.events.envelope import EventOptions
from restante.inbox.events.lookup import LocatedEvent, StoredRow
from restante.inbox.state.timers import run_due
from restante.models.inbox import EventContent, ScheduledEvent

LOCKED_TIMER_SECONDS = 0.25
"""The pause before a due timer is tried again, if another transaction has locked its event."""


class NoOutcome(NamedTuple):
    """The result of a check that found no outcome.

    Attributes:
        recheck_seconds: When to check again if no notification has arrived by then, or None.
    """

    recheck_seconds: float | None


def run_timer_if_due(
    session: Session, event: LocatedEvent[StoredRow], now: datetime
) -> NoOutcome | None:
    """Run the inbox's timers if the event's own is due, so that a wait needs no maintenance.

    Returns:
        None if the timer is not due. Otherwise, when to check the event again. Do not mark the
        event in the same transaction, because that would break the lock order.
    """
    due_at = event.row.due_at
    if due_at is None or due_at > now:
        return None
    moved = run_due(session, event.recipient_id, nowait=True)
    return NoOutcome(0 if moved else LOCKED_TIMER_SECONDS)


def recheck_at_timer(event: LocatedEvent[StoredRow], now: datetime) -> NoOutcome:
    """Return the result that asks for another check when the event's next timer is due."""
    due_at = event.row.due_at
    return NoOutcome(None if due_at is None else max(0, (due_at - now).total_seconds()))


def is_awaited(event: LocatedEvent[StoredRow]) -> bool:
    """Return whether the end of an event that is not archived will send a notification."""
    return EventOptions.load(event.row.options).awaited


def mark_awaited(session: Session, event: LocatedEvent[StoredRow]) -> None:
    """Mark an event as awaited. Read it again afterwards, because it may have ended or moved."""
    options = replace(EventOptions.load(event.row.options), awaited=True).dump()
    if event.sequence_number is None:
        session.execute(_MARK_SCHEDULED, {"event": event.event_id, "new_options": options})
    else:
        key = {"recipient": event.recipient_id, "number": event.sequence_number}
        session.execute(_MARK, {**key, "new_options": options})


_MARK = (
    update(EventContent)
    .filter_by(recipient_id=bindparam("recipient"), sequence_number=bindparam("number"))
    .values(options=bindparam("new_options"))
)
_MARK_SCHEDULED = (
    update(ScheduledEvent)
    .filter_by(event_id=bindparam("event"))
    .values(options=bindparam("new_options"))
)
