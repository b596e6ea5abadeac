"""The state that a worker's threads or tasks share."""

from __future__ import annotations

import logging
import math
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from threading import Condition

import anyio

from restante_agent.api_types import ClaimedEvent
from restante_agent.clock import SLICE_SECONDS, Clock
from restante_agent.errors import ACCESS_ERRORS, InsufficientScope, RestanteError
from restante_agent.storage import Position
from restante_agent.worker.backoff import PollSchedule
from restante_agent.worker.delivery import Delivery
from restante_agent.worker.leases import LeaseTable

log = logging.getLogger("restante_agent")


@dataclass(frozen=True, slots=True)
class Summary:
    """The number of deliveries in a run, by outcome.

    Attributes:
        claimed: All deliveries.
        acked: Handled and acknowledged.
        known: Acknowledged without running the handler, because it had already succeeded.
        released: Released without an error.
        failed: Released as a failed attempt.
        rejected: Moved to quarantine.
        stale: The lease had ended before the event was settled.
        stopped: The handler stopped because the lease was lost or had expired.
        unsettled: No settle request succeeded, so the lease will expire.

    """

    claimed: int = 0
    acked: int = 0
    known: int = 0
    released: int = 0
    failed: int = 0
    rejected: int = 0
    stale: int = 0
    stopped: int = 0
    unsettled: int = 0


class AsyncCondition:
    """Replaces `threading.Condition` within one event loop, where no lock is needed."""

    def __init__(self) -> None:
        self._event = anyio.Event()

    def __enter__(self) -> None:
        pass

    def __exit__(self, *_: object) -> None:
        pass

    def notify_all(self) -> None:
        self._event.set()
        self._event = anyio.Event()

    async def wait(self, seconds: float | None) -> None:
        with anyio.move_on_after(seconds):
            await self._event.wait()


class WorkerState:
    """Shared worker state. Hold `changed` to modify it, and call `changed.notify_all` afterwards."""

    def __init__(
        self,
        *,
        clock: Clock,
        random: Random,
        changed: Condition | AsyncCondition,
        waits_for_access: bool = True,
    ) -> None:
        self.clock, self.random, self.changed = clock, random, changed
        self.schedule = PollSchedule(random=random, now=clock.monotonic())
        self.leases = LeaseTable(random=random)
        self.presumed_lost: list[Delivery] = []  # Expired locally, but perhaps not on the server.
        self.counts: Counter[str] = Counter()
        self.head: Position | None = None  # The latest known head of the inbox.
        self.has_authenticated = self.has_claimed = False
        self.stopping = self.closed = False
        self.stopped_at = 0.0
        self.fatal_error: RestanteError | None = None
        self._waits_for_access = waits_for_access

    def add_lease(self, event: ClaimedEvent, *, since: float) -> Delivery:
        """Start tracking an event that was claimed at the time `since`, and return its delivery."""
        delivery = Delivery(event, monotonic=self.clock.monotonic)
        with self.changed:
            self.leases.add(
                delivery, since=since, remaining_seconds=event.lease_remaining_ms / 1000
            )
            self.counts["claimed"] += 1
            self.changed.notify_all()
        log.info("Claimed event_id=%s generation=%d", event.event_id, event.claim_generation)
        return delivery

    def stop(self) -> None:
        """Stop claiming. A second call also ends the wait for running handlers."""
        with self.changed:
            self.stopped_at = -math.inf if self.stopping else self.clock.monotonic()
            self.stopping = True
            self.changed.notify_all()

    def fail(self, error: RestanteError) -> None:
        """Stop the worker and make its run raise `error`."""
        with self.changed:
            if self.fatal_error is None:
                self.fatal_error = error
                log.error("Stopping because of an error: %s", error)
            self.stop()

    def should_wait_for_access(self, error: RestanteError) -> bool:
        """Return whether `error` denies access that this run had before, which may be restored.

        Access that never worked points to a wrong configuration, which should end the run.
        """
        had_access = (
            self.has_claimed if isinstance(error, InsufficientScope) else self.has_authenticated
        )
        return self._waits_for_access and had_access and isinstance(error, ACCESS_ERRORS)

    async def wait(self, seconds: float | None) -> None:
        """Wait for a notification, the timeout or the end of the run. The caller holds `changed`."""
        timeout = None if seconds == math.inf else seconds
        if isinstance(self.changed, AsyncCondition):
            await self.changed.wait(timeout)
        elif not self.closed:
            self.clock.wait(self.changed, timeout)

    async def sleep(self, seconds: float, *, unless: Callable[[], bool] = lambda: False) -> None:
        """Sleep, counting time spent in suspend. End early if `unless()` or the worker is closed."""
        deadline = self.clock.monotonic() + seconds
        with self.changed:
            while not (self.closed or unless()) and (left := deadline - self.clock.monotonic()) > 0:
                await self.wait(min(left, SLICE_SECONDS))
