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
    """A value that each event loop creates on first use, and closes when the loop shuts down."""

    def __init__(self, create: Callable[[], T], close: Callable[[T], Awaitable[None]]) -> None:
        self._create, self._close = create, close
        self._entries = ProcessLocal[dict[Any, tuple[T, AsyncIterator[None]]]](dict)

    async def get(self) -> T:
        """Return the running event loop's value."""
        entries, loop = self._entries.get(), anyio.lowlevel.current_token().native_token
        if loop not in entries:
            for other in list(entries):  # An asyncio loop can be closed without a shutdown.
                if hasattr(other, "is_closed") and other.is_closed():
                    entries.pop(other, None)
            closer = _call_at_shutdown(weakref.WeakMethod(self._discard), loop)
            entries[loop] = self._create(), closer
            await anext(closer)
        return entries[loop][0]

    async def _discard(self, loop: object) -> None:
        if entry := self._entries.get().pop(loop, None):
            await self._close(entry[0])


async def _call_at_shutdown(
    method: weakref.WeakMethod[Callable[[object], Awaitable[None]]], loop: object
) -> AsyncIterator[None]:
    """Call a method when the loop closes its async generators. Loops have no other such hook."""
    try:
        yield
    finally:
        if call := method():
            await call(loop)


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


class Jitter(SystemRandom):
    """Random numbers without a state, so that copies of a client do not retry in step."""

    def __reduce__(self) -> tuple[Any, ...]:
        return Jitter, ()
