"""Running blocking and async code, under a blocking or an async web server."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from queue import SimpleQueue
from threading import Thread
from typing import Any, Protocol, TypeVar

import anyio.from_thread
import anyio.lowlevel
import anyio.to_thread

from restante_agent._internal.process_state import ProcessLocal
from restante_agent.client import run_blocking

T = TypeVar("T")
Waiter = Callable[[Coroutine[Any, Any, Any]], Any]


class Runtime(Protocol):
    """How a request waits. `call` and `wait` pass on the caller's context variables."""

    is_async: bool

    async def call(self, function: Callable[..., T], *args: Any) -> T:
        """Return the result of a function that may block."""

    async def wait(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Return the result of a coroutine that needs an event loop."""

    def make_waiter(self) -> Waiter:
        """Return a blocking `wait`, which another thread can call."""


class AsyncRuntime:
    """Moves blocking calls to threads, so that the event loop still answers challenges."""

    is_async = True

    async def call(self, function: Callable[..., T], *args: Any) -> T:
        return await anyio.to_thread.run_sync(function, *args)

    async def wait(self, coroutine: Coroutine[Any, Any, T]) -> T:
        return await coroutine

    def make_waiter(self) -> Waiter:
        token = anyio.lowlevel.current_token()
        return lambda coroutine: anyio.from_thread.run(self.wait, coroutine, token=token)


class BlockingRuntime:
    """Blocks the request's thread. Its methods never suspend, as `run_blocking` requires.

    All requests share one event loop, because a handler's async connections belong to one loop.
    """

    is_async = False

    async def call(self, function: Callable[..., T], *args: Any) -> T:
        return function(*args)

    async def wait(self, coroutine: Coroutine[Any, Any, T]) -> T:
        # `run_coroutine_threadsafe` would drop the stack trace of a TimeoutError.
        loop, finished = _shared_loop.get(), SimpleQueue[asyncio.Task[T]]()
        loop.call_soon_threadsafe(
            lambda: loop.create_task(coroutine).add_done_callback(finished.put)
        )
        return finished.get().result()

    def make_waiter(self) -> Waiter:
        return lambda coroutine: run_blocking(self.wait(coroutine))


def _start_loop() -> asyncio.AbstractEventLoop:
    loop = asyncio.new_event_loop()

    def run() -> None:
        while True:
            with suppress(SystemExit, KeyboardInterrupt):  # The waiting request gets these too.
                loop.run_forever()

    Thread(target=run, daemon=True, name="restante-callbacks").start()
    return loop


_shared_loop = ProcessLocal(_start_loop)
