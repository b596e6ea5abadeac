"""Find the pending events of inboxes that wait for a retry, have waited for long, or expire soon.

A depth already describes the first event of each queue. That is enough for most queues, and only the
others are read.
"""

from __future__ import annotations

from collections.abc import Collection
from datetime import datetime, timedelta
from typing import NamedTuple

from sqlalchemy import Integer, bindparam, case, func, select
from sqlalchemy.orm import Session

from restante.inbox.events.indexes import AT_ONCE, select_events
from restante.inbox.events.rows import AWAITS_ANSWER, HAS_FAILED
from restante.lifecycle import ClaimEnd, State, has_passed
from restante.models.inbox import EventFailure, InboxEvent, QueueEntry, TimerEntry
from restante.models.types import AnySelect, Id, Instant
from restante.reporting.inboxes.findings import InboxSet
from restante.reporting.stats.depths import PendingGroup
from restante.storage.repeated_select import RepeatedSelect, Values

LONG_WAIT = timedelta(hours=1)
"""Being offline or busy is normal. An event is overdue once it has waited this long."""
EXPIRY_WARNING = timedelta(hours=1)
SCAN_LIMIT = 1_000
"""The number of events that are read at the head of a queue."""
MAX_TIMERS = 100
_DELAYED = State.DELAYED.value


class Queue(NamedTuple):
    """The notable events among those of an inbox that have the same project and state.

    Attributes:
        retries: The events that wait for a retry after a failure, up to SCAN_LIMIT.
        retry_id: The newest of them.
        overdue_since: When the longest wait began, if that was at least LONG_WAIT ago.
        overdue_id: The oldest of the overdue events.
        lapses: Those of the retries whose lease expired, if the queue was read.
    """

    agent_id: bytes
    project_id: bytes
    state: int
    retries: int
    retry_id: bytes | None
    overdue_since: datetime | None
    overdue_id: bytes | None
    lapses: int = 0

    @property
    def has_more_retries(self) -> bool:
        """Whether the count of retries may have stopped early."""
        return self.retries >= SCAN_LIMIT


def list_notable_queues(inboxes: InboxSet) -> list[Queue]:
    """Return the queues that have overdue events, or events that wait for a retry."""
    cutoff, queues, unclear = inboxes.now - LONG_WAIT, list[Queue](), list[Values]()
    for depth in inboxes.depths:
        for group in depth.pending_groups:
            is_old = group.oldest_at <= cutoff
            if not is_old and not group.first_has_failed and group.state != _DELAYED:
                continue
            key = depth.recipient_id, group.project_id, group.state
            if _needs_reading(group, is_old=is_old):
                names = ("recipient", "project", "state")
                unclear.append(dict(zip(names, key, strict=True), cutoff=cutoff, limit=SCAN_LIMIT))
            elif is_old or group.first_has_failed:
                retries = (1, group.first_id) if group.first_has_failed else (0, None)
                overdue = (group.oldest_at, group.first_id) if is_old else (None, None)
                queues.append(Queue(*key, *retries, *overdue))
    for values, (row,) in zip(unclear, _QUEUE.rows_for_each(inboxes.session, unclear), strict=True):
        if row.retries or row.overdue_id:
            queues.append(Queue(values["recipient"], values["project"], values["state"], *row[:5]))
    return queues


def _needs_reading(group: PendingGroup, *, is_old: bool) -> bool:
    """Return whether a queue's first event does not speak for the others.

    Claims take the oldest events first, so claimable events that have failed lead their queue. If an
    older event of a lower priority hides them, they are not counted again until their next failure.
    """
    may_have_retries = group.first_has_failed or group.state == _DELAYED
    return (is_old and group.first_was_postponed) or (may_have_retries and group.events > 1)


def list_failure_times(session: Session, queue: Queue, *, limit: int) -> list[datetime]:
    """Return when the first `limit` events of a queue that wait for a retry began to fail."""
    values = {"recipient": queue.agent_id, "project": queue.project_id, "state": queue.state}
    return list(session.scalars(_FAILURE_TIMES.limit(limit), values | {"limit": SCAN_LIMIT}))


def list_with_near_timers(inboxes: InboxSet) -> set[bytes]:
    """Return the ids of inboxes, of any tenant, in which an event may expire within EXPIRY_WARNING."""
    query = select(TimerEntry.recipient_id).distinct()
    if inboxes.agent_ids is not None:
        query = query.where(TimerEntry.recipient_id.in_(sorted(inboxes.agent_ids)))
    is_near = TimerEntry.due_at > AT_ONCE, TimerEntry.due_at <= inboxes.now + EXPIRY_WARNING
    return set(inboxes.session.scalars(query.where(*is_near)))


def load_near_expiries(
    session: Session, recipient_ids: Collection[bytes], now: datetime
) -> dict[bytes, datetime]:
    """Return when each inbox's first pending event expires, if that is within EXPIRY_WARNING."""
    until = now + EXPIRY_WARNING
    values = [{"recipient": id_, "after": AT_ONCE, "until": until} for id_ in recipient_ids]
    found = zip(recipient_ids, _FIRST_EXPIRY.rows_for_each(session, values), strict=True)
    return {id_: row.expires_at for id_, (row,) in found if has_passed(row.expires_at, until)}


_WAITING_SINCE = func.coalesce(InboxEvent.waiting_since, InboxEvent.available_at)
_IS_OVERDUE = (bindparam("cutoff", type_=Instant) >= _WAITING_SINCE) & ~AWAITS_ANSWER
_HAS_LAPSED = InboxEvent.claim_ended_by == ClaimEnd.LEASE_EXPIRED.value
_HEAD = (
    select(QueueEntry.recipient_id, QueueEntry.sequence_number)
    .with_hint(QueueEntry, "FORCE INDEX (PRIMARY)", "mysql")
    .filter_by(recipient_id=bindparam("recipient"), project_id=bindparam("project"))
    .filter_by(state=bindparam("state"))
    .order_by(*QueueEntry.__table__.primary_key)
    .limit(bindparam("limit", type_=Integer()))
    .subquery()
)
_QUEUE = RepeatedSelect(
    select_events(
        _HEAD,
        func.count(case((HAS_FAILED, 1))).label("retries"),
        func.max(case((HAS_FAILED, InboxEvent.event_id)), type_=Id).label("retry_id"),
        func.min(case((_IS_OVERDUE, _WAITING_SINCE)), type_=Instant).label("overdue_since"),
        func.min(case((_IS_OVERDUE, InboxEvent.event_id)), type_=Id).label("overdue_id"),
        func.count(case((HAS_FAILED & _HAS_LAPSED, 1))).label("lapses"),
    )
)
# Only the last failure is stored. If an event has failed again, its first claim stands for the first.
_FIRST_TRIED_AT = case(
    (InboxEvent.redriven, InboxEvent.waiting_since), else_=InboxEvent.first_claimed_at
)
_FAILING_SINCE = func.coalesce(
    case(((InboxEvent.attempts > 1) & (EventFailure.failed_at > _FIRST_TRIED_AT), _FIRST_TRIED_AT)),
    EventFailure.failed_at,
    type_=Instant,
)
_FAILURE_TIMES: AnySelect = (
    select_events(_HEAD, _FAILING_SINCE)
    .join(EventFailure, EventFailure.event_id == InboxEvent.event_id)
    .where(HAS_FAILED)
    .order_by(_FAILING_SINCE)
)
_TIMERS = (
    select_events(TimerEntry.__table__, InboxEvent.expires_at)
    .where(TimerEntry.recipient_id == bindparam("recipient"))
    .where(TimerEntry.due_at > bindparam("after"), TimerEntry.due_at <= bindparam("until"))
    .order_by(TimerEntry.due_at)
    .limit(MAX_TIMERS)
    .subquery()
)
_FIRST_EXPIRY = RepeatedSelect(select(func.min(_TIMERS.c.expires_at).label("expires_at")))
