"""Move SSE streams out of gunicorn's request loop, so that idle streams use little memory.

A request's greenlet holds the WSGI environment, the parser and a deep stack, none of which a stream
needs. After the first frame, a new greenlet writes the rest to a duplicate of the socket, and
gunicorn closes the original.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from selectors import EVENT_READ
from typing import Any, Protocol

import gevent
from gevent import socket


class DetachedStream(Protocol):
    """A streaming response that can continue after its request has ended."""

    def wait(self) -> bytes | None:
        """Wait for the next chunk and return it, or return None at the end."""

    def move_to(self, connection: Any) -> None:
        """Continue the stream on another socket."""

    def hang_up_if_gone(self) -> None:
        """End the stream if its client has closed the connection."""

    def close(self) -> None:
        """Release the stream's resources."""


def with_detached_streams(application: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a WSGI application so that its streams are detached. This works only on gunicorn."""

    def middleware(environ: dict[str, Any], start_response: Any) -> Any:
        result = application(environ, start_response)
        if not hasattr(result, "move_to"):
            return result
        _detach(result, environ["gunicorn.socket"], start_response.__self__)
        raise StopIteration  # This makes gunicorn close its socket without writing more.

    return middleware


def _detach(stream: DetachedStream, connection: Any, response: Any) -> None:
    try:
        response.force_close()  # Do not reuse the connection.
        first = stream.wait()
        response.write(first or b"")
        duplicate = socket.socket(fileno=os.dup(connection.fileno()))
    except BaseException:
        stream.close()
        raise
    stream.move_to(duplicate)
    gevent.spawn(_write_all, stream, duplicate, chunked=response.is_chunked())


def _write_all(stream: DetachedStream, connection: Any, *, chunked: bool) -> None:
    def on_readable() -> None:
        watcher.stop()  # Nothing reads the socket, so it stays readable.
        gevent.spawn(stream.hang_up_if_gone)  # A callback of the event loop must not take a lock.

    # A client sends nothing after its request, so its socket becomes readable when it disconnects.
    watcher = gevent.get_hub().loop.io(connection.fileno(), EVENT_READ)
    try:
        watcher.start(on_readable)
        while (chunk := stream.wait()) is not None:
            connection.sendall(b"%x\r\n%b\r\n" % (len(chunk), chunk) if chunked else chunk)
        if chunked:
            connection.sendall(b"0\r\n\r\n")
    except OSError:
        pass  # The client has disconnected.
    finally:
        watcher.stop()
        watcher.close()
        stream.close()
        connection.close()
