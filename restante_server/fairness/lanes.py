"""The queues in which a tenant's requests wait for their turn."""

from __future__ import annotations

import threading
from collections.abc import Callable
from enum import Enum
from math import inf
from typing import NamedTuple

from restante_server.fairness.load import LoadTable
from restante_server.fairness.semaphore import FairSemaphore, Owner

CPU_WEIGHT = 8
"""The load of one busy core. Requests that never wait queue in their sockets, where none is counted."""
RECHECK_SECONDS = 0.05
"""How often the first request in a lane checks whether its tenant is still being paced."""
SHORT_QUEUE = 4
SHORT_QUEUE_REST_SECONDS = 1.0
"""The longest rest of a lane with a short queue, so that a few clients are slowed but never refused."""


class LaneRules(NamedTuple):
    """The limits of one kind of lane.

    Attributes:
        label: The lane's name in metrics.
        weight: How many requests each of its requests counts as in the tenant's load.
        max_running: How many requests may run at once.
        max_running_paced: The same, while the tenant is paced.
        max_rest_seconds: The longest time for which a paced lane starts no request.
        max_delay_seconds: The wait after which a request starts even though its lane rests.
    """

    label: str
    weight: int
    max_running: float
    max_running_paced: int
    max_rest_seconds: float
    max_delay_seconds: float = inf


class LaneKind(Enum):
    """A tenant has one lane of each kind, so that its cheap requests do not wait for its costly ones."""

    SETTLE = LaneRules("settle", 1, inf, 4, 0.5)
    NORMAL = LaneRules("normal", 1, inf, 4, 1.0)
    BULK = LaneRules("bulk", 16, 4, 1, 30.0)
    SOURCE = LaneRules("source", 4, 8, 1, 2.5, max_delay_seconds=2.5)
    """Inbound webhooks. A burst must get through in time, because providers may not retry."""
    CONSOLE = LaneRules("console", 4, 6, 1, 2.0)
    """The pages of signed-in members, who need them most when their tenant's other lanes are full."""
    ANONYMOUS = LaneRules("anonymous", 8, inf, 2, 1.0)
    """Requests without valid credentials, which are paced even on a single busy connection."""
    UPLOAD = LaneRules("upload", 8, 1, 1, 0.001)
    """The pieces of large webhooks before their verification. Rests are short, or providers time out."""
    HEALTH = LaneRules("health", 8, inf, 2, 1.0)
    """Health checks and metrics, which must not wait behind other anonymous requests."""
    TOKEN = LaneRules("token", 0, 6, 6, 0.0)
    """The check of a new token or a webhook's signature, which finds the tenant. It is never paced."""


class Lane:
    """One tenant's requests of one kind in this process. Its principals take turns.

    While the tenant is heavy (see `LoadTable.is_heavy`), the lane is paced: it runs few requests at
    once, and rests after each one.

    Args:
        rules: The lane's limits.
        loads: The table to which the lane reports its load.
        row: The tenant's row in that table.
        share: The fraction of the time for which a paced lane may run. With 1, it is never paced.
        clock: Returns monotonic seconds.
    """

    def __init__(
        self, rules: LaneRules, loads: LoadTable, row: int, share: float, clock: Callable[[], float]
    ) -> None:
        self._rules, self._loads, self._row = rules, loads, row
        self._share, self._clock = share, clock
        self._mutex = threading.Lock()
        self._front = FairSemaphore(1)  # Its holder is the next to start.
        self._finished = threading.Event()
        self.queued = self.running = 0
        self.max_queued = inf
        """The length of the queue from which an owner can have only one request in it."""
        self.rests_until = 0.0
        self._reported_at = self._charged_until = clock()

    def is_paced(self) -> bool:
        """Return whether the lane must make room for a lighter tenant."""
        return self._share < 1 and self._loads.is_heavy(self._row, self._clock())

    def try_start(self) -> bool:
        """Start a request if it does not have to wait, and return whether it has started."""
        with self._mutex:
            return not self.queued and self._start_if_allowed()

    def wait_to_start(self, owner: Owner, timeout: float) -> bool:
        """Start a request when its turn comes. Return False after `timeout` seconds, or if full."""
        if self.queued >= self.max_queued and self._front.is_waiting(owner):
            return False
        queued_at = self._clock()
        self._count_queued(1)
        try:
            if not self._front.acquire(owner, timeout=timeout):
                return False
            try:
                return self._wait_at_front(queued_at, queued_at + timeout)
            finally:
                self._front.release(owner)
        finally:
            self._count_queued(-1)

    def finish(self, cpu_seconds: float, extra_rest_seconds: float) -> None:
        """End a running request. A paced lane then rests, in proportion to the time it has run."""
        with self._mutex:
            now = self._report_load()
            self.running -= 1
            self._loads.add(self._row, CPU_WEIGHT, cpu_seconds, now)
            ran_seconds, self._charged_until = now - self._charged_until, now
            if self.is_paced():
                rest = max(ran_seconds, cpu_seconds) * (1 / self._share - 1) + extra_rest_seconds
                longest = self._rules.max_rest_seconds
                if self.queued <= SHORT_QUEUE:
                    longest = min(longest, SHORT_QUEUE_REST_SECONDS)
                self.rests_until = min(max(self.rests_until, now) + rest, now + longest)
        if self.queued:
            self._finished.set()

    def _wait_at_front(self, queued_at: float, deadline: float) -> bool:
        while True:
            self._finished.clear()
            with self._mutex:
                if self._clock() - queued_at >= self._rules.max_delay_seconds:
                    self.rests_until = 0.0
                if self._start_if_allowed():
                    return True
            now = self._clock()
            if now >= deadline:
                return False
            until = self.rests_until if self.rests_until > now else deadline
            self._finished.wait(min(until - now, RECHECK_SECONDS))

    def _start_if_allowed(self) -> bool:
        now = self._report_load()
        if self.is_paced():
            if now < self.rests_until or self.running >= self._rules.max_running_paced:
                return False
        elif self.running >= self._rules.max_running:
            return False
        if not self.running:
            self._charged_until = now
        self.running += 1
        return True

    def _count_queued(self, change: int) -> None:
        with self._mutex:
            self._report_load()
            self.queued += change

    def _report_load(self) -> float:
        """Add the time since the last report to the tenant's load, and return the current time."""
        now = self._clock()
        if requests := self.queued + self.running:
            self._loads.add(self._row, requests * self._rules.weight, now - self._reported_at, now)
        self._reported_at = now
        return now
