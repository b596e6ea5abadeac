"""Save a worker's steps. They never share a request with a renewal, so they cannot delay one."""

from __future__ import annotations

import math
from collections.abc import Callable
from contextvars import Context

from restante_agent import errors
from restante_agent._internal.event_loops import is_in_task
from restante_agent._internal.logs import log
from restante_agent.client import AsyncApi, run_blocking
from restante_agent.job.store import StepStore, Work
from restante_agent.types import Step, StopReason
from restante_agent.worker.delivery import WorkerDelivery
from restante_agent.worker.renewer import LeaseRenewer
from restante_agent.worker.settlement_queue import choose_retry_delay
from restante_agent.worker.state import WorkerState
from restante_agent.worker.step_batches import StepBatcher


class StepSaver(StepStore):
    """The store of a worker. It retries until the lease is lost or the worker is closed."""

    def __init__(
        self,
        client: AsyncApi,
        state: WorkerState,
        renewer: LeaseRenewer,
        start: Callable[[Work], None],
        call_from_anywhere: Callable[[Callable[[], None]], None],
        *,
        lease_seconds: int,
        is_async: bool,
    ) -> None:
        self._batcher = StepBatcher(client.with_options(max_retries=0))
        self._state, self._renewer, self._lease_seconds = state, renewer, lease_seconds
        self._start, self._call_from_anywhere = start, call_from_anywhere
        self._is_async = is_async

    def is_ready(self, delivery: WorkerDelivery) -> bool:
        return delivery.lease_remaining_ms > 0

    async def prepare(self, delivery: WorkerDelivery) -> None:
        await self._wait(delivery, math.inf, lambda: self.is_ready(delivery) or delivery.stopped)

    async def save(self, delivery: WorkerDelivery, step: Step) -> None:
        failures = 0
        while True:
            await self._wait(delivery, math.inf, lambda: self.is_ready(delivery))
            if await self._send(delivery, step, failures):
                return
            failures += 1

    def stop_if_shutting_down(self, delivery: WorkerDelivery) -> None:
        if self._state.stopping:
            delivery.stop(StopReason.SHUTDOWN)

    def get_grace_seconds(self, delivery: WorkerDelivery) -> float:
        return self._lease_seconds  # The handler may have given up on a function that hangs.

    def start(self, work: Work) -> None:
        def start_work() -> None:
            if self._state.closed:
                run_blocking(work())  # It only raises `Stopped`.
            else:
                self._start(work)

        if self._state.closed:  # The event loop may be gone.
            start_work()
        elif not self._is_async and not is_in_task():  # Nothing can cancel the caller's thread.
            Context().run(run_blocking, work())
        else:
            self._call_from_anywhere(start_work)

    async def _send(self, delivery: WorkerDelivery, step: Step, failures: int) -> bool:
        """Try to save a step. After a failure, wait until a retry is due, and return False."""
        state, event_id, generation = self._state, delivery.event.event_id, delivery.generation
        run = delivery.unsent_run
        try:
            renewed = await self._batcher.send(event_id, generation, step, run)
        except errors.CONTENT_ERRORS:
            raise
        except errors.RestanteError as error:
            if isinstance(error, errors.StaleClaim | errors.NotFound):
                with state.changed:
                    if delivery.generation == generation:
                        self._renewer.plan_resumption(delivery)
            elif not state.downtime.record_failure(error) and not failures:
                message = "Saving a step failed and will be retried event_id=%s error=%s"
                log.warning(message, event_id, error)
            delay = choose_retry_delay(error, failures, state.random)
            await self._wait(delivery, delay, lambda: delivery.generation != generation)
            return False
        state.downtime.record_success()
        with state.changed:
            delivery.record_step(renewed, run)
        if renewed.cancel_requested:
            delivery.stop(StopReason.CANCEL_REQUESTED)
        return True

    async def _wait(
        self, delivery: WorkerDelivery, seconds: float, is_done: Callable[[], bool]
    ) -> None:
        """Wait for a condition or a timeout. Raise `Stopped` if no step can be saved any more."""
        state = self._state

        def is_lost() -> bool:
            return delivery.stop_reason is StopReason.LEASE_LOST or delivery not in state.leases

        await state.sleep(seconds, unless=lambda: is_done() or is_lost())
        if state.closed or is_lost():
            delivery.stop(StopReason.SHUTDOWN if state.closed else StopReason.LEASE_LOST)
            delivery.raise_if_stopped()
