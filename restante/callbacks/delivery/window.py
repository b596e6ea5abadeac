"""Track the open requests of one callback, and decide how many more it may get.

A callback that is approved, resumed or has recovered starts with one request at a time. The window
doubles after each batch that is answered quickly.

A slow request does not hold back other events. But an endpoint with a single thread would queue
them until they time out. So beside a slow request, the endpoint must first show that it has room,
by answering a challenge or a whole batch quickly. Within one batch, waiting for the others does not
count against a request's timeout (`RequestGroup`).
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, wait
from dataclasses import dataclass

from restante.callbacks.delivery.circuit_breaker import SLOW_SECONDS
from restante.callbacks.delivery.messages import Delivery

MAX_BATCH_SIZE = 8
"""Doubling stops at this size. Challenges can widen the window further, up to `max_in_flight`."""
POLL_SECONDS = 1.0
"""How often the relay looks for new events while it waits for slow requests."""
HEAD_START_SECONDS = 0.5
"""The time in which a new request reaches the endpoint, so that no challenge overtakes it."""
BUSY_SECONDS = 30.0
"""The pause between challenges to an endpoint that has no room and finishes no request."""


@dataclass(frozen=True, slots=True)
class FinishedRequest:
    """Whether the lease continues after a request, and the request's duration."""

    continues: bool
    seconds: float


class DeliveryWindow:
    """The requests of one lease. Only the lease's own thread uses it.

    Attributes:
        size: The number of requests that may be open at once.
        sent: The number of requests that have started.
        has_lease: False once a request has ended the lease.
        error: The first exception that a request raised.
    """

    def __init__(self, size: int, limit: int, clock: Callable[[], float]) -> None:
        self.size, self.sent = size, 0
        self.has_lease = True
        self.error: BaseException | None = None
        self.opened_at = self.renewed_at = clock()
        self._limit, self._clock = limit, clock
        self._running: dict[Future[FinishedRequest], Delivery] = {}
        self._busy_until = -math.inf
        self._has_answered = False

    @property
    def running(self) -> list[Delivery]:
        """The deliveries whose requests are open, oldest first."""
        return list(self._running.values())

    @property
    def room(self) -> int:
        """The number of requests that may start without a challenge."""
        if self._running and not self._has_answered:
            return 0
        return max(0, self.size - len(self._running))

    @property
    def is_endpoint_busy(self) -> bool:
        """Whether a recent challenge has shown that the endpoint has no room."""
        return self._clock() < self._busy_until

    def record_challenge(self, *, is_answered: bool) -> None:
        """Make room for at least one request after an answer, and halve the window otherwise."""
        if is_answered:
            self.size, self._has_answered = max(self.size, len(self._running) + 1), True
        else:
            self.size, self._busy_until = max(1, self.size // 2), self._clock() + BUSY_SECONDS

    def send(
        self,
        batch: Sequence[Delivery],
        start: Callable[[Sequence[Delivery]], Sequence[Future[FinishedRequest]]],
    ) -> None:
        """Start a batch, and wait until it has ended or has turned out to be slow."""
        seconds = HEAD_START_SECONDS if self._running else SLOW_SECONDS
        futures = start(batch)
        self._running.update(zip(futures, batch, strict=True))
        self.sent += len(batch)
        is_full = len(self._running) >= self.size
        self._has_answered = not wait(futures, seconds).not_done
        if self._has_answered and is_full:
            self.size = max(self.size, min(2 * self.size, self._limit, MAX_BATCH_SIZE))
        self._collect_finished()

    def wait(self) -> None:
        """Wait until a request ends, for at most `POLL_SECONDS`."""
        wait(self._running, POLL_SECONDS, FIRST_COMPLETED)
        self._collect_finished()

    def _collect_finished(self) -> None:
        in_use = len(self._running)
        for future in [future for future in self._running if future.done()]:
            del self._running[future]
            if error := future.exception():
                self.error = self.error or error
                continue
            request = future.result()
            self.has_lease &= request.continues
            self._busy_until = -math.inf
            if request.seconds >= SLOW_SECONDS:
                self.size = min(self.size, in_use)
