"""Find out whether agents are awake, and what they have recently handled."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import NamedTuple

from sqlalchemy import BindParameter, bindparam, func, select
from sqlalchemy.orm import Session

from restante.models.callbacks import Callback, CallbackStatus
from restante.models.inbox import Presence
from restante.models.stats import InboxHistory, InboxProgress
from restante.models.types import AnySelect
from restante.notifications.presence import SLEEP_GAP
from restante.reporting.inboxes.findings import iter_batches
from restante.reporting.stats.arrivals import count_unsampled
from restante.reporting.stats.slots import MINUTE, slot_start
from restante.storage.clock import LONG_AGO

MAX_ABSENCE = timedelta(days=3)
"""After this long, a problem needs a person even if its agent is asleep. A weekend is shorter."""
HISTORY_LAG = timedelta(seconds=20)
"""A completion is stored in the history and in the inbox's progress within this time."""


class AwakePeriod(NamedTuple):
    """An agent's first and last request since it last slept."""

    woke_at: datetime
    seen_at: datetime


@dataclass
class AwakePeriods:
    """The time since each of some agents last slept. The first question loads them all.

    A problem that a sleeping agent causes usually ends when the agent wakes. So it needs a person only
    once it has lasted while the agent was awake.
    """

    session: Session
    now: datetime
    agent_ids: Collection[bytes]
    _periods: dict[bytes, AwakePeriod] | None = field(default=None, init=False)

    def get_period(self, agent_id: bytes) -> AwakePeriod:
        """Return an agent's period. It is empty and long ago if the agent has never been seen."""
        if self._periods is None:
            self._periods = self._load_periods()
        return self._periods.get(agent_id, _NEVER)

    def is_awake(self, agent_id: bytes) -> bool:
        """Return whether an agent has made a request in the last minutes, or has a callback."""
        return self.now - self.get_period(agent_id).seen_at < SLEEP_GAP

    def measure_awake(self, agent_id: bytes, since: datetime) -> timedelta:
        """Return for how long an agent has been awake without a break since a time.

        The period ends with its last request, because the agent may have gone to sleep after that.
        """
        woke_at, seen_at = self.get_period(agent_id)
        return seen_at - max(since, woke_at)

    def has_lasted(self, agent_id: bytes, since: datetime, awake_for: timedelta) -> bool:
        """Return whether the agent has been awake for long enough since a time, or 3 days have passed."""
        return self.now - since >= MAX_ABSENCE or self.measure_awake(agent_id, since) >= awake_for

    def _load_periods(self) -> dict[bytes, AwakePeriod]:
        """Return the periods by agent id. An active callback never sleeps."""
        periods = {}
        for ids in iter_batches(self.agent_ids):
            for agent_id, woke_at, requested_at in self.session.execute(_REQUESTS, {"ids": ids}):
                periods[agent_id] = AwakePeriod(woke_at, requested_at)
            for agent_id, approved_at in self.session.execute(_CALLBACKS, {"ids": ids}):
                periods[agent_id] = AwakePeriod(approved_at or self.now, self.now)
        return periods


class Throughput(NamedTuple):
    """The number of events that have entered an inbox in a period, and that were completed in it."""

    arrived: int = 0
    completed: int = 0


def count_throughput(
    session: Session, agent_ids: Collection[bytes], since: datetime
) -> defaultdict[bytes, Throughput]:
    """Count each agent's events since the start of a minute.

    The counts come from the history, in which arrivals are up to 45 seconds behind.
    """
    counts = defaultdict[bytes, Throughput](Throughput)
    for ids in iter_batches(agent_ids):
        rows = session.execute(_THROUGHPUT, {"ids": ids, "since": slot_start(since, MINUTE)})
        counts.update({agent_id: Throughput(*map(int, sums)) for agent_id, *sums in rows})
    return counts


def count_current_throughput(
    session: Session, agent_ids: Collection[bytes], *starts: datetime
) -> list[defaultdict[bytes, Throughput]]:
    """Count the events of a few agents since each start, with the arrivals that are not sampled yet."""
    periods = [count_throughput(session, agent_ids, since) for since in starts]
    for agent_id, events, last_at in count_unsampled(session, agent_ids):
        for since, period in zip(starts, periods, strict=True):
            if last_at >= since:
                arrived, completed = period[agent_id]
                period[agent_id] = Throughput(arrived + events, completed)
    return periods


def load_handled_times(session: Session, agent_ids: Collection[bytes]) -> dict[bytes, datetime]:
    """Return when each agent last completed an event or asked about one, if it ever has."""
    times = dict[bytes, datetime]()
    for ids in iter_batches(agent_ids):
        rows = session.execute(_HANDLED_AT, {"ids": ids})
        times.update({row.recipient_id: row.handled_at for row in rows})
    return times


_NEVER = AwakePeriod(LONG_AGO, LONG_AGO)
_IDS: BindParameter[bytes] = bindparam("ids", expanding=True)
_REQUESTS: AnySelect = select(Presence.recipient_id, Presence.woke_at, Presence.requested_at).where(
    Presence.recipient_id.in_(_IDS), Presence.woke_at.is_not(None)
)
_CALLBACKS = select(Callback.agent_id, Callback.approved_at).where(
    Callback.agent_id.in_(_IDS), Callback.status == CallbackStatus.ACTIVE
)
_THROUGHPUT = (
    select(
        InboxHistory.recipient_id, func.sum(InboxHistory.arrived), func.sum(InboxHistory.completed)
    )
    .with_hint(InboxHistory, "FORCE INDEX (PRIMARY)", "mysql")
    .where(InboxHistory.recipient_id.in_(_IDS), InboxHistory.span_seconds == MINUTE)
    .where(InboxHistory.slot_at >= bindparam("since"))
    .group_by(InboxHistory.recipient_id)
)
_HANDLED_AT: AnySelect = select(InboxProgress.recipient_id, InboxProgress.handled_at).where(
    InboxProgress.recipient_id.in_(_IDS), InboxProgress.handled_at.is_not(None)
)
