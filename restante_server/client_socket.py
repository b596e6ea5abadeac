"""Check or close a client's connection while another greenlet uses it."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

from gevent.monkey import get_original

_PlainSocket: type[socket.socket] = get_original("socket", "socket")


class ClientSocket:
    """A request's gunicorn socket, used to detect a disconnect or to force one."""

    __slots__ = ("_fileno",)

    def __init__(self, connection: Any) -> None:
        self._fileno = connection.fileno

    def is_gone(self) -> bool:
        """Return whether the client has closed the connection."""
        try:
            with self._bypass_gevent() as plain:
                return not plain.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT)
        except BlockingIOError:
            return False
        except OSError:
            return True

    def hang_up(self, how: int = socket.SHUT_RDWR) -> None:
        """Shut the socket down. A greenlet that waits for it sees the end of the connection."""
        with suppress(OSError), self._bypass_gevent() as plain:
            plain.shutdown(how)

    @contextmanager
    def _bypass_gevent(self) -> Iterator[socket.socket]:
        # With gevent, `recv` would wait, and `shutdown` would raise in the waiting greenlet.
        if (descriptor := self._fileno()) < 0:
            raise ConnectionAbortedError
        plain = _PlainSocket(fileno=descriptor)
        try:
            yield plain
        finally:
            plain.detach()
