"""Lease renewal: which leases are due, how they are renewed, and when they count as expired."""

from __future__ import annotations

import logging
import math
from dataclasses import dataclass
from random import Random
from typing import TYPE_CHECKING

from restante_agent.api_types import Renew, Settlement
from restante_agent.client import AsyncApi
from restante_agent.clock import count_steps
from restante_agent.errors import (
    ACCESS_ERRORS,
    CONTENT_ERRORS,
    ApiError,
    NotFound,
    RestanteError,
    StaleClaim,
)
from restante_agent.protocol.messages import NO_RETRY
from restante_agent.worker.backoff import AccessLog
from restante_agent.worker.delivery import Delivery, StopReason

if TYPE_CHECKING:
    from restante_agent.worker.state import WorkerState

log = logging.getLogger("restante_agent")

# Renewal starts after about a third of the lease, so that retries fit in before half has passed.
RENEW_MIN_FRACTION, RENEW_MAX_FRACTION = 0.28, 0.36
RETRY_FRACTION = 0.08
MIN_RETRY_SECONDS = 0.2
CONFIRM_SECONDS = 1.5
"""After a clock step, how long a renewal may take to show that a lease is still held."""
WATCH_SECONDS = 0.2
"""The interval of the check for a suspend and for expired leases."""
MAX_BATCH_SIZE = 100


class LeaseRenewer:
    """Renews a worker's leases, and stops the handlers whose lease is lost or has expired."""

    def __init__(self, client: AsyncApi, state: WorkerState, *, lease_seconds: int) -> None:
        # No retries and a short timeout: a request that hangs must leave time for the next one.
        read_seconds = max(1.0, min(10.0, lease_seconds / 10))
        self.client = client.with_options(retry=NO_RETRY, read_seconds=read_seconds)
        self._state, self._lease_seconds = state, lease_seconds
        self._access = AccessLog("renewing leases")
        self._clock_steps = count_steps()

    async def run(self) -> None:
        """Renew leases as they become due, until the worker is closed."""
        state = self._state
        while not state.closed:
            with state.changed:
                delay = state.leases.next_deadline() - state.clock.monotonic()
                if delay > 0:
                    await state.wait(delay)
                    continue
            await self.renew_due()

    async def watch_expiry(self) -> None:
        """Check for expired leases in a separate loop, which a hanging renewal cannot delay."""
        while not self._state.closed:
            self.stop_expired()
            with self._state.changed:
                await self._state.wait(WATCH_SECONDS)

    async def renew_due(self) -> None:
        """Renew all leases that are due, in batches."""
        with self._state.changed:
            due = self._state.leases.take_due(self._state.clock.monotonic())
        if len(due) == 1:
            await self.renew(due[0])
        else:
            for start in range(0, len(due), MAX_BATCH_SIZE):
                await self._renew_batch(due[start : start + MAX_BATCH_SIZE])
        self.stop_expired()

    async def renew(self, delivery: Delivery, client: AsyncApi | None = None) -> None:
        """Renew one lease with its unsent progress. Failures are logged, not raised."""
        event_id, progress = delivery.event.event_id, delivery.unsent_progress
        try:
            renewed = await (client or self.client).renew(
                event_id, delivery.generation, lease_seconds=self._lease_seconds, progress=progress
            )
        except (StaleClaim, NotFound) as error:
            self._on_lost(delivery, error)
        except CONTENT_ERRORS as error:
            log.warning(
                "The server rejected the progress report event_id=%s error=%s", event_id, error
            )
            delivery.unsent_progress = None
        except ACCESS_ERRORS as error:
            self._access.denied(error)
        except RestanteError as error:
            log.warning("Renewal failed event_id=%s error=%s", event_id, error)
        else:
            if delivery.unsent_progress is progress:
                delivery.unsent_progress = None
            self._on_renewed(delivery, renewed.sent_at, renewed.lease_remaining_ms)
            if renewed.cancel_requested:
                delivery.stop(StopReason.CANCEL_REQUESTED)

    def stop_expired(self) -> None:
        """Stop the handlers whose lease has expired, and wake all loops after a clock step."""
        state = self._state
        with state.changed:
            now = state.clock.monotonic()
            if (steps := count_steps()) != self._clock_steps:
                log.info("The machine was suspended or its clock was set. Confirming all leases.")
                self._clock_steps = steps
                state.leases.confirm_all(state.clock.monotonic())
                state.changed.notify_all()
            expired = state.leases.find_expired(now)
        for delivery in expired:
            delivery.stop(StopReason.LEASE_EXPIRED)

    async def _renew_batch(self, batch: list[Delivery]) -> None:
        sent_at, seconds = self._state.clock.monotonic(), self._lease_seconds
        renewals = [
            Settlement(item.event.event_id, item.generation, Renew(seconds, item.unsent_progress))
            for item in batch
        ]
        try:
            results = {result.event_id: result for result in await self.client.settle(renewals)}
        except CONTENT_ERRORS:  # Some event's progress is invalid. Renew singly to find it.
            for delivery in batch:
                await self.renew(delivery)
        except ACCESS_ERRORS as error:
            self._access.denied(error)
        except RestanteError as error:
            log.warning("Renewal failed count=%d error=%s", len(batch), error)
        else:
            for delivery in batch:
                if (result := results.get(delivery.event.event_id)) is None:
                    continue
                if result.error is not None:
                    self._on_lost(delivery, result.error)
                    continue
                # The API guarantees only `status` in a batch result.
                remaining_ms = result.raw.get("lease_remaining_ms", seconds * 1000)
                self._on_renewed(delivery, sent_at, float(remaining_ms))
                if result.raw.get("cancel_requested"):
                    delivery.stop(StopReason.CANCEL_REQUESTED)

    def _on_renewed(self, delivery: Delivery, since: float, remaining_ms: float) -> None:
        self._access.granted()
        with self._state.changed:
            self._state.leases.extend(delivery, since=since, remaining_seconds=remaining_ms / 1000)

    def _on_lost(self, delivery: Delivery, error: ApiError) -> None:
        reason = error.reason if isinstance(error, StaleClaim) else error.slug
        log.warning("Lease lost event_id=%s reason=%s", delivery.event.event_id, reason)
        delivery.stop(StopReason.LEASE_LOST)


@dataclass(slots=True)
class _Lease:
    delivery: Delivery
    length: float
    expires_at: float
    renew_at: float


class LeaseTable:
    """The leases that a worker holds. Times are monotonic seconds. The caller does the locking."""

    def __init__(self, *, random: Random) -> None:
        self._random = random
        self._leases: dict[Delivery, _Lease] = {}
        self._confirm_by = -math.inf

    def __len__(self) -> int:
        return len(self._leases)

    def __contains__(self, delivery: Delivery) -> bool:
        return delivery in self._leases

    def deliveries(self) -> list[Delivery]:
        return list(self._leases)

    def add(self, delivery: Delivery, *, since: float, remaining_seconds: float) -> None:
        """Track a lease that had `remaining_seconds` left at the time `since`."""
        expires_at = since + remaining_seconds
        renew_at = since + remaining_seconds * self._random.uniform(
            RENEW_MIN_FRACTION, RENEW_MAX_FRACTION
        )
        self._leases[delivery] = _Lease(delivery, remaining_seconds, expires_at, renew_at)
        delivery.extend(expires_at)

    def extend(self, delivery: Delivery, *, since: float, remaining_seconds: float) -> None:
        """Record a renewal, unless the lease was removed in the meantime."""
        if delivery in self._leases:
            self.add(delivery, since=since, remaining_seconds=remaining_seconds)

    def remove(self, delivery: Delivery) -> None:
        self._leases.pop(delivery, None)

    def confirm_all(self, now: float) -> None:
        """Make every lease due for renewal after a suspend or a step of the wall clock.

        Only the server can tell the two apart, so no lease expires for `CONFIRM_SECONDS`.
        """
        if now > self._confirm_by + CONFIRM_SECONDS:  # Repeated steps must not postpone expiry.
            self._confirm_by = now + CONFIRM_SECONDS
        for lease in self._leases.values():
            lease.renew_at = min(lease.renew_at, now)

    def take_due(self, now: float) -> list[Delivery]:
        """Return the leases to renew now, and schedule a retry in case the renewal fails."""
        due = [lease for lease in self._get_active() if lease.renew_at <= now]
        for lease in due:
            delay = 0.0 if now < self._confirm_by else lease.length * RETRY_FRACTION
            lease.renew_at = now + max(MIN_RETRY_SECONDS, delay)
        return [lease.delivery for lease in due]

    def find_expired(self, now: float) -> list[Delivery]:
        """Return the deliveries whose lease has run out and whose handler has not been told."""
        return [lease.delivery for lease in self._get_active() if self._get_expiry(lease) <= now]

    def next_deadline(self) -> float:
        """Return when the next lease is due or expires, or infinity if there is none."""
        deadlines = (min(lease.renew_at, self._get_expiry(lease)) for lease in self._get_active())
        return min(deadlines, default=math.inf)

    def _get_expiry(self, lease: _Lease) -> float:
        return max(lease.expires_at, self._confirm_by)

    def _get_active(self) -> list[_Lease]:
        ended = (StopReason.LEASE_LOST, StopReason.LEASE_EXPIRED)
        return [lease for lease in self._leases.values() if lease.delivery.stop_reason not in ended]
