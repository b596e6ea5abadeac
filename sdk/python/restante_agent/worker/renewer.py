"""Renew leases as they become due, and stop the handlers whose lease is lost."""

from __future__ import annotations

import logging

from restante_agent.api_types.leases import Renew, Settlement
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
from restante_agent.messages import NO_RETRY
from restante_agent.worker.backoff import AccessLog
from restante_agent.worker.delivery import Delivery, StopReason
from restante_agent.worker.state import WorkerState

log = logging.getLogger("restante_agent")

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
            await self._state.pause(WATCH_SECONDS)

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
        except RestanteError as error:
            self._on_failure(error, f"event_id={event_id}")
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
        except RestanteError as error:
            self._on_failure(error, f"count={len(batch)}")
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

    def _on_failure(self, error: RestanteError, log_fields: str) -> None:
        if isinstance(error, ACCESS_ERRORS):
            self._access.denied(error)
        elif not self._state.downtime.record_failure(error):
            log.warning("Renewal failed %s error=%s", log_fields, error)

    def _on_renewed(self, delivery: Delivery, since: float, remaining_ms: float) -> None:
        self._access.granted()
        self._state.downtime.record_success()
        with self._state.changed:
            self._state.leases.extend(delivery, since=since, remaining_seconds=remaining_ms / 1000)

    def _on_lost(self, delivery: Delivery, error: ApiError) -> None:
        reason = error.reason if isinstance(error, StaleClaim) else error.slug
        log.warning("Lease lost event_id=%s reason=%s", delivery.event.event_id, reason)
        delivery.stop(StopReason.LEASE_LOST)
