"""Save a worker's steps. They never share a request with a renewal, so they cannot delay one."""

from __future__ import annotations

import math
from collections.abc import Callable
from contextvars import Context
from functools import partial

from restante_agent import errors
from restante_agent._internal.event_loops import is_in_task
from restante_agent._internal.logs import log
from restante_agent.client import AsyncApi, run_blocking
from restante_agent.job.save_queue import SaveQueue
from restante_agent.job.store import StepStore, Work
from restante_agent.types import RenewResult, StopReason
from restante_agent.worker.delivery import WorkerDelivery
from restante_agent.worker.renewer import LeaseRenewer
from restante_agent.worker.settlement_queue import choose_retry_delay
from restante_agent.worker.state import WorkerState
from restante_agent.worker.step_batches import Outcome, Save, StepBatcher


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
        self._batcher = StepBatcher(
            client.with_options(max_retries=0), self._start_beside, self._end, lambda: state.closed
        )
        self._state, self._renewer, self._lease_seconds = state, renewer, lease_seconds
        self._start, self._call_from_anywhere = start, call_from_anywhere
        self._is_async = is_async

    def is_ready(self, delivery: WorkerDelivery) -> bool:
        return delivery.lease_remaining_ms > 0

    async def prepare(self, delivery: WorkerDelivery) -> None:
        await self._wait(delivery, math.inf, lambda: self.is_ready(delivery) or delivery.stopped)

    def start_saving(self, queue: SaveQueue) -> None:
        self._go_on(Save(queue), self.start)

    def stop_if_shutting_down(self, delivery: WorkerDelivery) -> None:
        if self._state.stopping:
            delivery.stop(StopReason.SHUTDOWN)

    def get_grace_seconds(self, delivery: WorkerDelivery) -> float:
        return self._lease_seconds  # The handler may have given up on a function that hangs.

    def start(self, work: Work) -> None:
        if not self._is_async and not is_in_task():  # Nothing can cancel the caller's thread.
            Context().run(run_blocking, work())
        else:
            self._start_beside(work)

    def _start_beside(self, work: Work) -> None:
        """Run work in a new task or thread."""

        def start_work() -> None:
            if self._state.closed:
                run_blocking(work())  # It only finds that the worker is closed.
            else:
                self._start(work)

        if self._state.closed:  # The event loop may be gone.
            start_work()
        else:
            self._call_from_anywhere(start_work)

    def _go_on(self, save: Save, start: Callable[[Work], None]) -> None:
        """Send a job's next steps, as soon as it has a lease."""
        delivery = save.queue.delivery
        if self.is_ready(delivery) and not self._is_over(delivery):
            self._batcher.add(save, start)
        else:
            start(partial(self._send_later, save, 0))

    def _end(self, save: Save, outcome: Outcome) -> None:
        """Apply a response or an error, and go on with the same steps or the next ones."""
        state, queue, delivery = self._state, save.queue, save.queue.delivery
        if isinstance(outcome, RenewResult):
            state.downtime.record_success()
            with state.changed:
                delivery.record_step(outcome, save.run)
            if outcome.cancel_requested:
                delivery.stop(StopReason.CANCEL_REQUESTED)
        elif isinstance(outcome, errors.Stopped):
            delivery.stop(StopReason.SHUTDOWN)
        elif isinstance(outcome, errors.RestanteError) and not isinstance(
            outcome, errors.CONTENT_ERRORS
        ):
            self._retry(save, outcome)
            return
        if queue.finish(None if isinstance(outcome, RenewResult) else outcome):
            self._go_on(Save(queue), self._start_beside)

    def _retry(self, save: Save, error: errors.RestanteError) -> None:
        state, delivery = self._state, save.queue.delivery
        if isinstance(error, errors.StaleClaim | errors.NotFound):
            with state.changed:
                if delivery.generation == save.generation:
                    self._renewer.plan_resumption(delivery)
        elif not state.downtime.record_failure(error) and not save.failures:
            message = "Saving a step failed and will be retried event_id=%s error=%s"
            log.warning(message, delivery.event.event_id, error)
        delay = choose_retry_delay(error, save.failures, state.random)
        save.failures += 1
        self._start_beside(partial(self._send_later, save, delay))

    async def _send_later(self, save: Save, seconds: float) -> None:
        delivery, failure = save.queue.delivery, errors.Stopped(StopReason.SHUTDOWN)
        try:
            await self._wait(delivery, seconds, lambda: delivery.generation != save.generation)
            await self._wait(delivery, math.inf, lambda: self.is_ready(delivery))
        except BaseException as error:
            save.queue.finish(error if isinstance(error, errors.Stopped) else failure)
            if not isinstance(error, errors.Stopped):
                raise
        else:
            self._batcher.add(save)

    def _is_over(self, delivery: WorkerDelivery) -> bool:
        is_lost = (
            delivery.stop_reason is StopReason.LEASE_LOST or delivery not in self._state.leases
        )
        return is_lost or self._state.closed

    async def _wait(
        self, delivery: WorkerDelivery, seconds: float, is_done: Callable[[], bool]
    ) -> None:
        """Wait for a condition or a timeout. Raise `Stopped` if no step can be saved any more."""
        await self._state.sleep(seconds, unless=lambda: is_done() or self._is_over(delivery))
        if self._is_over(delivery):
            delivery.stop(StopReason.SHUTDOWN if self._state.closed else StopReason.LEASE_LOST)
            delivery.raise_if_stopped()
