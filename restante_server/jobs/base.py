"""The loop of a background job, and a group that starts and stops several of them.

Jobs only schedule work. The rules are in the `restante` package, and any number of copies of a job
can run at the same time.
"""

from __future__ import annotations

import logging
import random
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from functools import cache

from sqlalchemy.exc import SQLAlchemyError

from restante.errors import CommitsLost, RestanteError
from restante.storage.due import DueQuery
from restante.storage.transaction import Database

log = logging.getLogger("restante.workers")

MAX_BACKOFF_SECONDS = 5.0
"""The maximum backoff after a failure. It is short so that notifications resume soon after an outage."""
MAX_RETRY_SECONDS = 60.0
"""The time after which even an hourly job repeats a failed pass."""
TRANSIENT_ERRORS = (RestanteError, SQLAlchemyError, OSError)
"""Errors caused by an unavailable or busy database. Any other error is a bug."""


JobResult = Mapping[str, int]


@dataclass(eq=False)
class Job:
    """A loop in its own thread that calls `run` on every pass.

    As with `threading.Thread`, a subclass can override `run_once` instead of passing a function.

    Attributes:
        database: The database that the job works on.
        name: The job's name in logs and in the output of `restante maintain`.
        pause_seconds: The interval between passes. It doubles after each failed pass, up to five
            seconds.
        run: Takes the job and does one pass. See `run_once`.
        runs_at_stop: Whether a last pass follows the loop, to save what is still in memory.
        due: Finds the time of the job's next work. Until then, a pass runs only this query. While
            there is work, passes are at most a second apart.
        cursor: The id after which the next pass continues.
        failures: The number of consecutive failed passes.
    """

    database: Database
    name: str
    pause_seconds: float
    run: Callable[[Job], JobResult] | None = None
    runs_at_stop: bool = False
    due: DueQuery | None = None

    def __post_init__(self) -> None:
        self.cursor = b""
        self.failures = 0
        self._stopping = threading.Event()
        self._wakeup = threading.Event()
        self._thread: threading.Thread | None = None
        self._waiter: threading.Thread | None = None

    @property
    def is_stopping(self) -> bool:
        """Whether the job has been asked to stop."""
        return self._stopping.is_set()

    @property
    def is_looping(self) -> bool:
        """Whether the job runs in its own thread, so that a pass may leave work for the next one."""
        return self._thread is not None

    def run_once(self) -> JobResult:
        """Do a bounded amount of work and return counts. `"more": 1` skips the next pause."""
        if self.run is None:
            raise NotImplementedError
        return self.run(self)

    def run_blocking(self, work: Callable[[], object]) -> None:
        """Run work that may wait for a locked inbox, without delaying the next passes.

        A looping job uses one extra thread, and drops the work while that thread is busy.
        """

        def run_and_log() -> None:
            try:
                work()
            except TRANSIENT_ERRORS as error:
                message = "A background job could not write to a locked inbox and will try again."
                log_failure(message, "job_failed", error, name_=self.name)

        if not self.is_looping:
            run_and_log()
        elif self._waiter is None or not self._waiter.is_alive():
            waiter = threading.Thread(target=run_and_log, daemon=True)
            waiter.start()
            self._waiter = waiter

    def finish(self) -> None:
        """Clean up after the loop has ended."""
        if self.runs_at_stop:
            try:
                self.run_once()
            except TRANSIENT_ERRORS as error:
                message = "A background job could not save its data at shutdown."
                log_failure(message, "job_failed", error, name_=self.name)

    def start(self) -> None:
        """Start the loop in a new thread."""
        thread = threading.Thread(target=self._loop, name=f"restante-{self.name}", daemon=True)
        thread.start()
        self._thread = thread  # Set last, so that `stop` never joins an unstarted thread.

    def wake(self) -> None:
        """End the loop's current pause, or skip the next one if a pass is running."""
        self._wakeup.set()

    def request_stop(self) -> None:
        """Ask the loop to end after its current pass."""
        self._stopping.set()
        self.wake()

    def stop(self, *, timeout_seconds: float = 5.0) -> None:
        """Stop the loop, wait for it to end, and call `finish`."""
        self.request_stop()
        if self._thread is not None:
            self._thread.join(timeout_seconds)
        if self._waiter is not None:
            self._waiter.join(timeout_seconds)
        self.finish()

    def _loop(self) -> None:
        retry_seconds = min(self.pause_seconds, MAX_RETRY_SECONDS)
        # A random first pause spreads out copies that start at the same time.
        pause = random.uniform(0, min(self.pause_seconds, 1.0))  # noqa: S311 - jitter
        while self._wait_for_next_pass(pause):
            try:
                pause = self._run_if_due()
            except CommitsLost:  # It has been logged once.
                pause = retry_seconds
                continue
            except Exception as error:  # noqa: BLE001 - Even a bug must not end the loop.
                self.failures += 1
                max_pause = max(retry_seconds, MAX_BACKOFF_SECONDS)
                pause = min(retry_seconds * 2 ** min(self.failures, 10), max_pause)
                message = "A background job failed and will be retried."
                log_failure(message, "job_failed", error, name_=self.name, times=self.failures)
                continue
            self.failures = 0

    def _wait_for_next_pass(self, seconds: float) -> bool:
        """Pause, and return False if the loop must end."""
        self._wakeup.wait(seconds)
        self._wakeup.clear()
        return not self.is_stopping

    def _run_if_due(self) -> float:
        """Do one pass unless its work is not due yet, and return the seconds to pause."""
        if self.due is not None:
            ages = self.database.run(self.due.load_ages, delivery=True)
            age = max(ages.values(), default=timedelta.min)
            if age < timedelta(0):
                return min(-age.total_seconds(), self.next_pause())
        if self.run_once().get("more"):
            return 0.0
        pause = self.next_pause()
        return pause if self.due is None else min(pause, 1.0)

    def next_pause(self) -> float:
        """Return the seconds until the next multiple of the interval.

        The jobs of a process thereby wake up together, which takes much less CPU time.
        """
        shortest = self.pause_seconds / 10  # The pass may have been slow, or have started early.
        return shortest + (_get_phase() - time.monotonic() - shortest) % self.pause_seconds


@cache
def _get_phase() -> float:
    """Return a random offset in seconds, which keeps this process out of step with the others."""
    return random.uniform(0, 3_600)  # noqa: S311 - jitter


def log_failure(message: str, tag: str, error: Exception, **fields: object) -> None:
    """Log a warning with the type of the error, and with its traceback if it is a bug."""
    log.warning(
        message,
        extra={"tag": tag, **fields, "error": type(error).__name__},
        exc_info=None if isinstance(error, TRANSIENT_ERRORS) else error,
    )


class JobGroup:
    """A group of background jobs that start and stop together."""

    def __init__(self, jobs: Sequence[Job]) -> None:
        self.jobs = tuple(jobs)

    def start(self) -> None:
        """Start all jobs."""
        for job in self.jobs:
            job.start()

    def stop(self) -> None:
        """Stop all jobs, in reverse order."""
        for job in self.jobs:
            job.request_stop()
        for job in reversed(self.jobs):
            job.stop()

    def run_once(self) -> dict[str, JobResult]:
        """Run one pass of each job in order, and return the results by job name."""
        return {job.name: job.run_once() for job in self.jobs}
