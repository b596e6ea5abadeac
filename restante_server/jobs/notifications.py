"""Poll the notification table for notifications from other hosts and from library publishers.

One process per host polls every 25 ms and forwards what it finds to the others. Those poll once a
second, which repairs lost datagrams. A process without subscribers does not poll.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from sqlalchemy.orm import Session

from restante.notifications.hub import Deduplicator, Hub
from restante.notifications.notify import InboxSignal
from restante.notifications.tailer import MAX_ROWS, Tailer
from restante.storage.transaction import Database
from restante_server.jobs.base import Job, JobResult
from restante_server.run_dir import HostLock

FAST_POLL_SECONDS = 0.025
FAST_POLLS_PER_PASS = 40
"""These polls share a transaction, which saves a COMMIT and a connection checkout for each.

It holds no row locks, and under READ COMMITTED it holds no snapshot between statements.
"""
SLOW_POLL_SECONDS = 1.0
LINGER_SECONDS = 30.0
"""How long polling outlasts the last subscriber, to bridge the time between two long polls."""


@dataclass(frozen=True)
class HostPolling:
    """The lock that selects a host's fast poller, and its way to reach the other processes."""

    lock: HostLock
    forward: Callable[[Sequence[InboxSignal]], None]


class NotificationPollJob(Job):
    """A job that delivers stored notifications which this process has not received directly.

    Without `host`, it polls once in every pass. SQLite needs that, because a transaction holds its
    only write lock.
    """

    def __init__(
        self,
        database: Database,
        hub: Hub,
        deduplicator: Deduplicator,
        host: HostPolling | None = None,
        *,
        clock: Callable[[], float] = time.monotonic,
        sleep: Callable[[float], None] = time.sleep,
    ) -> None:
        super().__init__(database, "notification_poll", 0.25)
        self._hub = hub
        self._deduplicator = deduplicator
        self._host = host
        self._clock = clock
        self._sleep = sleep
        self._tailer = Tailer()
        self._is_fast = False
        self._poll_until = self._slow_poll_at = float("-inf")

    def run_once(self) -> JobResult:
        now = self._clock()
        if self.is_looping and now >= self._poll_until:
            # Skip the rows that nobody waited for. New subscribers then check their inboxes.
            self._tailer.is_stale, self._slow_poll_at = True, now
        if not self._hub.is_empty:
            self._poll_until = now + LINGER_SECONDS
        elif self.is_looping and now >= self._poll_until:
            self._stop_fast_polling()
            return {}
        if self._host is None:
            return self.database.run(self._poll_once)
        if now < self._poll_until and self._host.lock.try_acquire():
            try:
                return self.database.run(self._poll_fast)
            except Exception:
                self._stop_fast_polling()  # Another process may still reach the database.
                raise
        self._stop_fast_polling()
        if now < self._slow_poll_at:
            return {}
        result = self.database.run(self._poll_once)
        if not result["more"]:
            self._slow_poll_at = now + SLOW_POLL_SECONDS
        return result

    def finish(self) -> None:
        self._stop_fast_polling()

    def _stop_fast_polling(self) -> None:
        self._is_fast = False
        if self._host is not None:
            self._host.lock.unlock()

    def _poll_fast(self, session: Session) -> JobResult:
        totals: Counter[str] = Counter()
        for _ in range(FAST_POLLS_PER_PASS):
            result = self._poll_once(session, forward=True)
            totals["read"] += result["read"]
            totals["notified"] += result["notified"]
            if self.is_stopping:
                break
            if result["more"]:
                continue
            if not self._is_fast:
                # The previous fast poller may have repeated a notification. That arrival has no
                # row left to cancel, and it must not hide a later one from the whole host.
                self._is_fast = True
                self._deduplicator.clear_direct()
            self._sleep(FAST_POLL_SECONDS)
        return {**totals, "more": 1}

    def _poll_once(self, session: Session, *, forward: bool = False) -> JobResult:
        rows = self._tailer.read(session)
        if self._tailer.skipped:
            self._tailer.skipped = False
            self._deduplicator.clear_direct()
            self._hub.request_recheck()
        if not rows:
            return {"read": 0, "notified": 0, "more": 0}
        unseen = self._deduplicator.filter_new(self._tailer.advance(rows))
        if forward and unseen and self._host is not None:
            self._host.forward(unseen)
        return {
            "read": len(rows),
            "notified": self._hub.deliver(unseen),
            "more": int(len(rows) >= MAX_ROWS),
        }
