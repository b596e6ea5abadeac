"""The queue of finished events, which sends their settlements in batches and retries them.

A batch normally travels with the next claim. `Settler.run` sends the events that no claim takes in
time. Turns, questions, large results and refused settlements get a request of their own.
"""

from __future__ import annotations

import math
import sqlite3
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from random import Random

from restante_agent import _json, errors
from restante_agent._internal.clock import SLICE_SECONDS
from restante_agent._internal.http import choose_requested_wait
from restante_agent._internal.logs import log
from restante_agent.client import AsyncApi
from restante_agent.resources.leases import decode_results
from restante_agent.types import Settlement, SettleResult, StopReason
from restante_agent.types.outcomes import (
    Ack,
    Action,
    AnyRelease,
    AttemptFailed,
    Outage,
    Reject,
    Turn,
)
from restante_agent.worker import actions
from restante_agent.worker.delivery import WorkerDelivery
from restante_agent.worker.journal import Journal
from restante_agent.worker.prefetch import make_untried_release
from restante_agent.worker.renewer import LeaseRenewer
from restante_agent.worker.state import Outcome, WorkerState

FLUSH_SECONDS = 0.05
"""How long a finished event waits for a claim to carry its settlement."""
MAX_BATCH_SIZE = 1000
MAX_BATCH_BYTES = 512 * 1024
"""Half of nginx's default limit. If a batch is refused anyway, its events are sent one by one."""
MAX_ITEM_BYTES = 64 * 1024
"""A larger settlement gets a request of its own."""
ITEM_OVERHEAD_BYTES = 200
MAX_RETRY_SECONDS = 5.0


@dataclass(slots=True, eq=False)
class Finished:
    """An event whose settlement the server has not confirmed yet.

    Attributes:
        size: An upper bound for the bytes that it adds to a batch.
        send_at: When `Settler.run` sends it, in monotonic seconds.
        alone: It needs a request of its own.
        known: Its result comes from the journal, and the handler did not run.
        failures: The number of requests for it that failed.
        sent_generation: The claim generation of its last request.
        stale_generation: The last generation that the server has refused.

    """

    delivery: WorkerDelivery
    action: Action
    size: int
    send_at: float
    alone: bool
    known: bool = False
    failures: int = 0
    sent_generation: int = 0
    stale_generation: int = 0


class Settler:
    """Holds and settles a worker's finished events. It retries until their leases are lost."""

    def __init__(
        self,
        client: AsyncApi,
        state: WorkerState,
        journal: Journal,
        renewer: LeaseRenewer,
        run_io: Callable[[Callable[[], None]], Awaitable[None]],
    ) -> None:
        self._client = client.with_options(max_retries=0)
        self._state, self._journal, self._renewer, self._run_io = state, journal, renewer, run_io
        self._ready: list[Finished] = []  # The next claim may carry these. Oldest first.
        self._retries: list[Finished] = []
        self._sending = 0
        self.is_giving_up = False  # Set at the end of a shutdown.

    @property
    def backlog(self) -> int:
        """The number of finished events that the next claim cannot carry."""
        return len(self._retries) + self._sending

    async def settle(
        self, delivery: WorkerDelivery, action: Action, *, known: bool = False
    ) -> None:
        """Queue a settlement, or send it now if it cannot be part of a batch.

        A successful result is journaled before the ack, so a lost ack does not repeat the work.
        A turn is not journaled: if its event comes again, none of the turn was applied.
        """
        if isinstance(action, Ack) and not known:
            try:
                self._journal.add(delivery.event.event_id, action.result, sync=False)
            except (sqlite3.Error, OSError) as error:
                self._on_journal_error(error)
        state, size = self._state, _measure(action)
        has_progress = delivery.unsent_progress is not None
        alone = size > MAX_ITEM_BYTES or actions.needs_more_scopes(action) or has_progress
        send_at = state.clock.monotonic() + FLUSH_SECONDS
        item = Finished(delivery, action, size, send_at, alone, known)
        if alone:
            await self._send([item])
            return
        with state.changed:
            self._ready.append(item)
            if len(self._ready) == 1:  # `run` starts its timer.
                state.changed.notify_all()

    def release_untried(self, deliveries: Sequence[WorkerDelivery]) -> None:
        """Release events that no handler has started, at once. The caller holds `changed`."""
        for delivery in deliveries:
            release = make_untried_release(delivery.event)
            self._ready.append(Finished(delivery, release, _measure(release), 0.0, alone=False))
        if deliveries:
            self.flush()

    def flush(self) -> None:
        """Send the queued settlements without waiting for a claim. The caller holds `changed`."""
        if self._ready and self._ready[-1].send_at > -math.inf:
            for item in self._ready:
                item.send_at = -math.inf
            self._state.changed.notify_all()

    async def run(self) -> None:
        """Send the settlements that are due, until the worker is closed."""
        state = self._state
        while not state.closed:
            with state.changed:
                if not (batch := self._take_due()):
                    times = [item.send_at for item in self._ready[:1] + self._list_retries()]
                    delay = min(times, default=math.inf) - state.clock.monotonic()
                    await state.wait(min(delay, SLICE_SECONDS) if times else None)
                    continue
                self._sending = len(batch)
            await self._send(batch)
            with state.changed:
                self._sending = 0
                state.changed.notify_all()

    def take_batch(self) -> list[Finished]:
        """Remove and return a batch for a claim. Pass it to `on_results` or `on_error` afterwards."""
        with self._state.changed:
            batch = _fill_batch(self._ready)
            del self._ready[: len(batch)]
        return batch

    async def prepare(self, batch: Sequence[Finished]) -> list[Settlement]:
        """Sync the journal to disk if the batch has acks, and return the settlements to send."""
        if any(isinstance(item.action, Ack) for item in batch):
            await self._write_journal(self._journal.sync)
        for item in batch:
            item.sent_generation = item.delivery.generation
        return [
            Settlement(
                item.delivery.event.event_id, item.sent_generation, item.action, item.delivery.run
            )
            for item in batch
            if not isinstance(item.action, Turn)
        ]

    def on_results(self, batch: Sequence[Finished], results: Sequence[SettleResult]) -> None:
        """Finish the events that the server settled, and send the others again one by one."""
        by_id = {result.event_id: result for result in results}
        with self._state.changed:
            for item in batch:
                result = by_id.get(item.delivery.event.event_id)
                if result is not None and result.error is None:
                    if result.status == "quarantined":
                        actions.log_quarantine(item.delivery.event)
                    self._finish(item, actions.get_outcome(item.action))
                elif result is not None and isinstance(
                    result.error, errors.StaleClaim | errors.NotFound
                ):
                    self._on_stale(item, result.error)
                else:
                    self._retry([item], delay=0.0, alone=True)

    def on_error(self, batch: Sequence[Finished], error: BaseException) -> None:
        """Handle the failure of a claim or settle request that carried `batch`."""
        if not batch:
            return
        if isinstance(error, errors.CursorGone):  # Only the claim failed.
            self.on_results(batch, decode_results(error.member("results") or []))
            return
        with self._state.changed:
            if isinstance(error, actions.RETRIED_ERRORS) and not is_refused_batch(error):
                delay = self._record_failure(batch, error)
                self._retry(batch, delay=delay, alone=is_internal_error(error))
            else:
                self._retry(batch, delay=0.0, alone=isinstance(error, errors.RestanteError))

    def _take_due(self) -> list[Finished]:
        state = self._state
        now = state.clock.monotonic()
        if self._ready and (state.stopping or self._ready[0].send_at <= now):
            return self.take_batch()
        for item in [item for item in self._retries if item.failures and self.is_giving_up]:
            self._retries.remove(item)
            self._finish(item, Outcome.UNSETTLED)
            state.changed.notify_all()
        due = [item for item in self._list_retries() if item.send_at <= now]
        batch = _fill_batch([item for item in due if not item.alone]) or due[:1]
        self._retries = [item for item in self._retries if item not in batch]
        return batch

    def _list_retries(self) -> list[Finished]:
        """Return the settlements to send again, except those that wait for a resumption."""
        if not self._retries:
            return []
        expired = set(self._state.leases.find_expired(self._state.clock.monotonic()))
        return [item for item in self._retries if item.delivery not in expired]

    async def _send(self, batch: list[Finished]) -> None:
        settlements = await self.prepare(batch)
        if len(batch) == 1:
            await self._send_alone(batch[0])
            return
        try:
            results = await self._client.leases.settle(settlements)
        except errors.RestanteError as error:
            self.on_error(batch, error)
        else:
            self._state.downtime.record_success()
            self.on_results(batch, results)

    async def _send_alone(self, item: Finished) -> None:
        """Send the event's unsent progress, and then its settlement."""
        delivery, changed = item.delivery, self._state.changed
        if delivery.unsent_progress is not None:
            await self._renewer.renew(delivery, self._client)
        try:
            outcome = await actions.settle_once(self._client, delivery, item.action)
        except (errors.StaleClaim, errors.NotFound, errors.TurnConflict) as error:
            with changed:
                self._on_stale(item, error)
            return
        except actions.RETRIED_ERRORS as error:
            with changed:
                self._retry([item], delay=self._record_failure([item], error), alone=item.alone)
            return
        except errors.RestanteError as error:
            log.warning("Settling failed event_id=%s error=%s", delivery.event.event_id, error)
            outcome = Outcome.UNSETTLED
        self._state.downtime.record_success()
        if isinstance(item.action, Ack) and outcome is Outcome.REJECTED:
            # The server refused the result, so a redrive must run the handler again.
            await self._write_journal(partial(self._journal.forget, delivery.event.event_id))
        with changed:
            self._finish(item, outcome)

    def _record_failure(self, batch: Sequence[Finished], error: errors.RestanteError) -> float:
        """Count a failed request, and return the seconds to wait before the next."""
        failures = max(item.failures for item in batch)
        if not self._state.downtime.record_failure(error) and not failures:
            message = "Settling failed and will be retried event_id=%s count=%d error=%s"
            log.warning(message, batch[0].delivery.event.event_id, len(batch), error)
        for item in batch:
            item.failures += 1
        return choose_retry_delay(error, failures, self._state.random)

    def _retry(self, batch: Sequence[Finished], *, delay: float, alone: bool) -> None:
        send_at = self._state.clock.monotonic() + delay
        for item in batch:
            item.send_at, item.alone = send_at, alone
            if item.failures and item.delivery.stop_reason is StopReason.LEASE_LOST:
                self._finish(item, Outcome.UNSETTLED)
            else:
                self._retries.append(item)
        self._state.changed.notify_all()

    def _finish(self, item: Finished, outcome: Outcome) -> None:
        is_known = item.known and outcome is Outcome.ACKED
        failure = actions.find_failure(item.action)
        self._state.finish(item.delivery, Outcome.KNOWN if is_known else outcome, failure)

    def _on_stale(self, item: Finished, error: errors.ApiError) -> None:
        """Send a refused settlement again after a resumption, or finish it if that has failed."""
        reason = error.reason if isinstance(error, errors.StaleClaim) else None
        is_lost = (
            item.delivery.stop_reason is StopReason.LEASE_LOST
            or reason == "released"
            or isinstance(error, errors.NotFound)
        )
        if not is_lost and item.stale_generation != item.sent_generation:
            item.stale_generation = item.sent_generation
            self._renewer.plan_resumption(item.delivery)
            self._retry([item], delay=0.0, alone=item.alone)
            return
        # After a lost response, the lease may have ended because the first request succeeded.
        own_reason = "quarantined" if isinstance(item.action, Reject) else "released"
        if item.failures and isinstance(item.action, AnyRelease | Reject) and reason == own_reason:
            self._finish(item, actions.get_outcome(item.action))
        else:
            item.delivery.stop(StopReason.LEASE_LOST)
            self._finish(item, Outcome.STALE)

    async def _write_journal(self, write: Callable[[], None]) -> None:
        try:
            await self._run_io(write)
        except (sqlite3.Error, OSError) as error:
            self._on_journal_error(error)

    def _on_journal_error(self, error: Exception) -> None:
        # The work is done, so the event is still settled. Then the worker stops.
        self._state.fail(
            errors.ConfigurationError(
                f"The journal of completed events cannot be written ({error}). Check the"
                " disk space and the permissions of the state directory."
            )
        )


def choose_retry_delay(error: errors.RestanteError, failures: int, random: Random) -> float:
    """Return the seconds to wait after `error`, for a request with `failures` earlier failures."""
    if wait := choose_requested_wait(error, random):
        return wait
    return random.uniform(0.1, min(MAX_RETRY_SECONDS, 2.0 ** min(failures, 10)))


def is_refused_batch(error: BaseException) -> bool:
    """Return whether a request may have failed because of the size or content of its batch."""
    return isinstance(error, errors.CONTENT_ERRORS) or (
        isinstance(error, errors.IntermediaryError) and error.status == 413
    )


def is_internal_error(error: BaseException) -> bool:
    """Return whether the server has failed. One item may be the cause, and must not block the rest."""
    return isinstance(error, errors.ApiError) and error.status == 500


def _fill_batch(items: Sequence[Finished]) -> list[Finished]:
    """Return as many of the first items as fit into one request."""
    size = 0
    for count, item in enumerate(items):
        size += item.size
        if count == MAX_BATCH_SIZE or (count and size > MAX_BATCH_BYTES):
            return list(items[:count])
    return list(items)


def _measure(action: Action) -> int:
    content: object = None
    if isinstance(action, Ack):
        content = action.result
    elif isinstance(action, Reject | Outage):
        content = action.reason
    elif isinstance(action, AttemptFailed):
        content = [action.code, action.message, action.trace, action.reference]
    return ITEM_OVERHEAD_BYTES + (0 if content is None else len(_json.dumps(content)))
