"""The clock for every deadline of the agent: monotonic, and it counts the time spent in suspend.

`time.monotonic` stops while Linux or macOS sleeps, but the server's leases and tokens keep
expiring. This clock adds whatever the wall clock gains on it. A forward step of the wall clock
looks the same as a suspend, so deadlines can come early but never late.
"""

from __future__ import annotations

import time
from threading import Condition, current_thread, main_thread
from typing import NamedTuple, Protocol

import anyio

STEP_SECONDS = 0.5
"""The two system clocks must disagree by more than this to count as a step."""
SLICE_SECONDS = 1.0
"""The longest uninterrupted sleep, because the system's timers stop during suspend too."""


class _Drift(NamedTuple):
    wall_minus_monotonic: float
    skipped_seconds: float
    steps: int


# Replaced as a whole, so that no lock is needed: threads that see the same step store the same value.
_drift = _Drift(time.time() - time.monotonic(), 0.0, 0)


def elapsed_seconds() -> float:
    """Return seconds since an arbitrary start, including time spent in suspend."""
    global _drift  # noqa: PLW0603 - the system clocks belong to the whole process
    drift = _drift
    # Two readings enclose the wall clock's, so that a thread switch does not look like a step.
    before, wall, after = time.monotonic(), time.time(), time.monotonic()
    gained = wall - after - drift.wall_minus_monotonic
    lost = drift.wall_minus_monotonic - (wall - before)
    if gained > STEP_SECONDS:
        drift = _drift = _Drift(wall - after, drift.skipped_seconds + gained, drift.steps + 1)
    elif lost > STEP_SECONDS:
        drift = _drift = _Drift(wall - before, drift.skipped_seconds, drift.steps + 1)
    return after + drift.skipped_seconds


def count_steps() -> int:
    """Return how many suspends and wall clock steps `elapsed_seconds` has noticed."""
    return _drift.steps


def sleep(seconds: float) -> None:
    """Block for `seconds`, counting time spent in suspend."""
    until = elapsed_seconds() + seconds
    while (left := until - elapsed_seconds()) > 0:
        time.sleep(min(left, SLICE_SECONDS))


async def sleep_async(seconds: float) -> None:
    """Wait for `seconds`, counting time spent in suspend."""
    until = elapsed_seconds() + seconds
    await anyio.sleep(min(seconds, SLICE_SECONDS))
    while (left := until - elapsed_seconds()) > 0:  # noqa: ASYNC110 - no event marks a suspend
        await anyio.sleep(min(left, SLICE_SECONDS))


class Stopwatch:
    """Measures how long something has run, without pauses and without time spent in suspend.

    Read it at least every `SLICE_SECONDS`. A much longer gap means that the process was not running.
    """

    def __init__(self) -> None:
        self.is_paused = False
        self._seconds, self._read_at = 0.0, time.monotonic()

    def read(self) -> float:
        """Return the seconds so far."""
        earlier, self._read_at = self._read_at, time.monotonic()
        if not self.is_paused:
            self._seconds += min(self._read_at - earlier, 2 * SLICE_SECONDS)
        return self._seconds


class Clock(Protocol):
    """The worker's source of time. Tests replace it."""

    def monotonic(self) -> float:
        """Return seconds since an arbitrary start."""

    def wait(self, condition: Condition, seconds: float | None) -> None:
        """Wait on a held condition for a notification, for at most `seconds`. It may end early."""


class SystemClock:
    """The real clock."""

    def monotonic(self) -> float:
        return elapsed_seconds()

    def wait(self, condition: Condition, seconds: float | None) -> None:
        if current_thread() is main_thread():
            # Signal handlers run only in this thread, and on Windows they do not interrupt a wait.
            seconds = SLICE_SECONDS if seconds is None else min(seconds, SLICE_SECONDS)
        condition.wait(seconds)
