"""What a client knows about the handler that calls it.

New events name the handled event as their cause, so that the server can count hops and stop a loop.
Memory calls and turns that name no project use the event's project.
A call that waits for another agent tells the worker, which then starts other events. The context
travels in a context variable, and in environment variables to the commands of `listen --exec`.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from contextvars import ContextVar
from typing import NamedTuple, Protocol

from restante_agent.errors import AskFailed

EVENT_ID_VARIABLE = "RESTANTE_EVENT_ID"
PROJECT_VARIABLE = "RESTANTE_PROJECT"
WAIT_SOCKET_VARIABLE = "RESTANTE_WAIT_SOCKET"


class HandledEvent(Protocol):
    """The fields of an event that the context needs."""

    @property
    def event_id(self) -> str: ...
    @property
    def project(self) -> str: ...


class HandlerContext(NamedTuple):
    """The running handler.

    Attributes:
        causation_id: The default `causation_id` of new events, or None.
        waiting: Returns a context manager for a block in which the handler waits for an agent.
        project: The event's project, or None outside a handler.
        agent_id: The agent that handles the event. If it is None, any agent counts as that one.
        delivery: The handler's `Delivery`, if it runs in this process.

    """

    causation_id: str | None
    waiting: Callable[[], AbstractContextManager[object]] = nullcontext
    project: str | None = None
    agent_id: str | None = None
    delivery: object = None


current_handler: ContextVar[HandlerContext | None] = ContextVar("restante_handler", default=None)
running_handlers: set[object] = set()
"""The deliveries whose handlers run in this process, for a thread that lacks `current_handler`."""


def get_handler_context() -> HandlerContext:
    """Return the context of the running handler, or of the `listen` that started this process."""
    if context := current_handler.get():
        return context
    event_id = os.environ.get(EVENT_ID_VARIABLE) or None
    project = os.environ.get(PROJECT_VARIABLE) if event_id else None
    return HandlerContext(event_id, _tell_listener, project or None)


@contextmanager
def caused_by(event_id: HandledEvent | str | None) -> Iterator[None]:
    """Set the default `causation_id` of the events, posts and assignments that the block creates.

    Given the event instead of its ID, memory calls and turns also default to the event's project.
    `Agent`, `AsyncAgent` and `Receiver` do this for their handlers. Use it if you claim
    events yourself, or pass None in a handler to start a new chain of events.

    >>> with caused_by(event):
    ...     client.publish(reply)
    """
    context = get_handler_context()
    if isinstance(event_id, str | None):
        context = context._replace(causation_id=event_id)
    else:
        context = context._replace(causation_id=event_id.event_id, project=event_id.project)
    with use_context(context):
        yield


@contextmanager
def use_context(context: HandlerContext) -> Iterator[None]:
    """Make `context` the running handler's context during the block."""
    token = current_handler.set(context)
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
