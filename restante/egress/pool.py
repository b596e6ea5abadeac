"""Keep connections open between the requests of one owner to one URL."""

from __future__ import annotations

import math
import threading
from dataclasses import dataclass

from restante.egress.addresses import Address
from restante.egress.connection import Clock, Connection, Deadline

MAX_AGE_SECONDS = 300.0
"""After this time a connection gets no new request, so the host is resolved and checked again."""
MAX_IDLE_SECONDS = 0.75
"""Less than any usual keep-alive timeout, so that a request rarely crosses the server's close."""

PoolKey = tuple[bytes, str]
"""An owner's id and a URL."""


@dataclass(slots=True, eq=False)
class OpenConnection:
    """A connection to an address that the policy has checked.

    Attributes:
        deadline: Limits the connection's reads and writes. Each request restarts it.
        connect_seconds: How long it took to open the connection, which is at least one round trip.
    """

    connection: Connection
    address: Address
    deadline: Deadline
    opened_at: float
    connect_seconds: float


class ConnectionPool:
    """The idle connections of a process. It is thread-safe."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._expiries: dict[PoolKey, dict[OpenConnection, float]] = {}

    def put(self, key: PoolKey, opened: OpenConnection) -> None:
        """Keep a connection whose response has been read completely."""
        expires_at = min(self._clock() + MAX_IDLE_SECONDS, opened.opened_at + MAX_AGE_SECONDS)
        with self._lock:
            self._expiries.setdefault(key, {})[opened] = expires_at

    def take(self, key: PoolKey) -> OpenConnection | None:
        """Remove and return the most recently used connection that is still usable, if any."""
        with self._lock:
            while expiries := self._expiries.get(key):
                opened, expires_at = expiries.popitem()
                if self._clock() < expires_at and opened.connection.is_idle():
                    return opened
                opened.connection.close()
        return None

    def close_expired(self) -> None:
        """Close the connections that can no longer be used. Call this about once a second."""
        self._close(self._clock())

    def close_all(self) -> None:
        """Close all idle connections."""
        self._close(math.inf)

    def _close(self, expired_by: float) -> None:
        with self._lock:
            for key, expiries in list(self._expiries.items()):
                for opened in [opened for opened, at in expiries.items() if at <= expired_by]:
                    del expiries[opened]
                    opened.connection.close()
                if not expiries:
                    del self._expiries[key]
