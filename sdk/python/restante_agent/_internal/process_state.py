"""State that belongs to one process or one event loop.

An application may create the SDK's objects once, and then fork, pickle them or start another event
loop. A connection or a lock survives none of these, so objects keep them in a `ProcessLocal` or a
`LoopLocal`.
"""

from __future__ import annotations

import os
import threading
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from random import SystemRandom
from typing import Any, Generic, TypeVar

import anyio.lowlevel

T = TypeVar("T")

_fork_depth = 0


def after_fork(function: Callable[[], None]) -> Callable[[], None]:
    """Decorate a function so that every forked child calls it first. It must not take a lock."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=function)
    return function


@after_fork
def _count_fork() -> None:
    global _fork_depth  # noqa: PLW0603 - it describes the whole process
    _fork_depth += 1


def identify_process() -> tuple[int, int]:
    """Return a value that differs between this process and its ancestors."""
    # An ancestor's ID can be reused, and a host such as uWSGI forks without Python's hooks.
    return os.getpid(), _fork_depth


class ProcessLocal(Generic[T]):
    """A value that each process creates on first use. Pickling leaves the value out.

    A forked child keeps its parent's value unused, because closing it could disturb the parent.
    """

    def __init__(self, create: Callable[[], T]) -> None:
        self._create = create
        self._values: dict[object, T] = {}

    def get(self) -> T:
        """Return this process's value. Threads that race to create it all get the same one."""
        process = identify_process()
        if process not in self._values:
            self._values.setdefault(process, self._create())
        return self._values[process]

    def __reduce__(self) -> tuple[Any, ...]:
        return ProcessLocal, (self._create,)


class LoopLocal(Generic[T]):
    """A value that each event loop creates on first use, and closes when the loop shuts down.

    If this object is dropped earlier, the loop closes the value at its next use of any `LoopLocal`.
    The garbage collector cannot do that, because closing must be awaited.
    """

    def __init__(self, create: Callable[[], T], close: Callable[[T], Awaitable[None]]) -> None:
        self._create, self._close = create, close

    async def get(self) -> T:
        """Return the running event loop's value."""
        loop, loops = anyio.lowlevel.current_token().native_token, _loops.get()
        with _loops_lock:
            if is_new := loop not in loops:
                for other in [other for other, values in loops.items() if values.is_abandoned]:
                    del loops[other]
                loops[loop] = _LoopValues(loop)
            values = loops[loop]
        if is_new:
            await anext(values.shutdown_hook)
        if self not in values.by_owner:
            created = self._create()
            values.add(self, created, partial(self._close, created))
        await values.close_unused()
        value: T = values.by_owner[self]
        return value


class _LoopValues:
    """The values that all `LoopLocal` objects have in one event loop."""

    def __init__(self, loop: Any) -> None:
        self._loop = loop
        self.by_owner = weakref.WeakKeyDictionary[object, Any]()
        self._closers: dict[weakref.ref[object], Callable[[], Awaitable[None]]] = {}
        self._unused: list[weakref.ref[object]] = []
        self.shutdown_hook = self._close_at_shutdown()

    @property
    def is_abandoned(self) -> bool:
        """Whether this is an asyncio loop that was closed or left behind without a shutdown."""
        if not hasattr(self._loop, "is_closed"):
            return False
        return self._loop.is_closed() or not (self._loop.is_running() or self.by_owner)

    def add(self, owner: object, value: object, close: Callable[[], Awaitable[None]]) -> None:
        self.by_owner[owner] = value
        self._closers[weakref.ref(owner, self._unused.append)] = close

    async def close_unused(self) -> None:
        while self._unused:
            if close := self._closers.pop(self._unused.pop(), None):
                with anyio.CancelScope(shield=True):
                    await close()

    async def _close_at_shutdown(self) -> AsyncIterator[None]:
        """Close all values when the loop closes its async generators. It has no other such hook."""
        try:
            yield
        finally:
            with _loops_lock:
                if _loops.get().get(self._loop) is self:
                    del _loops.get()[self._loop]
            self._unused.extend(self._closers)
            await self.close_unused()


class ProcessLock:
    """A lock among threads. It is free in a forked child, where its holder does not exist."""

    def __init__(self) -> None:
        self._lock = ProcessLocal(threading.Lock)

    def __enter__(self) -> None:
        self._lock.get().acquire()

    def __exit__(self, *_: object) -> None:
        self._lock.get().release()

    def __reduce__(self) -> tuple[Any, ...]:
        return ProcessLock, ()


_loops = ProcessLocal[dict[object, _LoopValues]](dict)
_loops_lock = ProcessLock()


class Jitter(SystemRandom):
    """Random numbers without a state, so that copies of a client do not retry in step."""

    def __reduce__(self) -> tuple[Any, ...]:
        return Jitter, ()
