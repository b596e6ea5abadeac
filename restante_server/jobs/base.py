"""The loop of a background job, and a group that starts and stops several of them.

Jobs only schedule work. The rules are in the `restante` package, and any number of copies of a job
can run at the same time.
"""

from __future__ import annotations

import logging
import math
import random
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from sqlalchemy import Column
from sqlalchemy.exc import SQLAlchemyError

from restante.errors import DatabaseRewound, RestanteError
from restante.storage.transaction import Database

log = logging.getLogger("restante.workers")

MAX_BACKOFF_SECONDS = 5.0
"""The maximum backoff after a failure. It is short so that notifications resume soon after an outage."""
IDLE_SECONDS = 300.0
"""The usual `Job.idle_seconds`."""
TRANSIENT_ERRORS = (RestanteError, SQLAlchemyError, OSError)
"""Errors caused by an unavailable or busy database. Any other error is a bug."""


JobResult = Mapping[str, int]
Pace = Callable[[float, float], float]
"""Takes the duration of a pass and the usual pause, and returns the pause to make, all in seconds."""


@dataclass
class Recheck:
    """A due column whose rows come due every `interval` only to look for changes.

    While nothing changes, `DueWorkPoller` lets these checks run `delay` later.
    """

    column: Column[Any]
    interval: timedelta
    delay: timedelta


@dataclass(eq=False)
class Job:
    """A loop in its own thread that calls `run` on every pass.

    As with `threading.Thread`, a subclass can override `run_once` instead of passing a function.

    Attributes:
        database: The database that the job works on.
        name: The job's name in logs and in the output of `restante maintain`.
        pause_seconds: The interval between passes, with 20% jitter. It doubles after each failed
            pass, up to five seconds.
        run: Takes the job and does one pass. See `run_once`.
        on_stop: Takes the job and cleans up after the loop has ended.
        idle_seconds: The longer interval that applies unless `wake` is called or `has_work` is true.
        has_work: Returns whether a pass is needed. It is polled, so it must only read memory.
        due_columns: Indexed timestamp columns. `DueWorkPoller` wakes the job when a time in one of
            them has passed.
        recheck: Describes one of `due_columns` whose times may be delayed.
        pace: Adjusts the pause after a pass.
        cursors: The ids after which the next pass continues, by a key that `run` chooses.
        failures: The number of consecutive failed passes.
        has_changed_data: Set by a pass to make `DueWorkPoller` wake the other maintenance jobs.
        active_at: The monotonic time of the last call to `mark_active`.
    """

    database: Database
    name: str
    pause_seconds: float
    run: Callable[[Job], JobResult] | None = None
    on_stop: Callable[[Job], None] | None = None
    idle_seconds: float = 0.0
    has_work: Callable[[], object] = lambda: False
    due_columns: Sequence[Column[Any]] = ()
    recheck: Recheck | None = None
    pace: Pace | None = None

    def __post_init__(self) -> None:
        self.cursors: dict[bytes, bytes] = {}
        self.failures = 0
        self.has_changed_data = False
        self.active_at = -math.inf
        self._stopping = threading.Event()
        self._woken = threading.Event()
        self._thread: threading.Thread | None = None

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

    def finish(self) -> None:
        """Clean up after the loop has ended."""
        if self.on_stop is not None:
            self.on_stop(self)

    def start(self) -> None:
        """Start the loop in a new thread."""
        thread = threading.Thread(target=self._loop, name=f"restante-{self.name}", daemon=True)
        thread.start()
        self._thread = thread  # Set last, so that `stop` never joins an unstarted thread.

    def request_stop(self) -> None:
        """Ask the loop to end after its current pass."""
        self._stopping.set()
        self.wake()

    def wake(self) -> None:
        """Request another pass as soon as the usual pause is over. A pass may call this itself."""
        self._woken.set()

    def mark_active(self) -> None:
        """Record that data has changed or work is waiting, so that no recheck is delayed for now."""
        self.active_at = time.monotonic()

    def stop(self, *, timeout_seconds: float = 5.0) -> None:
        """Stop the loop, wait for it to end, and call `finish`."""
        self.request_stop()
        if self._thread is not None:
            self._thread.join(timeout_seconds)
        self.finish()

    def _loop(self) -> None:
        # A random first pause spreads out copies that start at the same time.
        pause = random.uniform(0, min(self.pause_seconds, 1.0))  # noqa: S311 - jitter
        is_done = False
        while self._wait_for_next_pass(pause, may_idle=is_done):
            started_at, is_done = time.monotonic(), False
            try:
                result = self.run_once()
            except DatabaseRewound:  # It has been logged once.
                pause = self.pause_seconds
                continue
            except Exception as error:  # noqa: BLE001 - Even a bug must not end the loop.
                self.failures += 1
                max_pause = max(self.pause_seconds, MAX_BACKOFF_SECONDS)
                pause = min(self.pause_seconds * 2 ** min(self.failures, 10), max_pause)
                message = "A background job failed and will be retried."
                log_failure(message, "service_failed", error, name_=self.name, times=self.failures)
                continue
            self.failures = 0
            is_done = not result.get("more")
            pause = self.next_pause(time.monotonic() - started_at) if is_done else 0.0

    def _wait_for_next_pass(self, pause_seconds: float, *, may_idle: bool) -> bool:
        """Wait until the next pass is due. Return False if the job must stop instead."""
        if self._stopping.wait(pause_seconds):
            return False
        if may_idle and self.idle_seconds > pause_seconds and not self.has_work():
            self._woken.wait(self.idle_seconds - pause_seconds)
        self._woken.clear()
        return not self.is_stopping

    def next_pause(self, took_seconds: float) -> float:
        """Return the seconds to wait after a pass that took `took_seconds`."""
        pause = max(self.pause_seconds - took_seconds, self.pause_seconds / 5)
        pause *= random.uniform(0.8, 1.2)  # noqa: S311 - jitter
        return pause if self.pace is None else self.pace(took_seconds, pause)


def wake_jobs_with_work(jobs: Sequence[Job]) -> JobResult:
    """Wake the jobs whose `has_work` is true. One timer for all of them costs less than one each."""
    woken = [job for job in jobs if job.has_work()]
    for job in woken:
        job.wake()
    return {"woken": len(woken)}


def pace_by_duration(factor: float, max_seconds: float = math.inf) -> Pace:
    """Return a pace that extends a pause to `factor` times the pass's duration, up to a maximum."""
    return lambda took_seconds, usual: max(usual, min(factor * took_seconds, max_seconds))


def log_failure(message: str, verb: str, error: Exception, **fields: object) -> None:
    """Log a warning with the type of the error, and with its traceback if it is a bug."""
    log.warning(
        message,
        extra={"verb": verb, **fields, "error": type(error).__name__},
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
