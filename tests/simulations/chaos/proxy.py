"""A loopback TCP proxy that can reset, stall and drop traffic.

It runs its own event loop in a thread. A fault affects open connections, and new ones until `heal`
is called.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import struct
import threading
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, TypeVar

T = TypeVar("T")
CHUNK = 64 * 1024
SLOW_SECONDS = 0.1


class NetworkFault(StrEnum):
    """A network fault.

    `STALL_UP` and `STALL_DOWN` hold bytes to or from the server until healed. `PARTITION` holds both
    directions. `SLOW` adds SLOW_SECONDS each way. `HALF_OPEN` closes the server's end and leaves
    the client's open and silent. `DROP_RESPONSES` delivers requests and drops responses.
    """

    STALL_UP = "stall_up"
    STALL_DOWN = "stall_down"
    HALF_OPEN = "half_open"
    SLOW = "slow"
    DROP_RESPONSES = "drop_responses"
    PARTITION = "partition"


def _reset(end: asyncio.StreamWriter) -> None:
    if not end.transport.is_closing():
        linger = struct.pack("ii", 1, 0)
        end.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
        end.transport.abort()


def _everyone(_source: int) -> bool:
    return True


@dataclass(eq=False)
class _Connection:
    up: asyncio.StreamWriter
    down: asyncio.StreamWriter
    trouble: NetworkFault | None = None
    is_broken: bool = False

    @property
    def source(self) -> int:
        """The port that whoever opened it has at its end."""
        return int(self.down.get_extra_info("peername")[1])

    def holds(self, stall: NetworkFault) -> bool:
        """Tell whether bytes wait in the direction that `stall` stalls."""
        return self.trouble in (stall, NetworkFault.HALF_OPEN, NetworkFault.PARTITION)

    def cut(self) -> None:
        """Reset both ends: a close without lingering sends RST and not FIN."""
        for end in (self.up, self.down):
            _reset(end)


@dataclass
class Proxy:
    """Listens on `port`, and passes everything to `target` on loopback."""

    target: int
    port: int = field(init=False)
    cuts: int = 0
    _trouble: NetworkFault | None = None
    _strikes: Callable[[int], bool] = _everyone
    _connections: set[_Connection] = field(default_factory=set)

    def __post_init__(self) -> None:
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()
        self._changed = asyncio.Event()
        self._server = self._run(self._listen())
        self.port = self._server.sockets[0].getsockname()[1]

    def cut(self) -> int:
        """Reset both ends of every open connection and return their number."""
        return self._run(self._cut())

    def trouble(self, trouble: NetworkFault, schedule: Callable[[int], bool] = _everyone) -> int:
        """Start a fault and return the number of open connections.

        `schedule` selects the affected connections by source port.
        """
        self._strikes = schedule
        return self._run(self._set(trouble))

    def heal(self) -> None:
        """Resume stalled connections, and reset those that lost data or an end."""
        self._run(self._set(None))

    def close(self) -> None:
        """Stop listening, cut everything, end the thread."""
        self._run(self._close())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def _run(self, work: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(10)

    async def _listen(self) -> asyncio.Server:
        return await asyncio.start_server(self._accept, "127.0.0.1", 0)

    async def _cut(self) -> int:
        connections = list(self._connections)
        for connection in connections:
            connection.cut()
        self.cuts += len(connections)
        return len(connections)

    async def _set(self, trouble: NetworkFault | None) -> int:
        self._trouble = trouble
        for connection in self._connections:
            connection.trouble = self._of(connection)
            if connection.trouble is NetworkFault.HALF_OPEN:
                connection.is_broken = True
                _reset(connection.up)
            elif trouble is None and connection.is_broken:
                connection.cut()
        self._changed.set()
        self._changed = asyncio.Event()
        return len(self._connections)

    def _of(self, connection: _Connection) -> NetworkFault | None:
        return self._trouble if self._trouble and self._strikes(connection.source) else None

    async def _close(self) -> None:
        self._server.close()
        await self._cut()
        await self._set(None)
        # again and again: a connection that was just accepted begins its task a turn later
        while tasks := asyncio.all_tasks() - {asyncio.current_task()}:
            await asyncio.wait(tasks, timeout=0.05)
            await self._cut()

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            there = await asyncio.open_connection("127.0.0.1", self.target)
        except OSError:
            writer.transport.abort()
            return
        for end in (writer, there[1]):
            end.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection = _Connection(up=there[1], down=writer)
        connection.trouble = self._of(connection)
        self._connections.add(connection)
        try:
            await asyncio.gather(
                self._pump(connection, reader, connection.up, NetworkFault.STALL_UP),
                self._pump(connection, there[0], connection.down, NetworkFault.STALL_DOWN),
            )
        finally:
            connection.cut()
            self._connections.discard(connection)

    async def _pump(
        self,
        connection: _Connection,
        source: asyncio.StreamReader,
        sink: asyncio.StreamWriter,
        stall: NetworkFault,
    ) -> None:
        """Pass bytes on until one end is closed; then close the other, or keep it half open."""
        with contextlib.suppress(OSError):
            while data := await source.read(CHUNK):
                while connection.holds(stall):
                    connection.is_broken |= connection.trouble is NetworkFault.HALF_OPEN
                    await self._changed.wait()
                if connection.trouble is NetworkFault.SLOW:
                    await asyncio.sleep(SLOW_SECONDS)
                if (
                    connection.trouble is NetworkFault.DROP_RESPONSES
                    and stall is NetworkFault.STALL_DOWN
                ):
                    connection.is_broken = True
                    continue
                sink.write(data)
                await sink.drain()
        while connection.is_broken and connection.trouble is not None:
            await self._changed.wait()
        if sink.can_write_eof() and not sink.transport.is_closing():
            with contextlib.suppress(OSError):
                sink.write_eof()
