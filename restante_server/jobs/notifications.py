"""Poll the notification table for notifications that other processes have committed."""

from __future__ import annotations

from collections.abc import Mapping

from restante.notifications.hub import Deduplicator, Hub
from restante.notifications.tailer import MAX_ROWS, Tailer
from restante.storage.transaction import Database
from restante_server.jobs.base import BackgroundJob

POSITION_CHECK_PASSES = 40
"""The number of passes between checks for a table whose ids have started over."""


class NotificationPollJob(BackgroundJob):
    """A job that delivers stored notifications which this process has not received directly."""

    name = "tailing"
    pause_seconds = 0.25

    def __init__(self, database: Database, hub: Hub, deduplicator: Deduplicator) -> None:
        super().__init__()
        self._database = database
        self._hub = hub
        self._deduplicator = deduplicator
        self._tailer = Tailer()

    def run_once(self) -> Mapping[str, int]:
        if self.passes % POSITION_CHECK_PASSES == 0:
            self._database.run(self._tailer.seek_to_end)
        rows = self._database.run(self._tailer.read)
        if self._tailer.skipped:
            self._tailer.skipped = False
            self._deduplicator.clear_direct()
            self._hub.request_recheck()
        unseen = self._deduplicator.filter_new(self._tailer.advance(rows))
        return {
            "read": len(rows),
            "notified": self._hub.deliver(unseen),
            "more": int(len(rows) >= MAX_ROWS),
        }
