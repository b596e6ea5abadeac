"""Renew leases as they become due, and resume those that ran out during a sleep or an outage.

Only the server decides that a lease is lost. While a lease has run out, the worker claims nothing
new and pauses the handler. A handler that cannot be paused is stopped once a request has failed,
unless it only waits in a step.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any

from restante_agent import errors
from restante_agent._internal.clock import count_steps
from restante_agent._internal.logs import log
from restante_agent.auth.login import LoginCredentials
from restante_agent.client import AsyncApi
from restante_agent.types import Renew, Settlement, StopReason
from restante_agent.worker.backoff import AccessLog
from restante_agent.worker.delivery import WorkerDelivery
from restante_agent.worker.state import WorkerState

WATCH_SECONDS = 0.2
"""The interval of the check for a suspend and for expired leases."""
MAX_BATCH_SIZE = 100


class LeaseRenewer:
    """Keeps a worker's leases, and pauses or stops the handlers that have none."""

    def __init__(
        self,
        client: AsyncApi,
        state: WorkerState,
        *,
        consumer: str,
        lease_seconds: int,
        give_up_seconds: float | None = None,
    ) -> None:
        # No retries and a short timeout: a request that hangs must leave time for the next one.
        read_seconds = max(1.0, min(10.0, lease_seconds / 10))
        self.client = client.with_options(max_retries=0, timeout=read_seconds)
        self._state, self._lease_seconds = state, lease_seconds
        self._access = AccessLog("renewing leases")
        self._consumer, self._give_up_seconds = consumer, give_up_seconds
        self._clock_steps, self._woke_at = count_steps(), -math.inf
        self._failing_since: float | None = None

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
            self.check_leases()
            await self._state.pause(WATCH_SECONDS)

    async def renew_due(self) -> None:
        """Resume or renew all leases that are due, in batches."""
        with self._state.changed:
            now = self._state.clock.monotonic()
            due = self._state.leases.take_due(now)
            expired = set(self._state.leases.find_expired(now))
        live = [delivery for delivery in due if delivery not in expired]
        if len(live) == 1:
            await self.renew(live[0])
        else:
            for start in range(0, len(live), MAX_BATCH_SIZE):
                await self._renew_batch(live[start : start + MAX_BATCH_SIZE])
        for claim_id in {delivery.claim_id for delivery in expired.intersection(due)}:
            await self._resume(claim_id)
        self.check_leases()

    async def renew(self, delivery: WorkerDelivery, client: AsyncApi | None = None) -> None:
        """Renew one lease with its unsent progress and run. Failures are logged, not raised."""
        event_id, progress = delivery.event.event_id, delivery.unsent_progress
        sent_at, run = self._state.clock.monotonic(), delivery.unsent_run
        try:
            renewed = await (client or self.client).renew(
                event_id,
                delivery.generation,
                lease_seconds=self._lease_seconds,
                progress=progress,
                run=run,
            )
        except (errors.StaleClaim, errors.NotFound):
            self.plan_resumption(delivery)
        except errors.CONTENT_ERRORS as error:
            log.warning(
                "The server rejected the progress report event_id=%s error=%s", event_id, error
            )
            delivery.unsent_progress, delivery.sent_run = None, run
        except errors.RestanteError as error:
            self._on_failure(error, [delivery], sent_at)
        else:
            if delivery.unsent_progress is progress:
                delivery.unsent_progress = None
            delivery.sent_run = run or delivery.sent_run
            self._on_renewed(delivery, renewed.sent_at, renewed.raw)

    def plan_resumption(self, delivery: WorkerDelivery) -> None:
        """Treat a lease as run out, because the server has refused its generation."""
        state = self._state
        with state.changed:
            self._failing_since = None
            state.leases.extend(delivery, since=state.clock.monotonic(), remaining_seconds=0)
            state.changed.notify_all()

    def check_leases(self) -> None:
        """Pause, continue or stop each handler according to its lease."""
        state = self._state
        with state.changed:
            now = self._read_clock()
            expired = set(state.leases.find_expired(now))
            may_pause = bool(expired) and not self._is_login_in_use()
            for delivery in state.leases.deliveries():
                delivery.set_paused(may_pause and delivery in expired)
                if delivery.wants_renewal and delivery not in expired:
                    delivery.wants_renewal = False
                    state.leases.make_due(delivery, now)
                    state.changed.notify_all()
            is_failing = self._failing_since is not None
            working = [d for d in expired if not (d.can_pause or d.waits_for_steps)]
        for delivery in working if is_failing else ():
            delivery.stop(StopReason.LEASE_EXPIRED)

    def _is_login_in_use(self) -> bool:
        """Return whether a command may hold the login's lock, which resuming needs for a token."""
        credentials = self.client.session.credentials
        return isinstance(credentials, LoginCredentials) and credentials.store.is_locked_elsewhere()

    def _read_clock(self) -> float:
        """Return the time. After a sleep, forget earlier failures and confirm all leases."""
        state = self._state
        with state.changed:
            now = state.clock.monotonic()
            if (steps := count_steps()) != self._clock_steps:
                log.info("The machine was suspended or its clock was set. Confirming all leases.")
                now = self._woke_at = state.clock.monotonic()
                self._clock_steps, self._failing_since = steps, None
                for delivery in state.leases.deliveries():
                    state.leases.make_due(delivery, now)
                state.changed.notify_all()
        return now

    async def _resume(self, claim_id: str) -> None:
        """Get back the leases of one claim, and stop the handlers that get none."""
        state = self._state
        with state.changed:
            sent_at = self._read_clock()
            held = state.leases.find_held(claim_id)
        try:
            claim = await self.client.leases.resume(
                claim_id,
                {delivery.event.event_id: delivery.generation for delivery in held},
                running=state.list_running(claim_id),
                consumer=self._consumer,
                lease_seconds=self._lease_seconds,
            )
        except errors.RestanteError as error:
            self._on_failure(error, held, sent_at)
            return
        self._on_success()
        events, lost = {event.event_id: event for event in claim.events}, []
        with state.changed:
            for delivery in held:
                if delivery not in state.leases or delivery.claim_id != claim_id:
                    continue
                if event := events.get(delivery.event.event_id):
                    state.resume_lease(delivery, event, claim)
                elif not state.is_claiming:  # Otherwise this worker's own claim may have taken it.
                    lost.append(delivery)
        for delivery in lost:
            log.warning(
                "The lease cannot be resumed, because the event has ended or has another holder event_id=%s",
                delivery.event.event_id,
            )
            delivery.stop(StopReason.LEASE_LOST)
        with state.changed:
            state.changed.notify_all()

    async def _renew_batch(self, batch: list[WorkerDelivery]) -> None:
        sent_at, seconds = self._state.clock.monotonic(), self._lease_seconds
        renewals = [
            Settlement(
                d.event.event_id, d.generation, Renew(seconds, d.unsent_progress), d.unsent_run
            )
            for d in batch
        ]
        try:
            results = await self.client.leases.settle(renewals)
        except errors.CONTENT_ERRORS:  # Some event's progress is invalid. Renew singly to find it.
            for delivery in batch:
                await self.renew(delivery)
        except errors.RestanteError as error:
            self._on_failure(error, batch, sent_at)
        else:
            by_id = {result.event_id: result for result in results}
            for delivery, renewal in zip(batch, renewals, strict=True):
                if (result := by_id.get(delivery.event.event_id)) is None:
                    continue
                if result.error is None:
                    delivery.sent_run = renewal.run or delivery.sent_run
                    self._on_renewed(delivery, sent_at, result.raw)
                else:
                    self.plan_resumption(delivery)

    def _on_failure(
        self, error: errors.RestanteError, batch: list[WorkerDelivery], sent_at: float
    ) -> None:
        state, now = self._state, self._read_clock()
        if sent_at < self._woke_at:  # A request that a sleep has interrupted proves nothing.
            return
        since = self._failing_since = self._failing_since or sent_at
        if isinstance(error, errors.ACCESS_ERRORS):
            self._access.denied(error)
            if not (isinstance(error, errors.ApiError) and error.slug.startswith("signature-")):
                for delivery in batch:
                    delivery.stop(StopReason.ACCESS_DENIED)
            gives_up = not state.should_wait_for_access(error)
        else:
            if not state.downtime.record_failure(error):
                log.warning("Renewal failed count=%d error=%s", len(batch), error)
            limit = self._give_up_seconds if isinstance(error, errors.TRANSIENT_ERRORS) else 0
            gives_up = limit is not None and now - since >= limit
        if gives_up and not any(delivery.lease_remaining_ms for delivery in batch):
            state.fail(error)

    def _on_success(self) -> None:
        self._failing_since = None
        self._access.granted()
        self._state.downtime.record_success()

    def _on_renewed(
        self, delivery: WorkerDelivery, since: float, result: Mapping[str, Any]
    ) -> None:
        self._on_success()
        # The API guarantees only `status` in a batch result.
        seconds = result.get("lease_remaining_ms", self._lease_seconds * 1000) / 1000
        with self._state.changed:
            self._state.leases.extend(delivery, since=since, remaining_seconds=seconds)
            self._state.changed.notify_all()
        is_replaced = delivery.stops_if_superseded and result.get("superseded")
        if result.get("cancel_requested") or is_replaced:
            delivery.stop(StopReason.CANCEL_REQUESTED)
        delivery.renewed_at = since
