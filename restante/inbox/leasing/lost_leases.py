"""Keep an event that kills its consumer from taking other events into quarantine.

A crash costs every event that the consumer holds an attempt, and does not show which one caused it.
So a consumer never holds two events that have lost a lease, if either is on its last attempt. An
event that is held back stays claimable, and any other consumer may take it.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from sqlalchemy import case, func, select
from sqlalchemy.orm import Session

from restante.inbox.events import indexes
from restante.inbox.events.rows import IS_LISTED, select_by_pk
from restante.inbox.leasing.claim_order import Peek, build_peek
from restante.inbox.leasing.live_claims import claimed_by
from restante.lifecycle import MAX_FAILED_ATTEMPTS, EventRow
from restante.models.inbox import InboxEvent, LeaseEntry, LeaseLapse


@dataclass(frozen=True, slots=True)
class Selection:
    """The events that a consumer may take.

    Attributes:
        passing: Set if an event was held back. It finds the events that the consumer may still take.
    """

    events: list[EventRow]
    passing: Peek | None = None


def select_compatible(
    session: Session,
    queue: Sequence[EventRow],
    limit: int,
    *,
    consumer: str,
    taken: Sequence[EventRow],
) -> Selection:
    """Return the first events that a consumer may hold together. New events cost no statement.

    Args:
        session: The open transaction.
        queue: Claimable events of one inbox, in the order in which the consumer wants them.
        limit: The maximum number of events.
        consumer: The consumer's name. All claims without a name count as one consumer.
        taken: The events that it has got in this transaction, whose leases are not written yet.
    """
    lost = list_lost(session, [*taken, *queue])
    if lost.isdisjoint(queue):
        return Selection(list(queue[:limit]))
    attempts_left = _load_attempts_left(session, queue[0].recipient_id, consumer)
    attempts_left |= {_count_attempts_left(row) for row in taken if row in lost}
    events: list[EventRow] = []
    passing = None
    for row in queue:
        if len(events) == limit:
            break
        if row not in lost:
            events.append(row)
        elif 0 in attempts_left:
            passing = _PEEK_NOT_LOST
        elif attempts_left and _count_attempts_left(row) == 0:
            passing = _PEEK_NOT_LOST_OR_NOT_LAST
        else:
            events.append(row)
            attempts_left.add(_count_attempts_left(row))
    return Selection(events, passing)


def list_lost(session: Session, pending: Sequence[EventRow]) -> set[EventRow]:
    """Return those of an inbox's pending events that have lost a lease."""
    retries = {row.sequence_number: row for row in pending if row.attempts}
    if not retries:
        return set()
    values = {"recipient": pending[0].recipient_id, "numbers": sorted(retries)}
    return {retries[number] for number in session.scalars(_LIST_LOST, values)}


def _count_attempts_left(pending: EventRow) -> int:
    """Return how many attempts an event has after its next one."""
    return max(pending.attempt_limit - pending.attempts - 1, 0)


def _load_attempts_left(session: Session, recipient_id: bytes, consumer: str) -> set[int]:
    """Return the attempts left for the events that a consumer holds, and that have lost a lease."""
    query = indexes.select_events(LeaseEntry.__table__, _ATTEMPTS_LEFT).where(
        LeaseEntry.recipient_id == recipient_id,
        claimed_by(consumer),
        InboxEvent.attempts > 1,
        _HAS_LOST_LEASE,
    )
    return {max(count, 0) for count in session.scalars(query)}


# MariaDB can turn EXISTS into a subquery that it runs once, over the whole table.
_HAS_LOST_LEASE = (
    select(func.count())
    .where(LeaseLapse.event_id == InboxEvent.event_id, ~LeaseLapse.returned)
    .correlate(InboxEvent)
    .scalar_subquery()
    > 0
)
_UNFORGIVEN = MAX_FAILED_ATTEMPTS - InboxEvent.forgiven_attempts
_ATTEMPT_LIMIT = case(
    (InboxEvent.max_attempts < _UNFORGIVEN, InboxEvent.max_attempts), else_=_UNFORGIVEN
)
_ATTEMPTS_LEFT = _ATTEMPT_LIMIT - InboxEvent.attempts
_LIST_LOST = select_by_pk(InboxEvent.sequence_number).where(*IS_LISTED, _HAS_LOST_LEASE)
_IS_NOT_LOST = (InboxEvent.attempts == 0) | ~_HAS_LOST_LEASE
_PEEK_NOT_LOST = build_peek(_IS_NOT_LOST)
_PEEK_NOT_LOST_OR_NOT_LAST = build_peek((_ATTEMPTS_LEFT > 1) | _IS_NOT_LOST)
