"""The leases and the other state that a worker's threads or tasks share."""

from __future__ import annotations

import logging
import math
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import partial
from random import Random
from threading import Condition

import anyio

from restante_agent._internal.clock import SLICE_SECONDS, Clock
from restante_agent._internal.logs import log
from restante_agent.errors import ACCESS_ERRORS, InsufficientScope, RestanteError
from restante_agent.types import Claim, ClaimedEvent, StopReason
from restante_agent.types.outcomes import AttemptFailed
from restante_agent.worker.backoff import DowntimeLog, PollSchedule
from restante_agent.worker.delivery import WorkerDelivery
from restante_agent.worker.journal import Position
from restante_agent.worker.outage import OutageWait

# Renewal starts after about a third of the lease, so that retries fit in before half has passed.
RENEW_MIN_FRACTION, RENEW_MAX_FRACTION = 0.28, 0.36
MAX_RENEW_SECONDS = 20.0
"""The longest time between renewals. A worker learns of a cancellation only when it renews."""
RETRY_FRACTION = 0.08
MIN_RETRY_SECONDS, MAX_RETRY_SECONDS = 0.2, 5.0


@dataclass(slots=True)
class _Lease:
    delivery: WorkerDelivery
    length: float
    expires_at: float
    renew_at: float


class LeaseTable:
    """The leases that a worker holds. Times are monotonic seconds. The caller does the locking.

    A lease that has run out stays here until the server resumes it or says that it is lost.
    """

    def __init__(self, *, random: Random) -> None:
        self._random = random
        self._leases: dict[WorkerDelivery, _Lease] = {}

    def __len__(self) -> int:
        return len(self._leases)

    def __contains__(self, delivery: WorkerDelivery) -> bool:
        return delivery in self._leases

    def deliveries(self) -> list[WorkerDelivery]:
        return list(self._leases)

    def add(self, delivery: WorkerDelivery, *, since: float, remaining_seconds: float) -> None:
        """Track a lease that had `remaining_seconds` left at the time `since`."""
        expires_at = since + remaining_seconds
        wait = remaining_seconds * self._random.uniform(RENEW_MIN_FRACTION, RENEW_MAX_FRACTION)
        renew_at = since + min(wait, MAX_RENEW_SECONDS)
        self._leases[delivery] = _Lease(delivery, remaining_seconds, expires_at, renew_at)
        delivery.extend(expires_at)

    def extend(self, delivery: WorkerDelivery, *, since: float, remaining_seconds: float) -> None:
        """Record a renewal, unless the lease was removed in the meantime."""
        if delivery in self._leases:
            self.add(delivery, since=since, remaining_seconds=remaining_seconds)

    def remove(self, delivery: WorkerDelivery) -> None:
        self._leases.pop(delivery, None)

    def make_due(self, delivery: WorkerDelivery, now: float) -> None:
        """Renew a lease at once. If it has run out, also restart its backoff."""
        if lease := self._leases.get(delivery):
            lease.renew_at, lease.expires_at = now, max(lease.expires_at, now)

    def take_due(self, now: float) -> list[WorkerDelivery]:
        """Return the leases to renew or resume now, and schedule a retry in case that fails."""
        due = [lease for lease in self._get_active() if lease.renew_at <= now]
        for lease in due:
            delay = min(lease.length * RETRY_FRACTION, MAX_RETRY_SECONDS)
            if lease.expires_at <= now:  # A laptop may be awake for only a few seconds.
                delay = min((now - lease.expires_at) / 4, MAX_RENEW_SECONDS)
            lease.renew_at = now + max(MIN_RETRY_SECONDS, delay)
        return [lease.delivery for lease in due]

    def find_held(self, claim_id: str) -> list[WorkerDelivery]:
        """Return the deliveries of a claim whose leases are not lost."""
        return [item.delivery for item in self._get_active() if item.delivery.claim_id == claim_id]

    def find_expired(self, now: float) -> list[WorkerDelivery]:
        """Return the deliveries whose lease has run out and may still be resumed."""
        return [lease.delivery for lease in self._get_active() if lease.expires_at <= now]

    def next_deadline(self) -> float:
        """Return when the next lease is due, or infinity if there is none."""
        return min([lease.renew_at for lease in self._get_active()], default=math.inf)

    def _get_active(self) -> list[_Lease]:
        lost = StopReason.LEASE_LOST
        return [lease for lease in self._leases.values() if lease.delivery.stop_reason is not lost]


class Outcome(StrEnum):
    """How a delivery ended. Each value is a field of `Summary`, which describes it."""

    ACKED = "acked"
    KNOWN = "known"
    RELEASED = "released"
    FAILED = "failed"
    REJECTED = "rejected"
    STALE = "stale"
    STOPPED = "stopped"
    UNSETTLED = "unsettled"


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
        self._closing = type(changed)()
        self.schedule = PollSchedule(random=random, now=clock.monotonic())
        self.downtime = DowntimeLog(clock.monotonic)
        self.outage = OutageWait(clock.monotonic)
        self.leases = LeaseTable(random=random)
        self.lapsed_claims: set[str] = set()  # They may have attempts to get back, and no handler.
        # Unreported, and without a lease.
        self.late_failures: dict[WorkerDelivery, AttemptFailed] = {}
        self.is_claiming = False
        self.counts: Counter[str] = Counter()
        self.head: Position | None = None  # The latest known head of the inbox.
        self.has_authenticated = self.has_claimed = False
        self.stopping = self.closed = False
        self.stopped_at = 0.0
        self._stop_sources: set[str] = set()
        self.fatal_error: RestanteError | None = None
        self._waits_for_access = waits_for_access

    def add_leases(self, claim: Claim) -> list[WorkerDelivery]:
        """Start tracking the events of a claim, and return their deliveries."""
        create = partial(WorkerDelivery, claim_id=claim.claim_id, monotonic=self.clock.monotonic)
        deliveries = [create(event) for event in claim.events]
        with self.changed:
            for delivery in deliveries:
                event = delivery.event
                seconds = event.lease_remaining_ms / 1000
                self.leases.add(delivery, since=claim.sent_at, remaining_seconds=seconds)
                self._log_event(
                    "Claimed event_id=%s generation=%d", event.event_id, delivery.generation
                )
            self.counts["claimed"] += len(deliveries)
            self.changed.notify_all()
        return deliveries

    def resume_lease(self, delivery: WorkerDelivery, event: ClaimedEvent, claim: Claim) -> None:
        """Let a delivery go on under the lease that `claim` has for `event`. Hold `changed`."""
        generation, seconds = event.claim_generation, event.lease_remaining_ms / 1000
        if generation != delivery.generation:
            log.info("Resumed event_id=%s generation=%d", event.event_id, generation)
        delivery.claim_id, delivery.sent_run, delivery.has_blocked = claim.claim_id, None, False
        delivery.event = replace(
            delivery.event,
            claim_generation=generation,
            fence=event.fence,
            steps=event.steps,
            attempts=event.attempts,
            max_attempts=event.max_attempts,
        )
        self.leases.extend(delivery, since=claim.sent_at, remaining_seconds=seconds)

    def list_running(self, claim_id: str) -> list[str]:
        """Return the IDs of a claim's events whose runs may fail, or have an unreported failure."""
        with self.changed:
            deliveries = [*self.leases.deliveries(), *self.late_failures]
        return [item.event.event_id for item in deliveries if item.claim_id == claim_id]

    def finish(
        self, delivery: WorkerDelivery, outcome: Outcome, failure: AttemptFailed | None = None
    ) -> None:
        """Stop tracking an event and count its outcome. The caller holds `changed` and notifies."""
        self._log_event("Finished event_id=%s outcome=%s", delivery.event.event_id, outcome)
        self.leases.remove(delivery)
        self.schedule.lease_ended()
        self.counts[outcome] += 1
        is_lost = delivery.stop_reason is StopReason.LEASE_LOST
        if is_lost and failure:
            self.late_failures[delivery] = failure
        elif is_lost:
            self.lapsed_claims.add(delivery.claim_id)
        if is_lost or delivery.event.ordering_key is not None or outcome is Outcome.RELEASED:
            self.schedule.wake()  # The event, or the next one of its key, may be claimable now.

    def _log_event(self, message: str, *values: object) -> None:
        log.log(logging.DEBUG if self.outage.is_active else logging.INFO, message, *values)

    def stop(self, source: str = "application") -> None:
        """Stop claiming. A second call from one source also ends the wait for running handlers.

        Sources count separately, because the worker and its host can both react to one signal.
        """
        with self.changed:
            if source in self._stop_sources:
                self.stopped_at = -math.inf
            elif not self.stopping:
                self.stopped_at = self.clock.monotonic()
            self._stop_sources.add(source)
            self.stopping = True
            self.changed.notify_all()

    def close(self) -> None:
        """End the background loops."""
        for condition in (self.changed, self._closing):
            with condition:
                self.closed = True
                condition.notify_all()

    def fail(self, error: RestanteError) -> None:
        """Stop the worker and make its run raise `error`."""
        with self.changed:
            if self.fatal_error is None:
                self.fatal_error = error
                log.error("Stopping because of an error: %s", error)
            self.stop()
            self.stopped_at = -math.inf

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
        await self._wait_on(self.changed, None if seconds == math.inf else seconds)

    async def pause(self, seconds: float) -> None:
        """Wait between two periodic checks, without waking at every change of the state."""
        with self._closing:
            await self._wait_on(self._closing, seconds)

    async def _wait_on(self, condition: Condition | AsyncCondition, seconds: float | None) -> None:
        if isinstance(condition, AsyncCondition):
            await condition.wait(seconds)
        elif not self.closed:
            self.clock.wait(condition, seconds)

    async def sleep(self, seconds: float, *, unless: Callable[[], bool] = lambda: False) -> None:
        """Sleep, counting time spent in suspend. End early if `unless()` or the worker is closed."""
        deadline = self.clock.monotonic() + seconds
        with self.changed:
            while not (self.closed or unless()) and (left := deadline - self.clock.monotonic()) > 0:
                await self.wait(min(left, SLICE_SECONDS))
