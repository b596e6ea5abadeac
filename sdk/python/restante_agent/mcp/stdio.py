"""Serving over stdio until the client is gone, however it leaves."""

from __future__ import annotations

import asyncio
import logging
import os
import select
import signal
import sys
from contextlib import AbstractAsyncContextManager
from typing import Any, NoReturn

import anyio
from mcp.server.mcpserver import MCPServer

log = logging.getLogger("restante_agent")

CHECK_SECONDS = 0.25


async def serve_stdio(
    served: AbstractAsyncContextManager[MCPServer[Any]], parent_pid: int
) -> NoReturn:
    """Run the server until the client is gone, leave its context, and exit the process.

    The client is gone when stdin ends, stdout has no reader, the parent process has exited, or
    SIGINT, SIGTERM or SIGHUP arrives. Further signals do not interrupt the cleanup.
    """
    stop, loop = asyncio.Event(), asyncio.get_running_loop()
    exit_code = 0
    for name in ("SIGINT", "SIGTERM", "SIGHUP"):
        if hasattr(signal, name):
            signal.signal(getattr(signal, name), lambda *_: loop.call_soon_threadsafe(stop.set))
    stdout = os.dup(1)  # The transport points descriptor 1 at stderr while it runs.

    async def run(server: MCPServer[Any]) -> None:
        nonlocal exit_code
        try:
            await server.run_stdio_async()
        except* ConnectionError:
            log.info("stdout-closed")
        except* Exception:
            log.exception("transport-failed")
            exit_code = 1
        stop.set()

    # The transport reads stdin in a thread that cannot be cancelled. So its task is never awaited,
    # and the process exits without waiting for threads.
    async with served as server:
        _transport = asyncio.create_task(run(server))  # noqa: RUF006 - this frame keeps it alive
        while not (stop.is_set() or os.getppid() != parent_pid or _has_no_reader(stdout)):
            with anyio.move_on_after(CHECK_SECONDS):
                await stop.wait()
    logging.shutdown()
    os._exit(exit_code)


def _has_no_reader(descriptor: int) -> bool:
    if sys.platform == "win32":
        return False
    poll = select.poll()
    poll.register(descriptor, select.POLLHUP)
    return any(events & (select.POLLHUP | select.POLLERR) for _, events in poll.poll(0))
