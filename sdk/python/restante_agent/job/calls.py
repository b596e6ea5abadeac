"""Track a run's unfinished steps, and interrupt the run in a way that the handler cannot undo.

The SDK interrupts a run to wait for an answer, and whenever it refuses a step or a question. The
handler gets an exception, but catching it changes nothing: the first interruption decides the outcome,
no further step starts, and a step whose own function was interrupted saves nothing.
"""

from __future__ import annotations

import asyncio
import traceback
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from threading import RLock, Thread, current_thread
from time import monotonic
from types import FrameType
from typing import NoReturn

import anyio.lowlevel

from restante_agent._internal.event_loops import find_asyncio_loop, wait_until_done
from restante_agent._internal.handler_context import current_handler
from restante_agent._internal.logs import log
from restante_agent.errors import Stopped
from restante_agent.types import StopReason
from restante_agent.types.outcomes import Waiting

MAX_WAIT_SECONDS = 3600
"""How long an interrupted run waits for its running steps, because one of them may hang."""


@dataclass(eq=False, slots=True)
class Call:
    """A step that has been called and is not saved yet.

    Attributes:
        enclosing: The steps whose functions the call is in, innermost first.
        is_stray: See `Calls.is_stray`.
        earlier_strays: How many calls plain threads had made before this one.
        loop: The event loop of asyncio in which it was called.
        names: The kinds and names of the steps and questions in its function, at any depth.
        holds: How many calls, of this one and those inside it, wait for the replay of other branches.
        has_started: Whether its function was called.
        is_suspect: Whether its function has got an interruption that may come from a plain thread.
        is_cancelled: Whether a cancellation has reached its function.
        cancelled_by: The step whose error has caused its cancellation, or "" for another error.

    """

    name: str
    enclosing: list[Call]
    is_stray: bool
    earlier_strays: int
    loop: asyncio.AbstractEventLoop | None
    names: list[tuple[str, str]] = field(default_factory=list)
    holds: int = 0
    has_started: bool = False
    is_interrupted: bool = False
    is_suspect: bool = False
    is_cancelled: bool = False
    cancelled_by: str | None = None


_current_step: ContextVar[Call | None] = ContextVar("restante_step", default=None)


class Calls:
    """The running steps of one run, and what has interrupted that run.

    Args:
        get_grace_seconds: Returns how long to wait for a step that may never end.

    Attributes:
        lock: Protects all state of the run.
        running: The unfinished steps, oldest first.
        raised: The interruption that the handler gets from every further call, or None.
        has_ended: Whether the handler has returned or raised.

    """

    def __init__(self, get_grace_seconds: Callable[[], float]) -> None:
        self._get_grace_seconds, self.lock = get_grace_seconds, RLock()
        self.running: dict[Call, None] = {}
        self.raised: BaseException | None = None
        self._question: Waiting | None = None  # It still waits for other steps.
        self._strays: list[tuple[Thread, tuple[str, str]]] = []
        self._raise_at: float | None = None
        self._changed: Future[None] | None = None
        self._stop_reason: StopReason | None = None
        self.has_ended = self._has_strays = False

    @property
    def cause(self) -> BaseException | None:
        """The exception that decides the run's outcome, or None if the handler decides."""
        return self.raised or self._question

    @property
    def current_step(self) -> Call | None:
        """The innermost running step whose function the caller is in."""
        return next(iter(self.list_enclosing()), None)

    @property
    def is_stray(self) -> bool:
        """Whether the caller is in a plain thread, which any running step may have started."""
        step = self.current_step
        return step.is_stray if step else current_handler.get() is None

    def list_enclosing(self) -> list[Call]:
        """Return the running steps whose functions the caller is in, innermost first."""
        step = _current_step.get()
        return [call for call in (step, *step.enclosing) if call in self.running] if step else []

    def add_name(self, kind: str, name: str) -> None:
        """Note that the caller's steps have called a step or a question."""
        for step in self.list_enclosing():
            step.names.append((kind, name))
        if self.is_stray:
            self._strays.append((current_thread(), (kind, name)))

    def adopt_strays(self, call: Call, failed: Collection[str]) -> None:
        """Add the calls that a failed step has evidently made in plain threads to its `names`.

        It has raised the errors of the steps `failed`. Or the handler's own thread was in its function
        while the other thread came and went.
        """
        call.names += [
            name
            for thread, name in self._strays[call.earlier_strays :]
            if name[1] in failed or not (call.is_stray or call.loop or thread.is_alive())
        ]

    @contextmanager
    def enter(self, name: str) -> Iterator[Call]:
        """Count the block as a running step, to which the calls in it belong."""
        call = Call(
            name, self.list_enclosing(), self.is_stray, len(self._strays), find_asyncio_loop()
        )
        with self.lock:
            self.running[call] = None
        token = _current_step.set(call)
        try:
            yield call
        finally:
            with self.lock:
                del self.running[call]
            self.notify()
            _current_step.reset(token)

    @contextmanager
    def holding(self) -> Iterator[None]:
        """Count the caller's steps as idle during the block, so that no question waits for them."""
        steps = self.list_enclosing()
        self._count_holds(steps, 1)
        try:
            yield
        finally:
            self._count_holds(steps, -1)

    def record(self, error: BaseException) -> None:
        """Interrupt the run and the caller's steps. The caller raises `error`."""
        with self.lock:
            if isinstance(error, Waiting):
                self._question = self._question or error
            else:
                self.raised = self.raised or error
            self._has_strays |= self.is_stray
            for step in self.list_enclosing():
                step.is_interrupted = True
        self.notify()

    async def interrupt(self, error: BaseException, *, is_async: bool) -> NoReturn:
        """Record `error`, give the other steps time to end, and raise the run's first interruption.

        The exception can close what those steps use. But it also frees any lock that they wait for.
        """
        self.record(error)
        if is_async:
            await anyio.lowlevel.checkpoint()  # Steps that were created with this call start now.
        if not self.is_stray:
            await self._wait_before_raising(is_async=is_async)
        with self.lock:
            self.raised = first = self.raised or self._question or error
        self.notify()
        raise first if self._has_strays else first.with_traceback(None)  # See `check_suspect`.

    async def raise_if_interrupted(self, *, is_async: bool) -> None:
        """Raise the first interruption, if the run has one."""
        if self.raised is not None:
            await self.interrupt(self.raised, is_async=is_async)

    def raise_if_stopped(self) -> None:
        """Interrupt the run if the handler should stop."""
        if self._stop_reason is not None:
            self.record(error := Stopped(str(self._stop_reason)))
            raise error

    def raise_if_ended(self) -> None:
        """Refuse a call that has outlived its handler, whose own outcome stands."""
        if self.has_ended:
            for step in self.list_enclosing():
                step.is_interrupted = True
            raise Stopped(str(self._stop_reason or StopReason.LEASE_LOST))

    def check_suspect(self, call: Call, caller: FrameType | None) -> None:
        """Interrupt a step whose function has got the interruption of a plain thread.

        Only the exception's traceback shows that it has passed through a function, which has returned
        to `caller`. It does not show that for a coroutine.
        """
        if not (self._has_strays and self.raised) or (call.is_stray and call.is_interrupted):
            return
        frames = [frame for frame, _ in traceback.walk_tb(self.raised.__traceback__)]
        callers = (outer for frame in frames for outer, _ in traceback.walk_stack(frame))
        has_passed = any(outer is caller for outer in callers)
        if has_passed or (call.loop is not None and not call.is_stray):
            call.is_suspect = call.is_interrupted = True

    def get_wait_seconds(self) -> float:
        """Return how long to wait for abandoned steps: a lease after a failure, and otherwise longer."""
        return self._get_grace_seconds() if self.cause is None else MAX_WAIT_SECONDS

    async def wait_for_steps(self, *, is_async: bool) -> None:
        """Wait for the steps that a handler has left behind."""
        with self.lock:
            loops = {call.loop for call in self.running if call.loop and not is_async}
        for loop in loops:
            if not (loop.is_running() or loop.is_closed()):  # `run_until_complete` has paused them.
                return loop.run_until_complete(self.wait_for_steps(is_async=True))
        return await self.wait_until(
            lambda: all(call.loop and call.loop.is_closed() for call in self.running),
            self.get_wait_seconds(),
            is_async=is_async,
        )

    async def wait_until(
        self, is_done: Callable[[], object], seconds: float, *, is_async: bool
    ) -> None:
        """Wait for a condition that `notify` announces, but not beyond a stop or `seconds`."""
        deadline = monotonic() + seconds  # While the machine sleeps, no step can end.
        while (left := deadline - monotonic()) > 0:
            with self.lock:
                if self._stop_reason or is_done():
                    return
                changed = self._changed = self._changed or Future()
            await wait_until_done(changed, is_async=is_async, timeout_seconds=left)

    def end(self) -> None:
        """Admit no further call, because the handler has ended."""
        self.has_ended = True
        self.notify()

    def stop(self, reason: StopReason) -> None:
        """Wait for nothing any more, because the handler should stop."""
        self._stop_reason = reason
        self.notify()

    def notify(self) -> None:
        """Let `wait_until` test its condition again."""
        with self.lock:
            changed, self._changed = self._changed, None
        if changed is not None:
            changed.set_result(None)

    async def _wait_before_raising(self, *, is_async: bool) -> None:
        def list_busy() -> list[str]:
            with self.lock:
                return [c.name for c in self.running if not (c.is_interrupted or c.holds)]

        # Only under asyncio can a step outlast the cancellation that follows the exception.
        is_trio = is_async and find_asyncio_loop() is None
        patience = MAX_WAIT_SECONDS if is_trio else self._get_grace_seconds()
        self._raise_at = self._raise_at or monotonic() + patience
        seconds = self._raise_at - monotonic()
        await self.wait_until(lambda: not list_busy(), seconds, is_async=is_async)
        if seconds > 0 and not self._stop_reason and (names := list_busy()):
            log.info("Interrupting a handler whose other steps still run names=%s", names[:10])

    def _count_holds(self, steps: list[Call], change: int) -> None:
        with self.lock:
            for step in steps:
                step.holds += change
        self.notify()
