"""Call a handler and decide its outcome, in a worker, a receiver or a unit test."""

from __future__ import annotations

import asyncio
import inspect
import operator
import types
from collections.abc import Callable, Generator, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from contextvars import Context
from typing import Any

import anyio

from restante_agent import errors
from restante_agent._internal.checks import USE_ASYNC_AGENT, HandlerDidNotRun, check_handler_ran
from restante_agent._internal.clock import count_steps
from restante_agent._internal.handler_context import (
    HandlerContext,
    current_handler,
    running_handlers,
)
from restante_agent._internal.logs import log
from restante_agent.job import outcomes
from restante_agent.job.delivery import RunningDelivery
from restante_agent.job.job import Job
from restante_agent.job.outcomes import action_for_error, action_for_result, get_ending, make_reject
from restante_agent.job.state import NameReusedError
from restante_agent.protocol.tracing import trace_handler
from restante_agent.types.outcomes import Ack, Action, Outage, Reject, Release, Turn, Waiting

Handler = Callable[[Any], object]
Scope = Callable[[Any], AbstractContextManager[object, bool | None]]


class HandlerRun:
    """One run of a handler.

    Args:
        delivery: The handler's argument, which has the run's store.
        context: What the clients that the handler uses know about it.
        is_async: Whether the run is in an event loop. Otherwise, each of its waits blocks.
        outage_errors: Exception classes that count as an `Outage`.

    Attributes:
        result: What the handler has returned.
        error: What it has raised, or None.

    """

    def __init__(
        self,
        delivery: RunningDelivery,
        context: HandlerContext,
        *,
        is_async: bool,
        outage_errors: tuple[type[Exception], ...] = (),
    ) -> None:
        self._delivery, self._context = delivery, context
        self._is_async, self._outage_errors = is_async, outage_errors
        self.result: object = None
        self.error: BaseException | None = None

    async def execute(
        self, handler: Handler, *, awaits: bool, scope: Scope = nullcontext
    ) -> Action | None:
        """Run the handler and wait for its steps. Return what to send, or None without a lease.

        Args:
            handler: Gets the delivery.
            awaits: Whether the handler may return an awaitable.
            scope: Returns a context manager for the handler's call.

        Raises:
            HandlerDidNotRun: Calling the handler only created a coroutine or a generator.

        """
        action, self._delivery.context = None, self._context
        try:
            action = await self._call(handler, scope, awaits=awaits)
            if isinstance(action, Ack | Turn) and not self._delivery.interruption:
                await self._check_path()
        finally:
            if job := self._delivery.end():
                returned = self.result if self.error is None else self.error
                ending = None if action is None else get_ending(action)
                await job.finish(returned, ending, is_async=self._is_async)
        return self._apply_interruption(job, action) if job else action

    async def _call(self, handler: Handler, scope: Scope, *, awaits: bool) -> Action | None:
        delivery, token = self._delivery, current_handler.set(self._context)
        running_handlers.add(delivery)
        try:
            with trace_handler(delivery.event) as delivery.traceparent:
                try:
                    with scope(delivery), log_caught_outcome(delivery):
                        result = handler(delivery)
                        if awaits and inspect.isawaitable(result):
                            result = await result
                        elif result is not None:
                            check_handler_ran(result, USE_ASYNC_AGENT)
                    self.result = result
                except BaseException as raised:
                    if (result := outcomes.find_raised_outcome(raised)) is None:
                        raise
                    self.error = raised
            if (job := delivery.started_job) and job.calls.cause is None:
                await job.state.unawaited.check_returned(None, is_async=self._is_async)
            return action_for_result(delivery, result)
        except BaseException as error:
            if isinstance(error, HandlerDidNotRun) or outcomes.comes_from_outside(error):
                raise
            self.error = error
            return outcomes.handle_error(delivery, error, self._outage_errors)
        finally:
            running_handlers.discard(delivery)
            current_handler.reset(token)

    async def _check_path(self) -> None:
        """Interrupt a run that is about to complete on another path than the runs before it."""
        delivery = self._delivery
        if delivery.event.answers and delivery.must_read_answers:
            await delivery.job.state.unread.wait_to_complete(is_async=self._is_async)
        if (job := delivery.started_job) and not delivery.interruption:
            with suppress(errors.HandlerExit):  # The interruption is recorded.
                await job.state.check_copies(is_async=self._is_async)

    def _apply_interruption(self, job: Job, action: Action | None) -> Action | None:
        """Return what to send. The handler's own `action` cannot undo an interruption."""
        delivery, cause = self._delivery, job.calls.cause
        if (
            isinstance(cause, Waiting)
            and self.error is not None
            and outcomes.reject_for_question(self.error)
        ):
            cause = (
                None  # That question came first, and asking this one would make its failure final.
            )
        match cause:
            case None:
                is_rejected = action is not None and isinstance(get_ending(action), Reject)
                return (is_rejected and job.questions.to_repeat) or action
            case Release() | Outage() | Waiting():
                return action_for_result(delivery, cause)
            case Reject() | NameReusedError():
                reason = cause.reason if isinstance(cause, Reject) else f"name_reused: {cause}"
                message = "The job cannot go on event_id=%s reason=%s"
                log.warning(message, delivery.event.event_id, reason)
                return make_reject(reason)
        return action_for_error(delivery, cause)


@contextmanager
def log_caught_outcome(delivery: RunningDelivery) -> Iterator[None]:
    """Warn if the handler in the block returns although it has raised an outcome.

    The return value still decides, because a handler may catch an `Outage` to try another service.
    """
    created: list[errors.HandlerExit] = []
    token = errors.created_exits.set(created)
    try:
        yield
    finally:
        errors.created_exits.reset(token)
    event_id = delivery.event.event_id
    if delivery.interruption is not None:
        message = "The handler returned after an interruption, which decides event_id=%s cause=%r"
        log.info(message, event_id, delivery.interruption)
    elif caught := [outcome for outcome in created if outcome.__traceback__]:
        log.warning(
            "An outcome was raised and caught, so the handler's return value applies"
            " event_id=%s outcome=%s",
            event_id,
            type(caught[0]).__name__,
        )


@contextmanager
def cancel_on_stop(
    delivery: RunningDelivery, schedule: Callable[[Callable[[], None]], object] = operator.call
) -> Iterator[None]:
    """Cancel the async block when a delivery is stopped, and then raise `Stopped`.

    `schedule` passes the cancellation to the event loop, if the stop comes from another thread.
    """
    with anyio.CancelScope() as scope:
        delivery.on_stop(lambda _: schedule(scope.cancel))
        try:
            yield
        except asyncio.CancelledError:  # The scope does not recognize the one of `asyncio.gather`.
            if not scope.cancel_called:
                raise
        else:
            return
    raise errors.Stopped(str(delivery.stop_reason))


@types.coroutine
def await_in_context(
    awaitable: Any, context: Context, delivery: RunningDelivery
) -> Generator[Any, Any, object]:
    """Await a handler in `context`. A cancellation that is not its own becomes an error."""
    steps = awaitable.__await__()
    resume: Callable[[Any], Any] = steps.send
    value: Any = None
    while True:
        had_lease, suspends = delivery.lease_remaining_ms, count_steps()
        try:
            request = context.run(resume, value)
        except StopIteration as stop:
            return stop.value
        except asyncio.CancelledError as error:
            if (task := asyncio.current_task()) and task.cancelling():
                raise
            # Nobody cancelled the handler itself, so this must not end the worker.
            raise RuntimeError("The handler awaited a task that was cancelled.") from error
        if had_lease and not delivery.lease_remaining_ms and suspends == count_steps():
            delivery.has_blocked = True
        try:
            resume, value = steps.send, (yield request)
        except BaseException as error:  # noqa: BLE001 - the handler receives it
            resume, value = steps.throw, error
