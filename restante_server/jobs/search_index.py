"""Add new events to the console's search index, and keep the indexed states current."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Mapping
from functools import partial

from restante.inbox.search_index import (
    RefreshCursor,
    UnindexedRange,
    index_events,
    list_unindexed,
    refresh_states,
)
from restante.storage.transaction import Database
from restante_server.jobs.base import BackgroundJob

BATCH_SIZE = 500
MAX_INBOXES = 2_000
"""The number of inboxes that the job lists at once."""
MAX_BATCHES = 1_000
"""The limit for a single pass, as in `restante maintain --once`."""
BUSY_SHARE = 0.04
"""The share of the time that the job takes while its process has other work."""
IDLE_SHARE = 0.3
BUSY_LOAD = 0.15
"""The processor load, measured while the job pauses, from which the process counts as busy."""


class SearchIndexJob(BackgroundJob):
    """A job that works in rounds: it indexes the new events, then checks the open ones.

    Searches also read unindexed events, so the job can give way to requests. It pauses after each
    batch, for longer if the process is busy.
    """

    name = "search_index"
    pause_seconds = 5.0

    def __init__(self, database: Database) -> None:
        super().__init__()
        self._database = database
        self._queue: deque[UnindexedRange] = deque()
        self._cursor: RefreshCursor | None = None
        self._listed_at = 0.0
        self._has_more = False
        self._pause_started: tuple[float, float] | None = None
        self._is_busy = True

    def run_once(self) -> Mapping[str, int]:
        self._measure_load()
        counts = {"indexed": 0, "updated": 0}
        for _ in range(1 if self.is_looping else MAX_BATCHES):
            self._run_batch(counts)
            if not self._has_more:
                break
        return counts

    def next_pause(self, took_seconds: float) -> float:
        self._pause_started = time.monotonic(), time.process_time()
        # Checking a large backlog never ends, so only indexing may use an idle process.
        share = IDLE_SHARE if self._queue and not self._is_busy else BUSY_SHARE
        pause = min(took_seconds * (1 / share - 1), 2 * self.pause_seconds)
        return pause if self._has_more else max(pause, super().next_pause(took_seconds))

    def _run_batch(self, counts: dict[str, int]) -> None:
        run = self._database.run
        is_overdue = time.monotonic() - self._listed_at > self.pause_seconds
        if not self._queue and (self._cursor is None or is_overdue):
            self._queue.extend(run(partial(list_unindexed, limit=MAX_INBOXES)))
            self._listed_at = time.monotonic()
        if self._queue:
            unindexed = self._queue.popleft()  # After an error, the next round lists it again.
            indexed, is_complete = run(partial(index_events, unindexed=unindexed, limit=BATCH_SIZE))
            counts["indexed"] += indexed
            if not is_complete:
                self._queue.appendleft(unindexed)
        if not self._queue:
            updated, self._cursor = run(
                partial(refresh_states, after=self._cursor, limit=2 * BATCH_SIZE)
            )
            counts["updated"] += updated
        self._has_more = bool(self._queue) or self._cursor is not None

    def _measure_load(self) -> None:
        if self._pause_started is not None:
            wall, processor = self._pause_started
            self._is_busy = time.process_time() - processor > BUSY_LOAD * (time.monotonic() - wall)
