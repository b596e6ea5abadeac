"""The steps of one run, which `Delivery.step` describes."""

from __future__ import annotations

import asyncio
import inspect
from collections import ChainMap
from collections.abc import Awaitable, Callable, Mapping
from contextlib import nullcontext
from functools import partial
from operator import itemgetter
from time import monotonic
from typing import Any, NoReturn

import anyio.lowlevel

from restante_agent import errors
from restante_agent._internal.checks import is_async_function
from restante_agent._internal.event_loops import find_asyncio_loop, is_in_task
from restante_agent._internal.handler_context import current_handler, use_context
from restante_agent.job.calls import Call
from restante_agent.job.error_copies import list_causes, rebuild_error
from restante_agent.job.failures import PREFIX, Entry, is_cancellation, is_failure
from restante_agent.job.held_results import HeldResults
from restante_agent.job.shielding import Finished, Shields
from restante_agent.job.state import RunState, check_name
from restante_agent.job.step_results import MAX_STEPS, ResultFormat, describe_step_limit
from restante_agent.types import Step
from restante_agent.types.outcomes import Reject


class Steps:
    """Runs, saves and replays steps."""

    def __init__(self, state: RunState) -> None:
        self._state, self._delivery, self._calls = state, state.delivery, state.calls
        self._shields = Shields(state.delivery, state.calls, state.get_grace_seconds)
        saved = state.delivery.event.steps or ()
        self._counted = {name for name in saved if not name.startswith(PREFIX)}  # Or running.
        self._running_functions = 0
        self._turns: dict[asyncio.AbstractEventLoop, list[tuple[int, asyncio.Future[None]]]] = {}

    @property
    def is_waiting(self) -> bool:
        """Whether the steps only wait for the server, and so do no work that needs a lease."""
        preparing = self._state.preparing
        is_preparing = preparing is not None and not preparing.done()
        return (is_preparing or self._state.saves.last is not None) and not self._running_functions

    @property
    def saved(self) -> Mapping[str, Any]:
        """The results of this run and of earlier ones."""
        earlier, new = self._delivery.event.steps, self._state.new_results
        return ChainMap(earlier, new) if earlier else new  # type: ignore[arg-type]

    def run(self, name: str, function: Callable[[], Any], result_type: Any) -> Any:
        """Return the step's result, or in an async task a coroutine that returns it."""
        with self._state.refusing():
            check_name("step", name)
            if not callable(function):
                raise TypeError(
                    f"The step {name!r} needs a function, but got a value of type"
                    f" {type(function).__name__}. Write delivery.step({name!r}, lambda: ...)."
                )
            if is_async_function(function) and not is_in_task():
                _refuse_async_function(name)
            form = ResultFormat(name, result_type)
        work = partial(self.perform, name, function, form)
        return self._state.start(f"delivery.step({name!r}, ...)", work)

    async def perform(
        self,
        name: str,
        function: Callable[[], Any],
        form: ResultFormat,
        *,
        is_async: bool,
        skips_failures: bool = False,
        held: HeldResults | None = None,
    ) -> Any:
        """Return a step's result.

        With `skips_failures`, a saved result hides the earlier failures. A new result joins `held`
        instead of being saved.
        """
        await self._state.begin("step", name, is_async=is_async)
        with self._calls.enter(name) as call:
            try:
                entry = self._state.failures.find(call)
                if is_failure(entry) and not (skips_failures and name in self.saved):
                    await self._repeat_failure(name, entry, is_async=is_async)
                if name not in self.saved:
                    await self._prepare(name, entry, held, is_async=is_async)
                if name in self.saved:  # It can also arrive with a resumed lease.
                    plain = self.saved[name]
                else:
                    plain = await self._run_function(call, function, form, held, is_async=is_async)
                result = await self._convert(form.load, plain, is_async=is_async)
            except BaseException as error:
                await self._fail(call, error, is_async=is_async)
                raise
        with self._calls.lock:
            self._state.failures.keep([name, *_list_inner_steps(call)])
            self._state.held.pop(call, None)
        self._state.unread.mark_read(self._state.unread.list_inside(name))
        return result

    async def _repeat_failure(self, name: str, entry: Entry, *, is_async: bool) -> NoReturn:
        unread = self._state.unread
        inside = unread.list_inside(name)
        reached = entry.get("after", inside)
        unread.mark_read(question for question in reached if question in inside)
        if "cancelled" in entry:
            await self._wait_for_cancellation(entry, is_async=is_async)
            message = f"The step {name!r} was cancelled in an earlier run."
            raise rebuild_error({"classes": [["builtins", "TimeoutError"]], "message": message})
        # The error could cancel a branch before that has come as far as in the earlier run.
        await unread.wait_briefly(reached, is_async=is_async)
        if loop := find_asyncio_loop():
            await self._wait_for_turn(loop, entry.get("order", 0))
        raise rebuild_error(entry)

    def _wait_for_turn(self, loop: asyncio.AbstractEventLoop, order: int) -> Awaitable[None]:
        """Raise the copies of parallel calls in their old order, because `gather` takes the first."""

        def release() -> None:
            for _, turn in sorted(self._turns.pop(loop), key=itemgetter(0)):
                if not turn.done():
                    turn.set_result(None)

        if loop not in self._turns:
            loop.call_later(0.001, release)
        self._turns.setdefault(loop, []).append((order, turn := loop.create_future()))
        return turn

    async def _wait_for_cancellation(self, entry: Entry, *, is_async: bool) -> None:
        """Wait for the same timeout or sibling to cancel a call, unless that holds up other calls."""

        def is_over() -> object:
            is_in_the_way = self._state.unread.waits and entry.get("by") is None
            return is_in_the_way or self._calls.raised or self._calls.has_ended

        if is_async:
            with self._calls.holding():
                seconds = self._state.get_grace_seconds() / 2
                await self._calls.wait_until(is_over, seconds, is_async=True)

    async def _prepare(
        self, name: str, entry: Entry, held: HeldResults | None, *, is_async: bool
    ) -> None:
        """Wait until a new step may start."""
        state, store, delivery = self._state, self._state.store, self._delivery
        await state.unread.wait_to_start(name, entry.get("retry", ()), is_async=is_async)
        await state.check_copies(is_async=is_async)
        await state.unawaited.check_questions(is_async=is_async)
        with self._calls.lock:
            is_too_many = len(self._counted) >= MAX_STEPS
            self._counted.add(name)
        if is_too_many:
            await self._calls.interrupt(describe_step_limit(name), is_async=is_async)
        await state.save_needed(held, is_async=is_async)
        if state.has_unsaved_failures(before=name):
            self._calls.raise_if_stopped()
            await state.wait_for(state.save_failures(), is_async=is_async)
        if not self._running_functions:
            store.stop_if_shutting_down(delivery)
        while True:
            self._calls.raise_if_stopped()
            if store.is_ready(delivery):
                return await self._calls.raise_if_interrupted(is_async=is_async)
            await state.wait_for(state.prepare(), is_async=is_async)

    async def _run_function(
        self,
        call: Call,
        function: Callable[[], Any],
        form: ResultFormat,
        held: HeldResults | None,
        *,
        is_async: bool,
    ) -> Any:
        """Call a step's function, save or hold its result, and return that as JSON."""
        state = self._state
        result, cancellation = await self._call(call, function, is_async=is_async)
        if call.is_interrupted:  # The function has caught the interruption.
            self._calls.raise_if_ended()
            if (cause := self._calls.cause) is not None:
                await self._calls.interrupt(cause, is_async=is_async)
        await state.unawaited.check_returned(call, is_async=is_async)
        result = form.validate(result)
        await state.unread.wait_to_finish(call.name, is_async=is_async)
        if call.name in self.saved:
            plain = self.saved[call.name]
        else:
            plain = await self._convert(form.dump, result, is_async=is_async)
            step = Step(name=call.name, result=plain)
            with anyio.CancelScope(shield=True) if cancellation else nullcontext():
                if held is None:
                    await state.wait_for(state.save_result(step), is_async=is_async)
                else:
                    held.steps.append(step)
                    if cancellation:
                        await state.wait_for(state.save_held(held), is_async=is_async)
        if cancellation is not None:
            raise cancellation
        return self.saved.get(call.name, plain)  # Another result can arrive with a resumed lease.

    async def _call(self, call: Call, function: Callable[[], Any], *, is_async: bool) -> Finished:
        context = current_handler.get() or self._delivery.context  # A plain thread lacks it.
        with self._calls.lock:
            self._running_functions += 1
        try:
            with use_context(context) if context else nullcontext():
                call.has_started = True
                finished = Finished(function())
                if inspect.isawaitable(finished.result) and is_async:
                    finished = await self._shields.run(call, finished.result)
        finally:
            with self._calls.lock:
                self._running_functions -= 1
            self._calls.check_suspect(call, inspect.currentframe())
        if call.is_cancelled:  # The result may be incomplete.
            self._calls.raise_if_stopped()
        if inspect.isawaitable(finished.result) and not is_async:
            if inspect.iscoroutine(finished.result):
                finished.result.close()
            with self._state.refusing():
                _refuse_async_function(call.name)
        return finished

    async def _fail(self, call: Call, error: BaseException, *, is_async: bool) -> None:
        """Note a call that did not return. The handler can call it again, with the calls inside it."""
        state, reason = self._state, self._delivery.stop_reason
        was_cancelled = is_cancellation(error)
        if reason and was_cancelled and not self._calls.has_ended:
            self._calls.record(errors.Stopped(str(reason)))
        try:
            if not (was_cancelled or call.is_interrupted):
                await self._wait_for_inner_steps(call, error, is_async=is_async)
        finally:
            with self._calls.lock:
                # The SDK's own exception can have caused the error, such as by closing a connection.
                call.is_interrupted |= bool(reason or self._calls.raised)
                call.is_suspect |= call.is_interrupted and not call.is_stray
                is_passed_on = was_cancelled and any(s.is_cancelled for s in call.enclosing)
                if not (call.is_interrupted or is_passed_on):
                    self._record_failure(call, error)
                if not call.is_interrupted:
                    state.held.pop(call, None)
                state.used_names -= {("step", call.name), *call.names}
                if call.name not in self.saved:
                    self._counted.discard(call.name)

    async def _wait_for_inner_steps(
        self, call: Call, error: BaseException, *, is_async: bool
    ) -> None:
        """Give the siblings of an inner step that has failed time to end, as after a handler."""

        def is_quiet() -> bool:
            with self._calls.lock:
                return not any(call in other.enclosing for other in self._calls.running)

        with self._calls.lock:
            failed = self._state.failures.find_steps(list_causes(error))
            self._calls.adopt_strays(call, failed)
        deadline = monotonic() + self._state.get_grace_seconds()
        while failed and not self._calls.raised:
            if is_async:
                await anyio.lowlevel.checkpoint()  # A branch can be between two calls.
            if is_quiet():
                return
            await self._calls.wait_until(is_quiet, deadline - monotonic(), is_async=is_async)
            if not is_quiet():
                return

    def _record_failure(self, call: Call, error: BaseException) -> None:
        state, question = self._state, self._calls.cause
        was_cancelled = is_cancellation(error)
        if was_cancelled and call.cancelled_by is None and not call.is_cancelled:
            call.cancelled_by = self._shields.find_cause(call)
        if not was_cancelled or call.cancelled_by is not None:
            self._shields.note_failure(call)
        inner, causes = _list_inner_steps(call), list_causes(error)
        state.failures.ask_for_retry(causes, inner, may_be_own=not was_cancelled)
        reached = state.unread.list_reached(call.name)
        reached += filter(None, [getattr(question, "name", None)])
        state.failures.record(call, error, reached)

    async def _convert(self, function: Callable[..., Any], *arguments: Any, is_async: bool) -> Any:
        """Convert a result. A `Reject` from that interrupts the run."""
        try:
            return function(*arguments)
        except Reject as refusal:
            await self._calls.interrupt(refusal, is_async=is_async)


def _list_inner_steps(call: Call) -> set[str]:
    return {name for kind, name in call.names if kind == "step"}


def _refuse_async_function(name: str) -> NoReturn:
    raise TypeError(
        f"The function of the step {name!r} is async, but the step was called from blocking code."
        f" Await the step in an async handler, or write delivery.step({name!r}, lambda:"
        " asyncio.run(...))."
    )
