"""Detect or force the disconnect of a client whose request stays open."""

from __future__ import annotations

import socket
from contextlib import suppress
from typing import Any


class StreamSocket:
    """A request's gunicorn socket, used to detect a disconnect or to force one."""

    __slots__ = ("_socket",)

    def __init__(self, connection: Any) -> None:
        # A gevent socket blocks when there is nothing to read, so use the raw socket that it wraps.
        self._socket: socket.socket = getattr(connection, "_sock", connection)

    def is_gone(self) -> bool:
        """Return whether the client has closed the connection."""
        try:
            return not self._socket.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT)
        except BlockingIOError:
            return False
        except OSError:
            return True

    def hang_up(self) -> None:
        """Shut the socket down, even if another greenlet is writing to it."""
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)
