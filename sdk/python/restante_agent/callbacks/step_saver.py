"""Save the steps of a callback's handler through the API, which needs the agent's credentials."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import copy_context
from functools import partial
from threading import Thread
from typing import Any

from restante_agent import errors
from restante_agent._internal.http import RetryPolicy
from restante_agent._internal.logs import log
from restante_agent.callbacks.api_settler import ADD_CREDENTIALS
from restante_agent.callbacks.deadline import Deadline
from restante_agent.callbacks.runtimes import Runtime
from restante_agent.client import AsyncClient, Client, run_blocking
from restante_agent.job import outcomes
from restante_agent.job.delivery import RunningDelivery
from restante_agent.job.save_queue import SaveQueue
from restante_agent.job.store import StepStore, Work, describe_steps, save_all
from restante_agent.types import RenewResult, Step, StopReason
from restante_agent.types.outcomes import Outage, Release

_ATTEMPTS = 10
_MIN_TIMEOUT_SECONDS = 2.0


class CallbackStepSaver(StepStore):
    """The store of one request. Its saves block a thread of their own.

    After a saved or failed step and half of the request's time, it hands the event back instead of starting
    a step that the timeout could cut off. The next request continues with all of its time.
    """

    def __init__(
        self, get_client: Callable[[], Client | AsyncClient], runtime: Runtime, deadline: Deadline
    ) -> None:
        self._get_client, self._wait = get_client, runtime.make_waiter()
        self._deadline, self._has_access, self._has_saved = deadline, False, False

    def is_ready(self, delivery: RunningDelivery) -> bool:
        return (
            self._has_access
            and delivery.lease_remaining_ms > 0
            and not self._must_hand_back(delivery)
        )

    async def prepare(self, delivery: RunningDelivery) -> None:
        if not delivery.lease_remaining_ms:
            delivery.stop(StopReason.TIMEOUT)
            return
        if self._must_hand_back(delivery):
            raise Release(delay_seconds=0)
        try:
            # No lease has generation 0, so this changes nothing. Only the event's own agent is told
            # that the claim is stale.
            self._renew(delivery, 0)
        except errors.StaleClaim as error:
            if error.current_generation not in (None, delivery.generation):
                delivery.stop(StopReason.LEASE_LOST)
        except errors.RestanteError as error:
            raise _make_outage(delivery, error, "reach the API before a step") from None
        self._has_access = True

    def start_saving(self, queue: SaveQueue) -> None:
        self.start(partial(save_all, queue, self._save))

    async def _save(self, delivery: RunningDelivery, steps: list[Step]) -> None:
        run = delivery.unsent_run
        try:
            renewed = self._renew(delivery, delivery.generation, run=run, **describe_steps(steps))
            delivery.record_step(renewed, run)
            self._has_saved = True
            if renewed.cancel_requested:
                delivery.stop(StopReason.CANCEL_REQUESTED)
        except errors.CONTENT_ERRORS:
            raise
        except (errors.StaleClaim, errors.NotFound):
            delivery.stop(StopReason.LEASE_LOST)
            delivery.raise_if_stopped()
        except errors.RestanteError as error:
            raise _make_outage(delivery, error, f"save the step {steps[0]['name']!r}") from None

    def stop_if_shutting_down(self, delivery: RunningDelivery) -> None:
        pass  # The web server decides when a request ends.

    def get_grace_seconds(self, delivery: RunningDelivery) -> float:
        return delivery.lease_remaining_ms / 2000  # The response must not be late.

    def start(self, work: Work) -> None:
        run = copy_context().run
        Thread(target=lambda: run(run_blocking, work()), daemon=True, name="restante").start()

    def _must_hand_back(self, delivery: RunningDelivery) -> bool:
        return (self._has_saved or delivery.has_new_failure) and self._deadline.is_half_over

    def _renew(self, delivery: RunningDelivery, generation: int, **fields: Any) -> RenewResult:
        # Give up in time to report an outage. A timeout of the callback could use an attempt.
        client, seconds = self._get_client(), delivery.lease_remaining_ms / 1000
        timeout = max(seconds * 0.4 / _ATTEMPTS, _MIN_TIMEOUT_SECONDS)
        client = client.with_options(
            timeout=min(client.session.read_seconds, timeout),
            max_retries=RetryPolicy(attempts=_ATTEMPTS, budget_seconds=seconds / 2),
        )
        event_id = delivery.event.event_id
        if isinstance(client, AsyncClient):
            renewed: RenewResult = self._wait(client.renew(event_id, generation, **fields))
            return renewed
        return client.renew(event_id, generation, **fields)


def _make_outage(delivery: RunningDelivery, error: errors.RestanteError, task: str) -> Outage:
    if isinstance(error, errors.TRANSIENT_ERRORS):
        reason = f"The receiver could not {task}: {error}"
        return outcomes.make_outage(reason, errors.get_retry_after(error))
    # Members can read an outage, so only the log has details such as the saved logins.
    log.warning("Steps cannot be saved event_id=%s error=%s", delivery.event.event_id, error)
    return Outage(f"The handler called delivery.step, {ADD_CREDENTIALS}")
