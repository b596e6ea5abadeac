"""Add new events to the console's search index, and keep the indexed states current."""

from __future__ import annotations

import time
from collections import deque
from functools import partial

from restante.inbox import search_index
from restante.storage.transaction import Database
from restante_server.jobs.base import Job, JobResult

INDEX_SECONDS = 5.0
BATCH_SIZE = 500
MAX_INBOXES = 2_000
"""The number of inboxes that the job lists at once."""
MAX_BATCHES = 1_000
"""The limit for a single pass, as in `restante maintain --once`."""
BUSY_SHARE = 0.04
"""The share of the time that the job takes while its process has other work."""
IDLE_SHARE = 0.3
CATCH_UP_SECONDS = 3_600.0
"""The age of a round at which the job no longer pauses. Its share grows steadily until then."""
BUSY_LOAD = 0.15
"""The processor load, measured while the job pauses, from which the process counts as busy."""


class SearchIndexer:
    """An indexer that works in rounds: it indexes the new events, then checks the open ones.

    Searches also read unindexed events, so the job can give way to requests. It pauses after each
    batch, for longer if the process is busy.
    """

    def __init__(self) -> None:
        self._queue: deque[search_index.UnindexedRange] = deque()
        self._cursor: search_index.RefreshCursor | None = None
        self._listed_at = self._round_started_at = 0.0
        self._indexed_since_check = 0
        self._has_more = False
        self._pause_started: tuple[float, float] | None = None
        self._is_busy = True

    def run(self, job: Job) -> JobResult:
        """Process one batch, or a whole round if the job does not loop."""
        self._measure_load()
        if not self._has_more:
            self._round_started_at = time.monotonic()
        counts = {"indexed": 0, "updated": 0}
        for _ in range(1 if job.is_looping else MAX_BATCHES):
            self._run_batch(job.database, counts)
            if not self._has_more:
                break
        if counts["indexed"]:
            job.mark_active()  # The round may not have listed every inbox.
        # A round can miss what changes while it runs.
        if self._has_more or job.active_at >= self._round_started_at:
            job.wake()
        return counts

    def pace(self, took_seconds: float, usual: float) -> float:
        """Return the pause that keeps the job within its share of the time."""
        self._pause_started = time.monotonic(), time.process_time()
        # Checking a large backlog never ends, so only indexing may use an idle process.
        share = IDLE_SHARE if self._queue and not self._is_busy else BUSY_SHARE
        if self._queue:
            share = max(share, min((time.monotonic() - self._listed_at) / CATCH_UP_SECONDS, 1))
        pause = min(took_seconds * (1 / share - 1), 2 * INDEX_SECONDS)
        return pause if self._has_more else max(pause, usual)

    def _run_batch(self, database: Database, counts: dict[str, int]) -> None:
        run = database.run
        is_overdue = time.monotonic() - self._listed_at > INDEX_SECONDS
        if not self._queue and (self._cursor is None or is_overdue):
            self._queue.extend(run(partial(search_index.list_unindexed, limit=MAX_INBOXES)))
            self._listed_at = time.monotonic()
        if self._queue:
            unindexed = self._queue.popleft()  # After an error, the next round lists it again.
            indexed, is_complete = run(
                partial(search_index.index_events, unindexed=unindexed, limit=BATCH_SIZE)
            )
            counts["indexed"] += indexed
            self._indexed_since_check += indexed
            if not is_complete:
                self._queue.appendleft(unindexed)
        # A check that has begun keeps pace with indexing, so that constant traffic cannot stall it.
        if not self._queue or (self._cursor and self._indexed_since_check >= BATCH_SIZE):
            self._indexed_since_check = 0
            updated, self._cursor = run(
                partial(search_index.refresh_states, after=self._cursor, limit=2 * BATCH_SIZE)
            )
            counts["updated"] += updated
        self._has_more = bool(self._queue) or self._cursor is not None

    def _measure_load(self) -> None:
        if self._pause_started is not None:
            wall, processor = self._pause_started
            self._is_busy = time.process_time() - processor > BUSY_LOAD * (time.monotonic() - wall)
