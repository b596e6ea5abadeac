"""Pass work between threads and the event loop of asyncio or Trio."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import suppress
from functools import partial
from threading import get_ident
from typing import Any

import anyio
import anyio.lowlevel


def get_call_soon() -> Callable[[Callable[[], None]], Any]:
    """Return a function with which any thread can schedule a call on the running event loop."""
    # Unlike `anyio.from_thread`, these do not block. The loop may be waiting for the caller.
    loop: Any = anyio.lowlevel.current_token().native_token  # of asyncio or Trio
    call_soon: Callable[..., Any] = (
        getattr(loop, "call_soon_threadsafe", None) or loop.run_sync_soon
    )
    return call_soon


def is_in_task() -> bool:
    """Return whether the caller runs in an async task.

    A running loop is no proof. Playwright's blocking API leaves one set in the caller's thread.
    """
    if asyncio._get_running_loop() is not None:  # noqa: SLF001 - unlike its twin, it raises no error
        return asyncio.current_task() is not None
    with suppress(RuntimeError):
        anyio.lowlevel.current_token()  # of Trio
        return True
    return False


def find_asyncio_loop() -> asyncio.AbstractEventLoop | None:
    """Return the event loop of the caller's task, or None unless that is a task of asyncio."""
    loop = asyncio._get_running_loop()  # noqa: SLF001
    return loop if loop is not None and asyncio.current_task(loop) else None


def call_in_task(function: Callable[[], None]) -> None:
    """Call a function from a callback of the event loop, where AnyIO may not find asyncio's loop."""

    async def call() -> None:
        function()

    if is_in_task():
        function()
    else:
        asyncio.get_running_loop().create_task(call())


async def wait_until_done(
    future: Future[None], *, is_async: bool, timeout_seconds: float | None = None
) -> None:
    """Wait for a future, which a timeout or a cancellation leaves running.

    Without `is_async`, this blocks.
    """
    if future.done():
        return
    if not is_async:
        wait([future], timeout_seconds)
        return
    if timeout_seconds is None and (loop := find_asyncio_loop()):  # Each step waits in this way.
        future.add_done_callback(partial(_wake, waiter := loop.create_future(), get_ident()))
        await waiter
        return
    done, call_soon = anyio.Event(), get_call_soon()

    def wake(_: object) -> None:
        with suppress(RuntimeError):  # The event loop has ended.
            call_soon(done.set)

    future.add_done_callback(wake)
    with anyio.move_on_after(timeout_seconds):
        await done.wait()


def _wake(waiter: asyncio.Future[None], thread: int, _: object = None) -> None:
    with suppress(RuntimeError):  # The event loop has ended.
        if get_ident() != thread:
            waiter.get_loop().call_soon_threadsafe(_wake, waiter, thread)
        elif not waiter.done():
            waiter.set_result(None)
