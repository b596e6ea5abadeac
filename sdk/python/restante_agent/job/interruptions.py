"""Interrupt a handler's run in a way that the handler cannot undo.

The SDK interrupts a run to wait for an answer, and whenever it refuses a step or a question. The
handler gets an exception, but catching it changes nothing: the first interruption decides the outcome,
no further step starts, and a step whose own function was interrupted saves nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from threading import Lock, get_ident
from typing import NoReturn

import anyio.lowlevel

from restante_agent._internal.clock import elapsed_seconds
from restante_agent._internal.event_loops import wait_until_done
from restante_agent._internal.handler_context import current_handler
from restante_agent.types.outcomes import Waiting


@dataclass(eq=False, slots=True)
class RunningStep:
    """A step that has been called and is not saved yet.

    Attributes:
        parent: The step whose function has called this one.
        has_context: It was called with the handler's context variables, which a plain thread lacks.
        names: The kinds and names of the steps and questions that its function has called.

    """

    name: str
    parent: RunningStep | None
    thread: int
    has_context: bool
    is_interrupted: bool = False
    names: list[tuple[str, str]] = field(default_factory=list)


_current_step: ContextVar[RunningStep | None] = ContextVar("restante_step", default=None)


class Interruptions:
    """The running steps of one run, and what has interrupted that run.

    Args:
        get_grace_seconds: Returns how long to wait for a step that may never end.

    """

    def __init__(self, get_grace_seconds: Callable[[], float]) -> None:
        self._get_grace_seconds, self._lock = get_grace_seconds, Lock()
        self._running: set[RunningStep] = set()
        self._changed: Future[None] | None = None
        self._first: BaseException | None = None
        self._question: Waiting | None = None  # It still waits for other steps.
        self._is_stopped = False

    @property
    def cause(self) -> BaseException | None:
        """The exception that decides the run's outcome, or None if the handler decides."""
        return self._first or self._question

    @property
    def current_step(self) -> RunningStep | None:
        """The innermost step whose function the caller is in."""
        step = _current_step.get()
        return step if step in self._running else None

    @contextmanager
    def running(self, name: str) -> Iterator[RunningStep]:
        """Count the block as a running step, to which the calls in it belong."""
        step = RunningStep(name, self.current_step, get_ident(), _has_context())
        with self._lock:
            self._running.add(step)
        token = _current_step.set(step)
        try:
            yield step
        finally:
            with self._lock:
                self._running.remove(step)
            self._notify()
            _current_step.reset(token)

    def record(self, error: BaseException) -> None:
        """Interrupt the run and the caller's steps. The caller raises `error`."""
        with self._lock:
            if isinstance(error, Waiting):
                self._question = self._question or error
            else:
                self._first = self._first or error
            for step in self._list_enclosing():
                step.is_interrupted = True
        self._notify()

    async def interrupt(self, error: BaseException, *, is_async: bool) -> NoReturn:
        """Record `error`, let the other steps end, and raise the run's first interruption.

        An earlier exception would waste their work, because frameworks then cancel a tool's siblings.
        """
        self.record(error)
        if is_async:
            await anyio.lowlevel.checkpoint()  # Steps that were created with this call start now.
        # In a plain thread, the caller could be inside one of the other steps without knowing it.
        seconds = None if _has_context() else self._get_grace_seconds()
        await self._wait_for(lambda step: step.is_interrupted, seconds, is_async=is_async)
        with self._lock:
            self._first = first = self._first or self._question or error
        raise first.with_traceback(None)

    async def raise_if_interrupted(self, *, is_async: bool) -> None:
        """Raise the first interruption, if the run has one."""
        if self._first is not None:
            await self.interrupt(self._first, is_async=is_async)

    async def wait_for_steps(self, *, is_async: bool) -> None:
        """Give the steps that a handler has left behind some time to end."""
        if self._running:
            await self._wait_for(lambda _: False, self._get_grace_seconds(), is_async=is_async)

    def end_waits(self) -> None:
        """Wait for no step any more, because the handler should stop."""
        self._is_stopped = True
        self._notify()

    def _list_enclosing(self) -> list[RunningStep]:
        """Return the steps whose functions the caller is in, or may be in."""
        enclosing, step = [], self.current_step
        while step is not None:
            enclosing.append(step)
            step = step.parent
        if not _has_context():  # Any step of the handler's own thread may have started this thread.
            enclosing += [s for s in self._running if s.has_context and s.thread != get_ident()]
        return enclosing

    async def _wait_for(
        self, is_done: Callable[[RunningStep], bool], seconds: float | None, *, is_async: bool
    ) -> None:
        """Wait until each running step has ended or `is_done`, but not beyond a stop or `seconds`."""
        deadline = None if seconds is None else elapsed_seconds() + seconds
        while deadline is None or elapsed_seconds() < deadline:
            left = None if deadline is None else deadline - elapsed_seconds()
            with self._lock:
                if self._is_stopped or all(map(is_done, self._running)):
                    return
                changed = self._changed = self._changed or Future()
            await wait_until_done(changed, is_async=is_async, timeout_seconds=left)

    def _notify(self) -> None:
        with self._lock:
            changed, self._changed = self._changed, None
        if changed is not None:
            changed.set_result(None)


def _has_context() -> bool:
    return current_handler.get() is not None
