"""Poll the notification table for notifications from other hosts and from library publishers.

The poll also repairs lost datagrams from this host. A process without subscribers does not poll.
"""

from __future__ import annotations

import time
from collections.abc import Callable

from restante.notifications.hub import Deduplicator, Hub
from restante.notifications.tailer import MAX_ROWS, Tailer
from restante.storage.transaction import Database
from restante_server.jobs.base import Job, JobResult

POLL_SECONDS = 0.25
LINGER_SECONDS = 30.0
"""How long polling outlasts the last subscriber, to bridge the time between two long polls."""


class NotificationPollJob(Job):
    """A job that delivers stored notifications which this process has not received directly."""

    def __init__(
        self,
        database: Database,
        hub: Hub,
        deduplicator: Deduplicator,
        *,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        super().__init__(database, "notification_poll", POLL_SECONDS)
        self._hub = hub
        self._deduplicator = deduplicator
        self._clock = clock
        self._tailer = Tailer()
        self._poll_until = float("-inf")

    def run_once(self) -> JobResult:
        now = self._clock()
        if self.is_looping and now >= self._poll_until:
            # Skip the rows that nobody waited for. New subscribers then check their inboxes.
            self._tailer.is_stale = True
            if self._hub.is_empty:
                return {}
        if not self._hub.is_empty:
            self._poll_until = now + LINGER_SECONDS
        rows = self.database.run(self._tailer.read, delivery=True)
        if self._tailer.skipped:
            self._tailer.skipped = False
            self._deduplicator.clear_direct()
            self._hub.request_recheck()
        unseen = self._deduplicator.filter_new(self._tailer.advance(rows)) if rows else []
        return {
            "read": len(rows),
            "notified": self._hub.deliver(unseen),
            "more": int(len(rows) >= MAX_ROWS),
        }
