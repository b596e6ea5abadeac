"""Poll for due work on behalf of several jobs, so that an idle server sends few statements."""

from __future__ import annotations

from collections.abc import Sequence

from restante.storage.due import DueQuery
from restante_server.jobs.base import Job, JobResult


class DueWorkPoller:
    """A poller that wakes jobs when a time in one of their `due_columns` has passed.

    It takes charge of those of `jobs` that have such columns. They then run only when it wakes them.
    """

    def __init__(self, jobs: Sequence[Job]) -> None:
        self._jobs = [job for job in jobs if job.due_columns]
        self._query = DueQuery(column for job in self._jobs for column in job.due_columns)
        for job in self._jobs:
            job.run_only_when_woken()

    def run(self, poller: Job) -> JobResult:
        """Wake the jobs that have due work, with one query for all of them."""
        woken = self._jobs  # If the query fails, each job looks for its own work.
        try:
            due = poller.database.run(self._query.run)
            woken = [job for job in self._jobs if not due.keys().isdisjoint(job.due_columns)]
        finally:
            for job in woken:
                job.wake()
        return {"woken": len(woken)}
