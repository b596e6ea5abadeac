"""Find out whether agents are awake and complete events.

A problem that a sleeping agent causes usually ends when the agent wakes. So it needs a person only once
it has lasted while the agent was awake.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass, field
from datetime import datetime, timedelta

from sqlalchemy import BindParameter, bindparam, func, select
from sqlalchemy.orm import Session

from restante.models.callbacks import Callback, CallbackStatus
from restante.models.inbox import Presence
from restante.models.stats import InboxHistory
from restante.models.types import not_null
from restante.notifications.presence import SLEEP_GAP
from restante.reporting.inboxes.findings import iter_batches
from restante.reporting.stats.slots import MINUTE, slot_start

MAX_WAIT = timedelta(days=1)
"""After this long, a problem needs a person even if its agent is asleep."""


@dataclass
class AwakePeriods:
    """The time since each of some agents last slept. The first question loads them all."""

    session: Session
    now: datetime
    agent_ids: Collection[bytes]
    _periods: dict[bytes, tuple[datetime, datetime]] | None = field(default=None, init=False)

    def get_woke_at(self, agent_id: bytes) -> datetime:
        """Return when an agent last woke, or the current time if it has never been seen."""
        return self._get_period(agent_id)[0]

    def has_lasted(self, agent_id: bytes, since: datetime, awake_for: timedelta) -> bool:
        """Return whether a day has passed since a time, or the agent has been awake for long enough."""
        woke_at, awake_at = self._get_period(agent_id)
        return self.now - since >= MAX_WAIT or awake_at - max(since, woke_at) >= awake_for

    def has_stalled(
        self, agent_id: bytes, since: datetime, awake_for: timedelta, *, min_completions: int
    ) -> bool:
        """Return whether an agent is awake, and has been for long enough with too few completions.

        The period ends with its last request, because an agent that has gone to sleep completes nothing.
        """
        woke_at, awake_at = self._get_period(agent_id)
        if self.now - awake_at >= SLEEP_GAP or awake_at - max(since, woke_at) < awake_for:
            return False
        completed = count_completions(self.session, [agent_id], awake_at - awake_for)
        return completed[agent_id] < min_completions

    def _get_period(self, agent_id: bytes) -> tuple[datetime, datetime]:
        if self._periods is None:
            self._periods = self._load_periods()
        return self._periods.get(agent_id, (self.now, self.now))

    def _load_periods(self) -> dict[bytes, tuple[datetime, datetime]]:
        """Return the first and the last request of each agent. An active callback never sleeps."""
        periods = {}
        for ids in iter_batches(self.agent_ids):
            for agent_id, woke_at, requested_at in self.session.execute(_REQUESTS, {"ids": ids}):
                periods[agent_id] = not_null(woke_at), not_null(requested_at)
            for agent_id, approved_at in self.session.execute(_CALLBACKS, {"ids": ids}):
                periods[agent_id] = approved_at or self.now, self.now
        return periods


def count_completions(
    session: Session, agent_ids: Collection[bytes], since: datetime
) -> Counter[bytes]:
    """Count the events that each agent has completed since the start of a minute.

    The counts come from the history, which is up to 15 seconds behind.
    """
    counts = Counter[bytes]()
    for ids in iter_batches(agent_ids):
        rows = session.execute(_COMPLETIONS, {"ids": ids, "since": slot_start(since, MINUTE)})
        counts.update({agent_id: int(completed) for agent_id, completed in rows})
    return counts


_IDS: BindParameter[bytes] = bindparam("ids", expanding=True)
_REQUESTS = select(Presence.recipient_id, Presence.woke_at, Presence.requested_at).where(
    Presence.recipient_id.in_(_IDS), Presence.woke_at.is_not(None)
)
_CALLBACKS = select(Callback.agent_id, Callback.approved_at).where(
    Callback.agent_id.in_(_IDS), Callback.status == CallbackStatus.ACTIVE
)
_COMPLETIONS = (
    select(InboxHistory.recipient_id, func.sum(InboxHistory.completed))
    .with_hint(InboxHistory, "FORCE INDEX (PRIMARY)", "mysql")
    .where(InboxHistory.recipient_id.in_(_IDS), InboxHistory.span_seconds == MINUTE)
    .where(InboxHistory.slot_at >= bindparam("since"))
    .group_by(InboxHistory.recipient_id)
)
