"""Poll for due work on behalf of several jobs, so that an idle server sends few statements."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timedelta

from restante.session import Session
from restante.storage.due import DueQuery, DueTimes
from restante.storage.tables.audit import audit_entry
from restante.storage.tables.notifications import notification
from restante_server.jobs.base import IDLE_SECONDS, Job, JobResult, wake_jobs_with_work

CHANGE_COLUMNS = (notification.c.notification_id, audit_entry.c.entry_id)
"""One of these grows when a client or an administrator changes data. See `notify_maintenance`."""
MAX_SKIPPED_QUERIES = 2
"""Commits can finish in another order than they were marked, so the newest mark can miss one."""
LOOKAHEAD = timedelta(seconds=2)
"""Longer than the time between two queries, so that skipping never delays a known timer."""


class DueWorkPoller:
    """A poller that wakes idle maintenance jobs.

    It wakes a job when a time in its `due_columns` has passed. It wakes the jobs that have set
    `idle_seconds` when data has changed on any host, or when the database's clock has gone back.
    """

    def __init__(self, jobs: Sequence[Job]) -> None:
        self._timed = [job for job in jobs if job.due_columns]
        self._periodic = [job for job in jobs if job.idle_seconds]
        self._query = DueQuery((c for job in jobs for c in job.due_columns), CHANGE_COLUMNS)
        self._last = DueTimes(datetime(1, 1, 1), {}, ())
        self._mark: str | None = None
        self._skips_left = 0
        for job in self._timed:
            job.idle_seconds = job.idle_seconds or IDLE_SECONDS

    def run(self, poller: Job) -> JobResult:
        """Wake the jobs that have work, with at most one query for all of them."""
        woken = self._timed  # If the query fails, each job looks for its own work.
        try:
            found = poller.database.run(lambda session: self._poll(session, poller))
            due = found.ages.keys()
            woken = [job for job in self._timed if not due.isdisjoint(job.due_columns)]
        finally:
            for job in woken:
                job.wake()
        is_changed = found.highest != self._last.highest or found.now < self._last.now
        for job in (*self._timed, *self._periodic):
            if job.has_changed_data:
                job.has_changed_data, is_changed = False, True
        if is_changed:
            for job in self._periodic:
                job.wake()
        self._last = found
        wake_jobs_with_work(self._periodic)
        return {"woken": len(woken)}

    def _poll(self, session: Session, poller: Job) -> DueTimes:
        """Run the query, unless nothing has been committed and nothing is about to be due."""
        mark = poller.database.read_newest_mark(session)
        if mark is not None and mark == self._mark and self._skips_left:
            self._skips_left -= 1
            return self._last
        found = self._query.run(session)
        is_due_soon = any(at <= found.now + LOOKAHEAD for at in found.earliest.values())
        self._mark, self._skips_left = mark, 0 if is_due_soon else MAX_SKIPPED_QUERIES
        return found
