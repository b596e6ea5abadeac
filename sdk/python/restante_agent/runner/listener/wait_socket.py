"""The loopback socket through which a command of `listen --exec` says that it waits for an agent.

A process connects, sends one line with the socket's secret and its event's ID, and stays connected
while it waits. The kernel closes the connection if the process dies, so a wait cannot outlast it. If
the loop limit stops its question, the process sends the reason before it disconnects.
"""

from __future__ import annotations

import secrets
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from threading import Thread

from restante_agent._internal.handler_context import HandlerContext, get_handler_context
from restante_agent._internal.logs import log
from restante_agent.job.outcomes import MAX_REASON_LENGTH

MAX_LINE_BYTES = 100
GREETING_SECONDS = 5.0


@dataclass(slots=True)
class WatchedCommand:
    """A running command. `loop_reason` is set if the loop limit has stopped one of its questions."""

    context: HandlerContext
    loop_reason: str | None = None
    waits: set[socket.socket] = field(default_factory=set)


class WaitSocket:
    """Passes the waits of child processes on to the worker.

    `address` is ``PORT:SECRET`` while it listens. The secret keeps out the machine's other users.
    """

    def __init__(self) -> None:
        self.address: str | None = None
        self._secret = secrets.token_hex(16)
        self._handlers: dict[str, WatchedCommand] = {}  # by event ID

    @contextmanager
    def listening(self) -> Iterator[None]:
        """Accept connections during the block."""
        with ExitStack() as stack:
            try:
                server = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
            except OSError as error:
                log.warning(
                    "Cannot listen on 127.0.0.1 (%s), so a command that waits in `ask` counts"
                    " towards --concurrency. Allow this process to use the loopback interface.",
                    error,
                )
            else:
                self.address = f"{server.getsockname()[1]}:{self._secret}"
                Thread(target=self._accept, args=(server,), daemon=True).start()
            yield

    @contextmanager
    def watching(self, event_id: str) -> Iterator[WatchedCommand]:
        """Attribute the waits that name `event_id` to the calling handler, during the block."""
        command = self._handlers[event_id] = WatchedCommand(get_handler_context())
        try:
            yield command
        finally:
            if self._handlers.get(event_id) is command:  # A later attempt may have replaced it.
                del self._handlers[event_id]

    def _accept(self, server: socket.socket) -> None:
        with suppress(OSError):  # The socket was closed.
            while True:
                with suppress(ConnectionError, TimeoutError), server.accept()[0] as connection:
                    if command := self._identify(connection):
                        Thread(
                            target=_follow, args=(connection.dup(), command), daemon=True
                        ).start()

    def _identify(self, connection: socket.socket) -> WatchedCommand | None:
        connection.settimeout(GREETING_SECONDS)
        with connection.makefile("rb", buffering=0) as stream:
            secret, _, event_id = stream.readline(MAX_LINE_BYTES).strip().partition(b" ")
        connection.settimeout(None)
        if not secrets.compare_digest(secret, self._secret.encode()):
            return None
        return self._handlers.get(event_id.decode(errors="replace"))


def _follow(connection: socket.socket, command: WatchedCommand) -> None:
    command.waits.add(connection)
    with (
        suppress(OSError),
        connection,
        connection.makefile("rb") as stream,
        command.context.waiting(),
    ):
        if reason := stream.read(MAX_REASON_LENGTH):
            command.loop_reason = reason.decode(errors="ignore")
    command.waits.discard(connection)
