"""Run the proxy on stdin and stdout, with one message per line, until the client is gone."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from threading import Thread
from typing import NoReturn

import anyio

from restante_agent._connection import ConnectionSettings
from restante_agent._internal.state_directory import consumer_name, state_directory
from restante_agent.mcp.lease_keeper import LeaseKeeper
from restante_agent.mcp.offline import SavedCatalog
from restante_agent.mcp.proxy import TOOL_RETRY, Proxy
from restante_agent.mcp.watchdog import Watchdog
from restante_agent.runner.interactive.sessions import Caller

CHECK_SECONDS = 0.25


@dataclass(frozen=True, slots=True)
class ProxyOptions:
    """The options of `restante-agent mcp`."""

    projects: Sequence[str]
    consumer: str | None
    lease_seconds: int
    idle_seconds: float
    max_held: int


@asynccontextmanager
async def open_proxy(
    connection: ConnectionSettings, options: ProxyOptions, write: Callable[[bytes], Awaitable[None]]
) -> AsyncIterator[Proxy]:
    """Yield a proxy that passes its messages to `write`, and release its leases afterwards.

    Raises:
        ConfigurationError: There are no credentials and no login, or the consumer name is in use.
    """
    client = connection.open_async_client(max_retries=TOOL_RETRY)
    directory = state_directory(client.session.base_url, client.agent_id, connection.state_dir)
    # Name the agent, so that a login made later cannot change which one the watchdog uses.
    account = replace(connection, url=client.session.base_url, client_id=client.agent_id)
    with consumer_name(directory, options.consumer) as consumer:
        leases = LeaseKeeper(
            client,
            Watchdog(account, directory, lease_seconds=options.lease_seconds),
            consumer=consumer,
            lease_seconds=options.lease_seconds,
            idle_seconds=options.idle_seconds,
        )
        query = [("project", project) for project in options.projects]
        query += [("consumer", consumer.name), ("lease_seconds", str(options.lease_seconds))]
        query += [("max_held", str(options.max_held))]
        async with client:
            try:
                async with anyio.create_task_group() as group:
                    group.start_soon(leases.run)
                    yield Proxy(
                        client,
                        leases,
                        SavedCatalog(directory / "mcp-catalog.json"),
                        group=group,
                        write=write,
                        query=query,
                        suggest_fix=connection.suggest_fix,
                    )
                    group.cancel_scope.cancel()
            finally:
                # All requests have ended, so a waiting claim cannot take the released events.
                with anyio.CancelScope(shield=True):
                    await leases.close()


async def serve_stdio(connection: ConnectionSettings, options: ProxyOptions) -> NoReturn:
    """Run the proxy until the client is gone, then release its leases and exit the process.

    The client is gone when stdin ends, stdout has no reader, the parent process has exited, or
    SIGINT, SIGTERM or SIGHUP arrives. Further signals do not interrupt the cleanup.
    """
    caller, one_writer = Caller(sys.stdout, is_parent=True), anyio.CapacityLimiter(1)
    lines: asyncio.Queue[bytes | None] = asyncio.Queue()  # None means that the client is gone.
    loop = asyncio.get_running_loop()

    def put(line: bytes | None) -> None:
        loop.call_soon_threadsafe(lines.put_nowait, line)

    for name in ("SIGINT", "SIGTERM", "SIGHUP"):
        if hasattr(signal, name):
            signal.signal(getattr(signal, name), lambda *_: put(None))

    # Both pipes are used from threads, so that a client that stalls cannot delay a renewal.
    async def write(message: bytes) -> None:
        await anyio.to_thread.run_sync(_print, message, abandon_on_cancel=True, limiter=one_writer)

    def read() -> None:
        with suppress(OSError):
            for line in filter(None, map(bytes.strip, sys.stdin.buffer)):
                put(line)
        put(None)

    async with open_proxy(connection, options, write) as proxy:
        Thread(target=read, name="restante-stdin", daemon=True).start()
        while not caller.is_gone():
            with anyio.move_on_after(CHECK_SECONDS):
                if (line := await lines.get()) is None:
                    break
                proxy.receive(line)
    logging.shutdown()
    os._exit(0)  # A normal exit would wait for a thread that is blocked on a pipe.


def _print(message: bytes) -> None:
    with suppress(OSError):  # The main loop notices that the client is gone.
        sys.stdout.buffer.write(message + b"\n")
        sys.stdout.buffer.flush()
