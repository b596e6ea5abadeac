"""The base class of background jobs, and a group that starts and stops several of them.

Jobs only schedule work. The rules are in the `restante` package, and any number of copies of a job
can run at the same time.
"""

from __future__ import annotations

import logging
import random
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from sqlalchemy import Column
from sqlalchemy.exc import SQLAlchemyError

from restante.errors import DatabaseRewound, RestanteError

log = logging.getLogger("restante.workers")

MAX_BACKOFF_SECONDS = 5.0
"""The maximum backoff after a failure. It is short so that notifications resume soon after an outage."""
TRANSIENT_ERRORS = (RestanteError, SQLAlchemyError, OSError)
"""Errors caused by an unavailable or busy database. Any other error is a bug."""


class BackgroundJob:
    """A loop in its own thread that calls `run_once`, which subclasses implement.

    Attributes:
        name: The job's name in logs and in the output of `restante maintain`.
        pause_seconds: The interval between passes, with 20% jitter. It doubles after each failed
            pass, up to five seconds.
        due_columns: Indexed timestamp columns, if the job has work only when a time in one of them
            has passed. `DueWorkJob` then polls for it.
        passes: The number of successful passes. Tests wait on it.
        failures: The number of consecutive failed passes.
        on_pass: A callback for tests, which receives the result of each successful pass.
    """

    name = "service"
    pause_seconds = 1.0
    due_columns: Sequence[Column[Any]] = ()

    def __init__(self) -> None:
        self._stopping = threading.Event()
        self._woken: threading.Event | None = None
        self._thread: threading.Thread | None = None
        self.passes = 0
        self.failures = 0
        self.on_pass: Callable[[Mapping[str, int]], None] | None = None

    @property
    def is_looping(self) -> bool:
        """Whether the job runs in its own thread, so that a pass may leave work for the next one."""
        return self._thread is not None

    def run_once(self) -> Mapping[str, int]:
        """Do a bounded amount of work and return counts. `"more": 1` skips the next pause."""
        raise NotImplementedError

    def finish(self) -> None:
        """Clean up after the loop has ended."""

    def start(self) -> None:
        """Start the loop in a new thread."""
        thread = threading.Thread(target=self._loop, name=f"restante-{self.name}", daemon=True)
        thread.start()
        self._thread = thread  # Set last, so that `stop` never joins an unstarted thread.

    def request_stop(self) -> None:
        """Ask the loop to end after its current pass."""
        self._stopping.set()
        self.wake()

    def run_only_when_woken(self) -> None:
        """Make the loop wait for `wake` after each pause. Call this before `start`."""
        self._woken = threading.Event()

    def wake(self) -> None:
        """Allow one more pass of a job that runs only when woken."""
        if self._woken is not None:
            self._woken.set()

    def stop(self, *, timeout_seconds: float = 5.0) -> None:
        """Stop the loop, wait for it to end, and call `finish`."""
        self.request_stop()
        if self._thread is not None:
            self._thread.join(timeout_seconds)
        self.finish()

    def _loop(self) -> None:
        # A random first pause spreads out copies that start at the same time.
        pause = random.uniform(0, min(self.pause_seconds, 1.0))  # noqa: S311 - jitter
        while self._wait_for_next_pass(pause):
            started_at = time.monotonic()
            try:
                result = self.run_once()
            except DatabaseRewound:  # It has been logged once.
                pause = self.pause_seconds
                continue
            except Exception as error:
                self.failures += 1
                max_pause = max(self.pause_seconds, MAX_BACKOFF_SECONDS)
                pause = min(self.pause_seconds * 2 ** min(self.failures, 10), max_pause)
                log.warning(
                    "A background job failed and will be retried.",
                    extra={
                        "verb": "service_failed",
                        "name_": self.name,
                        "error": type(error).__name__,
                        "times": self.failures,
                    },
                    exc_info=not isinstance(error, TRANSIENT_ERRORS),
                )
                continue
            self.failures = 0
            self.passes += 1
            if self.on_pass is not None:
                self.on_pass(result)
            elapsed = time.monotonic() - started_at
            pause = 0.0 if result.get("more") else self.next_pause(elapsed)

    def _wait_for_next_pass(self, pause_seconds: float) -> bool:
        """Wait until the next pass is due. Return False if the job must stop instead."""
        if not self._stopping.wait(pause_seconds) and pause_seconds and self._woken is not None:
            self._woken.wait()
            self._woken.clear()
        return not self._stopping.is_set()

    def next_pause(self, took_seconds: float) -> float:
        """Return the seconds to wait after a pass that took `took_seconds`."""
        pause = max(self.pause_seconds - took_seconds, self.pause_seconds / 5)
        return pause * random.uniform(0.8, 1.2)  # noqa: S311 - jitter


class JobGroup:
    """A group of background jobs that start and stop together."""

    def __init__(self, jobs: Sequence[BackgroundJob]) -> None:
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

    def run_once(self) -> dict[str, Mapping[str, int]]:
        """Run one pass of each job in order, and return the results by job name."""
        return {job.name: job.run_once() for job in self.jobs}
