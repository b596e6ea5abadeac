"""Let an async step finish if a sibling's error or question cancels it, but not if a timeout does.

A TaskGroup cancels its other tasks after an exception, and so does the end of `asyncio.run`. Each
later run would repeat their steps. So a step's function runs in a task of its own, and its caller
decides when to pass a cancellation on.
"""

from __future__ import annotations

import asyncio
import asyncio.taskgroups
import asyncio.timeouts
import sys
import traceback
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from typing import Any, NamedTuple

import anyio

from restante_agent.job.calls import MAX_WAIT_SECONDS, Call, Calls

_ITERATIONS = 30
"""For how many turns of the event loop an error can still be on its way to a step's siblings."""


class Finished(NamedTuple):
    """A function's result, and the cancellation to raise once that result is saved."""

    result: Any
    cancellation: asyncio.CancelledError | None = None


class Shields:
    """Runs the async functions of one run's steps."""

    def __init__(self, delivery: Any, calls: Calls, get_grace_seconds: Callable[[], float]) -> None:
        self._delivery, self._calls, self._get_grace_seconds = delivery, calls, get_grace_seconds
        self._latest_failure = ""
        self._turns_left: dict[asyncio.AbstractEventLoop, int] = {}

    def note_failure(self, call: Call) -> None:
        """Expect the cancellations that a step's error is about to cause."""
        self._latest_failure = call.cancelled_by or call.name
        if call.loop is not None:
            if call.loop not in self._turns_left:
                call.loop.call_soon(self._count_turn, call.loop)
            self._turns_left[call.loop] = _ITERATIONS

    def find_cause(self, call: Call) -> str | None:
        """Return the step whose error may have caused a cancellation that arrives now."""
        return self._latest_failure if call.loop in self._turns_left else None

    async def run(self, call: Call, awaitable: Awaitable[Any]) -> Finished:
        """Await a step's function. Raises its error, or the cancellation that it did not outlast."""
        if call.loop is None:  # Trio
            return Finished(await awaitable)
        task, cancellation = _FunctionTask(_catch_errors(awaitable)), None
        deadline = anyio.current_effective_deadline()
        with ExitStack() as stack:
            while not task.done():
                wait = _Wait()
                task.add_done_callback(wait.end)
                try:
                    await wait
                except asyncio.CancelledError as error:
                    if cancellation is None:
                        cancellation = error
                        stack.enter_context(anyio.CancelScope(shield=True))
                    self._cancel(call, task, wait, deadline - call.loop.time())
        result, raised = (None, asyncio.CancelledError()) if task.cancelled() else task.result()
        if call.is_cancelled and not isinstance(raised, asyncio.CancelledError):
            cancellation = None  # The function has handled it.
        if raised is not None:
            raise cancellation or raised
        return Finished(result, cancellation)

    def _cancel(
        self, call: Call, task: asyncio.Task[Any], wait: _Wait, seconds_left: float
    ) -> None:
        """Cancel a step's function: later if another call has ended the handler, and otherwise now."""

        def cancel() -> None:
            call.is_cancelled |= task.cancel()

        def cancel_from_any_thread(_: object) -> None:
            with suppress(RuntimeError):  # The event loop has ended.
                task.get_loop().call_soon_threadsafe(cancel)

        cause = self._latest_failure if wait.is_from_group else self.find_cause(call)
        is_interrupted = self._calls.raised is not None
        is_passed_on = any(step.is_cancelled for step in call.enclosing)
        if wait.is_from_timeout or is_passed_on or seconds_left <= 0:
            cancel()
        elif is_interrupted or cause is not None:
            call.cancelled_by = cause
            seconds = MAX_WAIT_SECONDS if is_interrupted else self._get_grace_seconds()
            timer = task.get_loop().call_later(min(seconds, seconds_left), cancel)
            task.add_done_callback(lambda _: timer.cancel())
            self._delivery.on_stop(cancel_from_any_thread)
        else:
            cancel()

    def _count_turn(self, loop: asyncio.AbstractEventLoop) -> None:
        self._turns_left[loop] -= 1
        if self._turns_left[loop]:
            loop.call_soon(self._count_turn, loop)
        else:
            del self._turns_left[loop]


class _FunctionTask(asyncio.Task[Any]):
    def cancel(self, msg: Any = None) -> bool:
        # `asyncio.run` cancels all tasks after its loop has stopped, including this one's caller.
        return self.get_loop().is_running() and super().cancel(msg)


class _Wait(asyncio.Future[None]):
    """A wait that sees what cancels it. The exception does not tell, but the stack of `cancel` does."""

    is_from_timeout = is_from_group = False

    def end(self, _: object) -> None:
        if not self.done():
            self.set_result(None)

    def cancel(self, msg: Any = None) -> bool:
        is_passed_on = isinstance(sys.exception(), asyncio.CancelledError)
        for frame, _ in traceback.walk_stack(sys._getframe()):  # noqa: SLF001 - it is documented
            code = frame.f_code
            self.is_from_timeout |= code.co_filename == asyncio.timeouts.__file__
            self.is_from_timeout |= code is asyncio.wait_for.__code__ and not is_passed_on
            self.is_from_group |= (
                code.co_filename == asyncio.taskgroups.__file__ and not is_passed_on
            )
        return super().cancel(msg)


async def _catch_errors(awaitable: Awaitable[Any]) -> tuple[Any, BaseException | None]:
    """Return a result or an error. A task that raised SystemExit would stop the event loop."""
    try:
        return await awaitable, None
    except (GeneratorExit, KeyboardInterrupt):
        raise
    except BaseException as error:  # noqa: BLE001 - the caller raises it
        return None, error
