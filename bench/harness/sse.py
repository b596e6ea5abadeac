"""Hold thousands of SSE streams in one process, and record when their notifications arrive."""

from __future__ import annotations

import re
import select
import socket
import time
from collections.abc import Sequence

from bench.harness.clients import Agent

STREAMS_PER_AGENT = 8
OPEN_BATCH = 40
"""Streams opened at a time. Each briefly needs one of a worker's ten database connections."""
OPEN_TIMEOUT_SECONDS = 180.0

_NOTIFICATION = re.compile(rb'event: inbox_updated\s+data: \{"cursor_hint": ?(\d+)')


def subscribe(port: int, agent: Agent) -> socket.socket:
    """Request an agent's stream, and return the non-blocking socket without reading from it."""
    connection = socket.create_connection(("127.0.0.1", port), timeout=30)
    connection.sendall(
        f"GET /api/v1/agents/{agent.id}/subscribe HTTP/1.1\r\n"
        f"Host: 127.0.0.1:{port}\r\nAccept: text/event-stream\r\n"
        f"Authorization: Bearer {agent.token}\r\n\r\n".encode()
    )
    connection.setblocking(False)
    return connection


class Stream:
    """One subscription. `cursor` is the highest cursor received, and `notified_at` is its time."""

    def __init__(self, port: int, agent: Agent) -> None:
        self.agent = agent
        self.connection = subscribe(port, agent)
        self.buffer = b""
        self.ready = False
        self.cursor = -1
        self.notified_at = 0.0

    @property
    def rejected(self) -> bool:
        """Whether the server was overloaded and responded with 503."""
        return not self.ready and self.buffer.startswith(b"HTTP/1.1 503 ")

    def read(self) -> None:
        data = self.connection.recv(65_536)
        now = time.monotonic()
        if not data and not self.rejected:
            raise RuntimeError(f"A stream closed after {self.buffer[-300:]!r}.")
        self.buffer = (self.buffer + data)[-2_000:]
        self.ready = self.ready or b"event: ready" in self.buffer
        for match in _NOTIFICATION.finditer(self.buffer):
            if (cursor := int(match[1])) > self.cursor:
                self.cursor, self.notified_at = cursor, now
        if self.ready:
            self.buffer = self.buffer[-200:]


class StreamGroup:
    """Opens `count` streams, spread evenly over the agents, and waits until all are ready."""

    def __init__(self, port: int, agents: Sequence[Agent], count: int) -> None:
        self._epoll = select.epoll()
        self._streams: dict[int, Stream] = {}
        pending = [agents[n % len(agents)] for n in range(count)]
        deadline = time.monotonic() + OPEN_TIMEOUT_SECONDS
        while pending:
            opened = [Stream(port, agent) for agent in pending[:OPEN_BATCH]]
            del pending[:OPEN_BATCH]
            for stream in opened:
                self._epoll.register(stream.connection, select.EPOLLIN)
                self._streams[stream.connection.fileno()] = stream
            while waiting := [s for s in opened if not (s.ready or s.rejected)]:
                if time.monotonic() > deadline:
                    raise RuntimeError(f"A stream did not open: {waiting[0].buffer[-300:]!r}")
                self.poll(0.05)
            rejected = [stream for stream in opened if stream.rejected]
            for stream in rejected:
                self._epoll.unregister(stream.connection)
                del self._streams[stream.connection.fileno()]
                stream.connection.close()
                pending.append(stream.agent)
            if rejected:
                self.poll(1.0)  # Back off, as Retry-After asks.

    def poll(self, timeout_seconds: float) -> None:
        """Wait until any stream has data, and read from all that do."""
        for descriptor, _ in self._epoll.poll(timeout_seconds, 1_000):
            self._streams[descriptor].read()

    def for_agent(self, agent: Agent) -> list[Stream]:
        return [stream for stream in self._streams.values() if stream.agent is agent]

    def close(self) -> None:
        for stream in self._streams.values():
            stream.connection.close()
        self._epoll.close()
