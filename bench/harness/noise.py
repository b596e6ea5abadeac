"""Send prepared HTTP requests over many connections, from a separate process that does little else."""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import re
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from itertools import cycle
from multiprocessing.connection import Connection

_CONTENT_LENGTH = re.compile(rb"content-length: (\d+)", re.IGNORECASE)
_PIECE_BYTES = 256 * 1024
SLOW_PIECE_BYTES = 1024
SLOW_PAUSE_SECONDS = 0.2

Statuses = dict[str, Counter[str]]
"""The number of responses by kind of request and status. A lost connection has the status "none"."""


@dataclass(frozen=True)
class RawRequest:
    """An encoded request. The body of a slow one is sent at 5 KiB per second.

    A script connects after the `delay_seconds` of its first request.
    """

    kind: str
    head: bytes
    body: bytes
    slow: bool = False
    delay_seconds: float = 0.0

    @classmethod
    def build(
        cls, kind: str, target: str, headers: Mapping[str, str], body: bytes = b""
    ) -> RawRequest:
        """Encode a request. `target` is a method and a path, such as "GET /health/live"."""
        fields = {"Host": "127.0.0.1", "Content-Type": "application/json", **headers}
        fields["Content-Length"] = str(len(body))
        lines = [f"{target} HTTP/1.1", *(f"{name}: {value}" for name, value in fields.items())]
        return cls(kind, "\r\n".join([*lines, "", ""]).encode(), body)


class Noise:
    """A process that repeats each script of requests on its own connection, ignoring Retry-After."""

    def __init__(self, port: int, scripts: Sequence[Sequence[RawRequest]]) -> None:
        fork = multiprocessing.get_context("fork")
        self._pipe, child_end = fork.Pipe()
        self._process = fork.Process(target=_main, args=(port, scripts, child_end), daemon=True)
        self._process.start()
        child_end.close()

    def take_statuses(self) -> Statuses:
        """Return the responses since the last call."""
        self._pipe.send(None)
        return self._pipe.recv()

    def close(self) -> None:
        self._process.kill()
        self._process.join()
        self._pipe.close()


def _main(port: int, scripts: Sequence[Sequence[RawRequest]], pipe: Connection) -> None:
    os.nice(10)  # A real client would not use the server's processors.
    statuses: Statuses = defaultdict(Counter)

    def report() -> None:
        pipe.recv()
        pipe.send(dict(statuses))
        statuses.clear()

    async def run() -> None:
        asyncio.get_running_loop().add_reader(pipe.fileno(), report)
        await asyncio.gather(*(_repeat(port, script, statuses) for script in scripts))

    asyncio.run(run())


async def _repeat(port: int, script: Sequence[RawRequest], statuses: Statuses) -> None:
    await asyncio.sleep(script[0].delay_seconds)
    requests = cycle(script)
    while True:
        reader, writer = await asyncio.open_connection("127.0.0.1", port, limit=_PIECE_BYTES)
        with closing(writer):
            for request in requests:
                try:
                    await _send(writer, request)
                    statuses[request.kind][await _receive(reader)] += 1
                except (OSError, asyncio.IncompleteReadError):
                    statuses[request.kind]["none"] += 1
                    break


async def _send(writer: asyncio.StreamWriter, request: RawRequest) -> None:
    writer.write(request.head)
    body, size = memoryview(request.body), SLOW_PIECE_BYTES if request.slow else _PIECE_BYTES
    for start in range(0, len(body), size):
        writer.write(body[start : start + size])
        await writer.drain()
        if request.slow:
            await asyncio.sleep(SLOW_PAUSE_SECONDS)


async def _receive(reader: asyncio.StreamReader) -> str:
    """Read and discard a response, and return its status."""
    head = await reader.readuntil(b"\r\n\r\n")
    length = _CONTENT_LENGTH.search(head)
    remaining = int(length[1]) if length else 0
    while remaining:
        remaining -= len(await reader.readexactly(min(remaining, _PIECE_BYTES)))
    return head[9:12].decode()
