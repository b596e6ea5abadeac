"""What a client knows about the handler that calls it.

New events name the handled event as their cause, so that the server can count hops and stop a loop.
A call that waits for another agent tells the worker, which then starts other events. The context
travels in a context variable, and in environment variables to the commands of `listen --exec`.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from contextvars import ContextVar
from typing import NamedTuple

from restante_agent.errors import AskFailed

EVENT_ID_VARIABLE = "RESTANTE_EVENT_ID"
WAIT_SOCKET_VARIABLE = "RESTANTE_WAIT_SOCKET"


class HandlerContext(NamedTuple):
    """The running handler.

    Attributes:
        causation_id: The default `causation_id` of new events, or None.
        waiting: Returns a context manager for a block in which the handler waits for an agent.

    """

    causation_id: str | None
    waiting: Callable[[], AbstractContextManager[object]] = nullcontext


current_handler: ContextVar[HandlerContext | None] = ContextVar("restante_handler", default=None)


def get_handler_context() -> HandlerContext:
    """Return the context of the running handler, or of the `listen` that started this process."""
    return current_handler.get() or HandlerContext(
        os.environ.get(EVENT_ID_VARIABLE) or None, _tell_listener
    )


@contextmanager
def caused_by(event_id: str | None) -> Iterator[None]:
    """Set the default `causation_id` of the events, posts and assignments that the block creates.

    `Agent`, `AsyncAgent` and `Receiver` do this for their handlers. Use it if you claim
    events yourself, or pass None in a handler to start a new chain of events.

    >>> with caused_by(event.event_id):
    ...     client.publish(reply)
    """
    token = current_handler.set(get_handler_context()._replace(causation_id=event_id))
    try:
        yield
    finally:
        current_handler.reset(token)


@contextmanager
def _tell_listener() -> Iterator[None]:
    """Stay connected to `listen` during the block. See `restante_agent.runner.listener.wait_socket`."""
    with ExitStack() as stack:
        connection = None
        port, _, secret = os.environ.get(WAIT_SOCKET_VARIABLE, "").partition(":")
        if port.isdecimal():
            with suppress(OSError):  # The listener has exited, or a sandbox hides its socket.
                connection = stack.enter_context(
                    socket.create_connection(("127.0.0.1", int(port)), 1.0)
                )
                connection.sendall(f"{secret} {os.environ.get(EVENT_ID_VARIABLE)}\n".encode())
        try:
            yield
        except AskFailed as error:
            if connection is not None and error.is_loop:
                with suppress(OSError):
                    connection.settimeout(10.0)
                    connection.sendall(error.reason.encode(errors="replace"))
                    connection.shutdown(socket.SHUT_WR)
                    connection.recv(1)  # Do not exit before the listener has the reason.
            raise
