"""Find the inboxes whose work is failing, is overdue or was dropped, whatever the cause.

The rules look only at what happens to the events. The same table is in docs/how-to/monitor.md.

| symptom | when                                                | members are notified                 |
|---------|-----------------------------------------------------|--------------------------------------|
| failing | Five events wait for a retry after a failure, and   | after five minutes in which the      |
|         | fewer than that have completed in five minutes.     | agent was awake                      |
| overdue | An event has been pending for an hour, or has run   | after an hour in which the agent was |
|         | for an hour without a progress report.              | awake and completed nothing          |
| dropped | An event has expired in the last day.               | never                                |

A run that reports progress prevents the message about overdue events. That message is always sent if an
event has waited for a day, or if one is about to expire. A message about one failing inbox also names
the others that have failed for five minutes, unless most of their failures are expired leases.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from datetime import datetime, timedelta
from functools import cache, partial

from sqlalchemy import case, func, select

from restante.inbox.events.indexes import is_event_of, select_events, without_index
from restante.lifecycle import State
from restante.models.accounts import ClientStatus
from restante.models.inbox import Inbox, InboxEvent, LeaseEntry, ScheduledEvent
from restante.models.stats import InboxHistory
from restante.models.types import Id, Instant
from restante.reporting.inboxes.activity import MAX_WAIT, AwakePeriods, count_completions
from restante.reporting.inboxes.findings import Finding, InboxSet, Trouble, never
from restante.reporting.inboxes.queues import (
    LONG_WAIT,
    Queue,
    list_failure_times,
    list_with_near_timers,
    load_near_expiries,
)
from restante.reporting.stats.slots import QUARTER_HOUR, slot_start

MIN_RETRIES = 5
FAILING_PERIOD = timedelta(minutes=5)
DROPPED_PERIOD = timedelta(days=1)


def list_symptoms(inboxes: InboxSet, queues: Sequence[Queue]) -> list[Finding]:
    """Return the symptoms of the inboxes, given their `list_notable_queues`. Removed agents have none."""
    found = [
        *check_failing(inboxes, queues),
        *check_overdue(inboxes, queues),
        *check_dropped(inboxes),
    ]
    removed = ClientStatus.REMOVED
    return [each for each in found if inboxes.get_settings(each.agent_id).status is not removed]


def check_failing(inboxes: InboxSet, queues: Sequence[Queue]) -> list[Finding]:
    """Find the inboxes in which more events wait for a retry than have recently completed."""
    session, now = inboxes.session, inboxes.now
    retries, by_agent = Counter[bytes](), defaultdict[bytes, list[Queue]](list)
    for queue in queues:
        if queue.retries:
            retries[queue.agent_id] += queue.retries
            by_agent[queue.agent_id].append(queue)
    suspects = [agent_id for agent_id, count in retries.items() if count >= MIN_RETRIES]
    completed = count_completions(session, suspects, now - FAILING_PERIOD)
    failing = [agent_id for agent_id in suspects if completed[agent_id] < retries[agent_id]]
    failing.sort(key=lambda agent_id: -retries[agent_id])
    awake = AwakePeriods(session, now, failing)

    def are_lapses(agent_id: bytes) -> bool:
        return 2 * sum(queue.lapses for queue in by_agent[agent_id]) > retries[agent_id]

    @cache
    def load_start(agent_id: bytes) -> datetime:
        load = partial(list_failure_times, session, limit=MIN_RETRIES)
        times = sorted(at for queue in by_agent[agent_id] for at in load(queue))
        return times[MIN_RETRIES - 1] if len(times) >= MIN_RETRIES else now  # Some were claimed.

    @cache
    def list_stalled() -> set[bytes]:
        has_stalled = partial(awake.has_stalled, awake_for=FAILING_PERIOD)
        return {i for i in failing if has_stalled(i, load_start(i), min_completions=retries[i])}

    def is_due(agent_id: bytes) -> bool:
        if agent_id in (stalled := list_stalled()):
            return True
        # Idle agents show that they are awake at different times, which must not cause a message each.
        has_lasted = now - load_start(agent_id) >= FAILING_PERIOD
        return bool(stalled) and has_lasted and not are_lapses(agent_id)

    return [
        Finding(
            Trouble.FAILING,
            agent_id,
            partial(is_due, agent_id),
            events=retries[agent_id],
            completions=completed[agent_id],
            event_id=max(queue.retry_id or b"" for queue in by_agent[agent_id]),
            are_lapses=are_lapses(agent_id),
        )
        for agent_id in failing
    ]


def check_overdue(inboxes: InboxSet, queues: Sequence[Queue]) -> list[Finding]:
    """Find the inboxes with an overdue event. Questions for people wait as long as they must."""
    session, now = inboxes.session, inboxes.now
    # An event behind an ordering key only passes on the trouble of another, so it comes last.
    pending = sorted(
        (queue.state == State.WAITING, queue.overdue_since, queue.agent_id, queue.overdue_id)
        for queue in queues
        if queue.overdue_since and queue.overdue_id
    )
    candidates = [*_list_silent_runs(inboxes), *_list_late_schedules(inboxes)]
    candidates += [(agent_id, since, event_id) for _, since, agent_id, event_id in pending]
    overdue = dict[bytes, tuple[datetime, bytes]]()
    for agent_id, since, event_id in candidates:
        if not inboxes.get_settings(agent_id).answered_by_people:
            earliest, first_id = overdue.get(agent_id, (since, event_id))
            overdue[agent_id] = min(earliest, since), first_id
    awake = AwakePeriods(session, now, overdue)

    @cache
    def load_expiries() -> dict[bytes, datetime]:
        return load_near_expiries(session, list_with_near_timers(inboxes) & overdue.keys(), now)

    def is_due(agent_id: bytes, since: datetime) -> bool:
        if now - since >= MAX_WAIT or agent_id in load_expiries():
            return True
        has_stalled = awake.has_stalled(agent_id, since, LONG_WAIT, min_completions=1)
        return has_stalled and not _reports_progress(inboxes, agent_id)

    return [
        Finding(Trouble.OVERDUE, id_, partial(is_due, id_, since), at=since, event_id=event_id)
        for id_, (since, event_id) in overdue.items()
    ]


def check_dropped(inboxes: InboxSet) -> list[Finding]:
    """Find the inboxes in which events have expired. The day is rounded up to a quarter of an hour."""
    history, since = InboxHistory, slot_start(inboxes.now - DROPPED_PERIOD, QUARTER_HOUR)
    query = (
        select(history.recipient_id, func.sum(history.expired))
        .prefix_with("STRAIGHT_JOIN", dialect="mysql")
        .join_from(history, Inbox, Inbox.recipient_id == history.recipient_id)
        .where(history.span_seconds == QUARTER_HOUR, history.expired > 0, history.slot_at >= since)
        .where(inboxes.includes(without_index(Inbox.tenant_id), history.recipient_id))
        .group_by(without_index(history.recipient_id))
    )
    rows = inboxes.session.execute(query)
    return [
        Finding(Trouble.DROPPED, agent_id, never, events=int(count)) for agent_id, count in rows
    ]


def _list_silent_runs(inboxes: InboxSet) -> list[tuple[bytes, datetime, bytes]]:
    """Return each inbox's oldest event that has been in progress for long without a report."""
    if not (agent_ids := {depth.recipient_id for depth in inboxes.depths if depth.total.claimed}):
        return []
    event = InboxEvent
    since = case(
        (event.waiting_since > event.claimed_at, event.waiting_since), else_=event.claimed_at
    )
    columns = func.min(since, type_=Instant), func.min(event.event_id, type_=Id)
    query = (
        select(Inbox.recipient_id, *columns)
        .prefix_with("STRAIGHT_JOIN", dialect="mysql")
        .with_hint(LeaseEntry, "FORCE INDEX (PRIMARY)", "mysql")
        .with_hint(InboxEvent, "FORCE INDEX (PRIMARY)", "mysql")
        .join_from(Inbox, LeaseEntry, LeaseEntry.recipient_id == Inbox.recipient_id)
        # An outer join makes SQLite start from the leases.
        .outerjoin(InboxEvent, is_event_of(LeaseEntry.__table__))
        .where(inboxes.includes(Inbox.tenant_id, Inbox.recipient_id, agent_ids))
        .where(since <= inboxes.now - LONG_WAIT)
        .group_by(Inbox.recipient_id)
    )
    return [(*row,) for row in inboxes.session.execute(query)]


def _reports_progress(inboxes: InboxSet, agent_id: bytes) -> bool:
    """Return whether one of an agent's runs has reported progress in the last hour."""
    reported_at = InboxEvent.waiting_since
    query = select_events(LeaseEntry.__table__, InboxEvent.event_id).where(
        LeaseEntry.recipient_id == agent_id,
        reported_at > InboxEvent.claimed_at,
        reported_at > inboxes.now - LONG_WAIT,
    )
    return inboxes.session.scalar(query.limit(1)) is not None


def _list_late_schedules(inboxes: InboxSet) -> list[tuple[bytes, datetime, bytes]]:
    """Return each inbox's oldest scheduled event that is long due. Only stopped maintenance leaves one."""
    if not any(depth.total.scheduled for depth in inboxes.depths):
        return []
    event = ScheduledEvent
    query = (
        select(event.recipient_id, func.min(event.available_at), func.min(event.event_id))
        .where(inboxes.includes(event.tenant_id, event.recipient_id))
        .where(event.due_at <= inboxes.now - LONG_WAIT)
        .group_by(without_index(event.recipient_id))
    )
    return [(*row,) for row in inboxes.session.execute(query)]
