"""A TCP proxy that adds the delay of a network to connections on loopback."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from bench.harness.workers import start_process

ROUND_TRIP_SECONDS = 0.04
LISTEN_BACKLOG = 1024
CHUNK_BYTES = 64 * 1024
MAX_CHUNKS_IN_TRANSIT = 1024


@contextmanager
def start_proxy(target_port: int, folder: Path, *, port: int = 0) -> Iterator[int]:
    """Forward connections to `target_port` in a new process, and yield the proxy's port."""
    with (
        socket.create_server(("127.0.0.1", port), backlog=LISTEN_BACKLOG) as listener,
        start_process(lambda: asyncio.run(_serve(listener, target_port)), folder / "proxy.log"),
    ):
        yield listener.getsockname()[1]


async def proxy_connection(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, target_port: int
) -> None:
    """Wait one round trip for TCP's handshake, and then forward data in both directions."""
    with closing(writer), suppress(OSError):
        # asyncio omits this option for the connections of a listener from `socket.create_server`.
        writer.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        await asyncio.sleep(ROUND_TRIP_SECONDS)
        target_reader, target_writer = await asyncio.open_connection("127.0.0.1", target_port)
        with closing(target_writer):
            await asyncio.gather(_forward(reader, target_writer), _forward(target_reader, writer))


async def _serve(listener: socket.socket, target_port: int) -> None:
    server = await asyncio.start_server(
        lambda reader, writer: proxy_connection(reader, writer, target_port),
        sock=listener,
        backlog=LISTEN_BACKLOG,
    )
    await server.serve_forever()


async def _forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Write each chunk half a round trip after it arrived, so that the delays do not add up."""
    now = asyncio.get_running_loop().time
    in_transit: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(MAX_CHUNKS_IN_TRANSIT)

    async def receive() -> None:
        with suppress(OSError):
            while chunk := await reader.read(CHUNK_BYTES):
                await in_transit.put((now(), chunk))
        await in_transit.put((now(), b""))

    receiving = asyncio.create_task(receive())
    try:
        while True:
            arrived_at, chunk = await in_transit.get()
            await asyncio.sleep(arrived_at + ROUND_TRIP_SECONDS / 2 - now())
            if not chunk:
                writer.write_eof()
                return
            writer.write(chunk)
            await writer.drain()
    finally:
        receiving.cancel()
