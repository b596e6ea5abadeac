"""Poll for due work on behalf of several jobs, so that an idle server sends few statements."""

from __future__ import annotations

import time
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
ACTIVE_SECONDS = 15.0
"""How long rechecks stay on time after `Job.mark_active`. It exceeds every `Recheck.interval`."""


class DueWorkPoller:
    """A poller that wakes idle maintenance jobs.

    It wakes a job when a time in its `due_columns` has passed. It wakes the jobs that have set
    `idle_seconds` when data has changed on any host, or when the database's clock has gone back.
    """

    def __init__(self, jobs: Sequence[Job]) -> None:
        self._jobs = tuple(jobs)
        self._timed = [job for job in jobs if job.due_columns]
        self._periodic = [job for job in jobs if job.idle_seconds]
        highest = [*CHANGE_COLUMNS, *(job.recheck.column for job in jobs if job.recheck)]
        self._query = DueQuery((c for job in jobs for c in job.due_columns), highest)
        self._last = DueTimes(datetime(9999, 1, 1), {}, {})  # The first poll counts as a change.
        self._was_changed = False
        self._mark: str | None = None
        self._skips_left = 0
        for job in self._timed:
            job.idle_seconds = job.idle_seconds or IDLE_SECONDS

    def run(self, poller: Job) -> JobResult:
        """Wake the jobs that have work, with at most one query for all of them."""
        woken = self._timed  # If the query fails, each job looks for its own work.
        try:
            found = poller.database.run(lambda session: self._poll(session, poller))
            self._report_changes(found)
            woken = [job for job in self._timed if _is_due(job, found, found.now)]
        finally:
            for job in woken:
                job.wake()
        if any(_is_due(job, found, found.now + LOOKAHEAD) for job in self._timed):
            self._skips_left = 0
        wake_jobs_with_work(self._periodic)
        return {"woken": len(woken)}

    def _poll(self, session: Session, poller: Job) -> DueTimes:
        """Run the query, unless nothing has been committed and nothing is about to be due."""
        mark = poller.database.read_newest_mark(session)
        if mark is not None and mark == self._mark and self._skips_left:
            self._skips_left -= 1
            return self._last
        found = self._query.run(session)
        self._mark, self._skips_left = mark, MAX_SKIPPED_QUERIES
        return found

    def _report_changes(self, found: DueTimes) -> None:
        last, self._last = self._last, found
        is_changed = found.now < last.now
        is_changed |= any(found.highest.get(c) != last.highest.get(c) for c in CHANGE_COLUMNS)
        for job in self._jobs:
            if job.has_changed_data:
                job.has_changed_data, is_changed = False, True
        for job in self._jobs:
            if is_changed or _has_lease_or_backoff(job, found):
                job.mark_active()
        # Wake them twice, because a lower id can commit later without changing the highest one.
        for job in self._periodic if is_changed or self._was_changed else ():
            job.wake()
        self._was_changed = is_changed


def _has_lease_or_backoff(job: Job, found: DueTimes) -> bool:
    """Return whether a row is due later than a mere recheck would be. Its time must be kept."""
    if job.recheck is None:
        return False
    return bool(found.highest.get(job.recheck.column, found.now) > found.now + job.recheck.interval)


def _is_due(job: Job, found: DueTimes, at: datetime) -> bool:
    times = {c: found.earliest[c] for c in job.due_columns if c in found.earliest}
    is_quiet = time.monotonic() - job.active_at > ACTIVE_SECONDS
    if is_quiet and job.recheck and job.recheck.column in times:
        times[job.recheck.column] += job.recheck.delay
    return any(due_at <= at for due_at in times.values())
