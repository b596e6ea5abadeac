"""A response's head and body leave in one piece.

gunicorn sends them one after the other: two system calls here, and the client woken twice, which
was a tenth of a small call's time. gevent's `sendall` asks for the size of the socket's buffer each
time: what fits goes without that.
"""

from __future__ import annotations

import re
import socket
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import gevent
from gunicorn.util import write_nonblock

# MERGED workers/joined


class Joined:
    """A connection for the time of one request. What it is asked for besides comes after the head."""

    __slots__ = ("_connection", "_head", "_is_first", "lines")

    def __init__(self, connection: socket.socket, lines: Sequence[tuple[str, str]] = ()) -> None:
        # the fields of the request as they came: WSGI joins those that came twice
        self.lines = lines
        self._connection = connection
        self._head = b""
        self._is_first = True

    def sendall(self, data: bytes) -> None:
        """The first piece waits for the second."""
        if self._is_first:
            self._is_first, self._head = False, data
        else:
            self._send(data)

    def flush(self) -> None:
        """Send what waits."""
        if self._head:
            self._send(b"")

    def _send(self, data: bytes) -> None:
        if self._head:
            data, self._head = self._head + data, b""
        sent = self._connection.send(data)
        if sent < len(data):
            self._connection.sendall(data[sent:])

    def __getattr__(self, name: str) -> Any:
        self.flush()
        return getattr(self._connection, name)


# MERGED workers/bodies
# The body of a request, which has to have come by a certain time.
#
# gunicorn bounds the time for a request's head (its keepalive) and none for its body: a byte a minute
# would hold a connection, of those that a worker has, for years.

BODY_SECONDS = 60.0
"""For 8 MiB at 140 KB a second; a body that comes more slowly is refused."""


class BodyTooSlow(TimeoutError):
    """The body had not come by its time."""


class Dated:
    """A body of gunicorn's; what is read of it later than `seconds` from now raises BodyTooSlow."""

    __slots__ = ("_body", "_until")

    def __init__(self, body: Any, seconds: float = BODY_SECONDS) -> None:
        self._body = body
        self._until = time.monotonic() + seconds

    def read(self, size: int | None = None) -> bytes:
        """At most so many bytes; all that are left, where it is not said."""
        text: bytes = self._in_time(self._body.read, size)
        return text

    def readline(self, size: int | None = None) -> bytes:
        """Up to a line's end."""
        line: bytes = self._in_time(self._body.readline, size)
        return line

    def readlines(self, size: int | None = None) -> list[bytes]:
        """All lines that are left."""
        lines: list[bytes] = self._in_time(self._body.readlines, size)
        return lines

    def __iter__(self) -> Iterator[bytes]:
        while line := self.readline():
            yield line

    def __getattr__(self, name: str) -> Any:
        return getattr(self._body, name)

    def _in_time(self, read: Any, size: int | None) -> Any:
        left = max(self._until - time.monotonic(), 0.0)
        with gevent.Timeout(left, BodyTooSlow()):
            return read(size)


# MERGED workers/refusals
# What gunicorn refuses below the application, told as the application tells of errors.

_STATUS = re.compile(rb"HTTP/1\.1 (\d{3}) ")


class Refusal:
    """A connection on which gunicorn says that it could not read a request; its page is left out.

    `answer`: the application's own for a status.
    """

    def __init__(self, connection: Any, answer: Callable[[int], bytes]) -> None:
        self._connection, self._answer = connection, answer

    def gettimeout(self) -> float:
        """Of a connection that is not waited for."""
        return 0.0

    def sendall(self, page: bytes) -> None:
        """Send the problem instead."""
        if said := _STATUS.match(page):
            write_nonblock(self._connection, self._answer(int(said[1])))
