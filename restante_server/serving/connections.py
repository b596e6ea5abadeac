"""Keep clients that send or read slowly from using up a worker's connections and memory.

The server cannot tell a stranger from a tenant before a request has arrived, so it must always
accept the next connection. It makes room by closing a connection that is waiting for its client.
"""

from __future__ import annotations

import socket
import time
from collections import defaultdict
from collections.abc import Callable
from math import inf
from typing import Any

import gevent
from gevent.event import Event
from gunicorn.http.errors import LimitRequestHeaders

from restante.semaphore import ANONYMOUS
from restante_server.client_socket import ClientSocket

MAX_HEAD_BYTES = 64 * 1024
"""The limit for a request line and its headers. gunicorn's own is 800 KB."""
HEAD_TIMEOUT_SECONDS = 20.0
"""The time allowed for a request line and its headers.

It starts when the connection opens, or for a later request with its first byte. gunicorn has only
one timer for this and for the much longer wait between requests.
"""
FREE_BYTES = 8 * 1024
"""The size up to which a request does not count against the allowance for anonymous callers."""
STREAM_PIECE_BYTES = 64 * 1024
"""The largest read for a streamed body. gunicorn would read 1 MiB ahead."""
MAX_SILENT_CONNECTIONS = 1_000
SILENT_SECONDS = 5.0
"""How long an anonymous client may be silent while more than `MAX_SILENT_CONNECTIONS` are."""


class OpenConnections:
    """The client connections of one worker.

    Args:
        get_capacity: Returns how many connections may be open.
        anonymous_bytes: The memory that all requests share until they are authenticated.
        on_evict: Called for each connection that is closed to make room.

    Attributes:
        waiting: By tenant, the connections that wait for their client, and since when.
    """

    def __init__(
        self, get_capacity: Callable[[], int], anonymous_bytes: int, on_evict: Callable[[], None]
    ) -> None:
        self._get_capacity, self._on_evict = get_capacity, on_evict
        self._free_bytes = anonymous_bytes
        self._charged: dict[ClientConnection, int] = {}
        self.all: set[ClientConnection] = set()
        self.waiting: defaultdict[bytes, dict[ClientConnection, float]] = defaultdict(dict)

    def add(self, client: socket.socket) -> ClientConnection:
        """Make room for a new connection, and return it."""
        anonymous, cutoff = self.waiting[ANONYMOUS], time.monotonic() - SILENT_SECONDS
        while len(anonymous) > MAX_SILENT_CONNECTIONS and next(iter(anonymous.values())) < cutoff:
            self._evict(next(iter(anonymous)))
        capacity = self._get_capacity()
        while len(self.all) >= capacity and (largest := max(self.waiting.values(), key=len)):
            self._evict(next(iter(largest)))
        connection = ClientConnection(client, self)
        self.all.add(connection)
        return connection

    def remove(self, connection: ClientConnection) -> None:
        """Free the place and the memory of a connection that has ended."""
        self.all.discard(connection)
        self.waiting[connection.tenant].pop(connection, None)
        self.refund(connection)

    def charge(self, connection: ClientConnection, size: int) -> None:
        """Count `size` more bytes for an anonymous request. The most stalled ones make room."""
        self._charged[connection] = self._charged.get(connection, 0) + size
        self._free_bytes -= size
        if self._free_bytes < 0:
            now = time.monotonic()
            unfinished = filter(ClientConnection.is_unfinished, self._charged)
            stalled = iter(sorted(unfinished, key=lambda other: -other.measure_stall(now)))
            while self._free_bytes < 0:
                self._evict(next(stalled, connection))

    def refund(self, connection: ClientConnection) -> None:
        """Stop counting a request's bytes."""
        self._free_bytes += self._charged.pop(connection, 0)

    def _evict(self, connection: ClientConnection) -> None:
        self.remove(connection)
        connection.hang_up(socket.SHUT_RDWR)
        self._on_evict()


class ClientConnection:
    """A client's socket, which reports its waits and its traffic to `OpenConnections`.

    Attributes:
        tenant: The tenant of the latest request, or `ANONYMOUS`.
        has_request: Whether the headers of a request have arrived, and it has not ended yet.
        has_response: Whether the request's response has been sent. Its body may still arrive.
    """

    __slots__ = (
        "_connections",
        "_head_deadline",
        "_hung_up",
        "_max_held",
        "_piece_bytes",
        "_piece_seconds",
        "_size",
        "_socket",
        "has_request",
        "has_response",
        "tenant",
    )

    def __init__(self, client: socket.socket, connections: OpenConnections) -> None:
        self._socket, self._connections = client, connections
        self.tenant, self._size, self._hung_up = ANONYMOUS, 0, Event()
        self.has_request = self.has_response = False
        self._max_held = self._piece_bytes = 0
        self._piece_seconds = 0.0
        self._head_deadline: float | None = time.monotonic() + HEAD_TIMEOUT_SECONDS

    def start_request(self) -> None:
        """Treat the caller as anonymous, because a proxy uses one connection for many callers."""
        self.tenant, self.has_request = ANONYMOUS, True

    def stream_body(self, kept_bytes: int) -> None:
        """Count only the part of this request's body that is kept, and the pieces in transit."""
        self._max_held = self._size + kept_bytes + 4 * STREAM_PIECE_BYTES

    def is_unfinished(self) -> bool:
        """Return whether the request waits for its client, or is in the middle of a large body."""
        is_mid_body = self.has_response or 0 < self._max_held <= self._size
        return is_mid_body or self in self._connections.waiting[self.tenant]

    def measure_stall(self, now: float) -> float:
        """Return how many seconds the server has waited for the next `STREAM_PIECE_BYTES`.

        A trickle of bytes does not reset this time, and a wait for a turn does not add to it.
        It is infinite for a body that is only being discarded.
        """
        since = self._connections.waiting[self.tenant].get(self, now)
        return inf if self.has_response else self._piece_seconds + (now - since)

    def assign_tenant(self, tenant: bytes) -> None:
        """Record that the request is authenticated. The scheduler counts its memory from now on."""
        self.tenant = tenant
        self._connections.refund(self)

    def end_request(self) -> None:
        """Free the request's memory. The connection is idle until its next byte arrives."""
        self.has_request = self.has_response = False
        self._head_deadline = None
        self._size = self._max_held = 0
        self._connections.refund(self)

    def pause(self, seconds: float) -> None:
        """Wait as if for the client, so that the connection can be closed to make room."""
        self._wait_for_client(self._hung_up.wait, seconds)

    def hang_up(self, how: int) -> None:
        """Shut the socket down, even if another greenlet is waiting for it."""
        self._hung_up.set()
        ClientSocket(self._socket).hang_up(how)

    def recv(self, size: int) -> bytes:
        """Receive up to `size` bytes. Raises LimitRequestHeaders, which gunicorn turns into 431."""
        size = min(size, STREAM_PIECE_BYTES) if self._max_held else size
        receive = self._socket.recv if self.has_request else self._receive_head
        data: bytes = self._wait_for_client(receive, size)
        self._count(len(data))
        return data if self in self._connections.all else b""

    def sendall(self, data: bytes) -> None:
        """Send all data. It tries `send` first, because gevent's `sendall` is slower."""
        self._count(len(data))
        sent = self._wait_for_client(self._socket.send, data)
        if sent < len(data):
            self._wait_for_client(self._socket.sendall, memoryview(data)[sent:])

    def _receive_head(self, size: int) -> bytes:
        """Receive a part of a request's head. After the deadline, report the connection's end."""
        if self._size >= MAX_HEAD_BYTES:
            raise LimitRequestHeaders("The request headers are too large.")
        if self._head_deadline is None:
            data = self._socket.recv(size)
            self._head_deadline = time.monotonic() + HEAD_TIMEOUT_SECONDS
            return data
        with gevent.Timeout(max(self._head_deadline - time.monotonic(), 0.0), False):
            return self._socket.recv(size)
        return b""

    def _count(self, size: int) -> None:
        self._piece_bytes += size
        if self._piece_bytes >= STREAM_PIECE_BYTES or not self._size:  # A piece or request starts.
            self._piece_bytes, self._piece_seconds = 0, 0.0
        size = min(size, self._max_held - self._size) if self._max_held else size
        self._size += size
        if self._size > FREE_BYTES and (self.tenant == ANONYMOUS or not self.has_request):
            self._connections.charge(self, size)

    def _wait_for_client(self, transfer: Callable[[Any], Any], argument: Any) -> Any:
        waiting = self._connections.waiting[self.tenant]
        waiting[self] = since = time.monotonic()
        try:
            return transfer(argument)
        finally:
            waiting.pop(self, None)
            self._piece_seconds += time.monotonic() - since

    def __getattr__(self, name: str) -> Any:
        return getattr(self._socket, name)
