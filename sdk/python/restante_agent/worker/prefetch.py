"""Prefetching: how many events to ask for beyond those that the worker can start at once.

The server decides which events may wait for a handler.

This module does no I/O. Times are monotonic seconds, and the caller does the locking.
"""

from __future__ import annotations

import math
from collections import deque

from restante_agent.job.outcomes import RELEASE_DELAY_SECONDS
from restante_agent.types import ClaimedEvent
from restante_agent.types.outcomes import Release
from restante_agent.worker.delivery import WorkerDelivery

MAX_PREFETCH = 250
"""Four workers with full claims fit into the default `max_in_flight` of an agent."""
HOLD_SECONDS = 0.1
"""How long a claimed event may wait for a handler before it is released."""
FILL_FRACTION = 0.75
"""A claim fills only this part of `HOLD_SECONDS`, so that small delays release nothing."""


class Prefetcher:
    """Decides the `prefetch` of each claim, and holds the events that wait for a handler."""

    def __init__(self, *, enabled: bool) -> None:
        self.waiting: deque[WorkerDelivery] = deque()
        self._release_at = math.inf
        self._ceiling = MAX_PREFETCH if enabled else 0
        self._last_claimed = 0
        self._handled, self._handler_seconds = 0, 0.0  # Since the last claim that got events.

    def count_extra(self, free: int) -> int:
        """Return how many events to ask for beyond one for each of the `free` idle handlers."""
        if not self._handled:
            return 0
        seconds_each = max(self._handler_seconds / self._handled, 1e-9)
        fitting = int(free * HOLD_SECONDS * FILL_FRACTION / seconds_each)
        return max(0, min(self._ceiling, 2 * self._last_claimed, fitting) - free)

    def record_claim(self, count: int, now: float) -> None:
        """Record that a claim's response arrived at `now`, with `count` events."""
        self._last_claimed, self._release_at = count, now + HOLD_SECONDS
        if count:
            self._handled, self._handler_seconds = 0, 0.0

    def record_handled(self, seconds: float) -> None:
        """Record how long one event occupied its handler."""
        self._handled += 1
        self._handler_seconds += seconds

    def release_at(self) -> float:
        """Return when the waiting events must be released, or infinity if there are none."""
        return self._release_at if self.waiting else math.inf

    def take_all(self) -> list[WorkerDelivery]:
        """Remove and return the waiting events. The next claim prefetches nothing."""
        deliveries, self._last_claimed = list(self.waiting), 0
        self.waiting.clear()
        return deliveries


def make_untried_release(event: ClaimedEvent) -> Release:
    """Return the release for an event that no handler has started. It does not count an attempt.

    The server quarantines an event after `max_releases` undelayed releases in a row, and that limit
    can be 1. So only an event's first release has no delay, which notifies other workers soonest.
    """
    was_released_before = event.claim_generation > event.attempts
    return Release(RELEASE_DELAY_SECONDS if was_released_before else None)
