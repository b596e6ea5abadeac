"""The Unix socket through which a command of `listen --exec` says that it waits for an agent.

A process connects, sends its event's ID and a newline, and stays connected while it waits. The
kernel closes the connection if the process dies, so a wait cannot outlast it. If the loop limit
stops its question, the process sends the reason before it disconnects.
"""

from __future__ import annotations

import logging
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Thread

from restante_agent.handler_context import HandlerContext, get_handler_context
from restante_agent.worker.settle import MAX_REASON_LENGTH

log = logging.getLogger("restante_agent")

MAX_LINE_BYTES = 100


@dataclass(slots=True)
class WatchedCommand:
    """A running command. `loop_reason` is set if the loop limit has stopped one of its questions."""

    context: HandlerContext
    loop_reason: str | None = None


class WaitSocket:
    """Passes the waits of child processes on to the worker. `path` is None unless it listens."""

    def __init__(self) -> None:
        self.path: str | None = None
        self._handlers: dict[str, WatchedCommand] = {}  # by event ID

    @contextmanager
    def listening(self) -> Iterator[None]:
        """Accept connections during the block, in a folder that only this user can open."""
        with ExitStack() as stack:
            try:
                folder = stack.enter_context(TemporaryDirectory(prefix="restante-"))
                server = stack.enter_context(socket.socket(socket.AF_UNIX))
                server.bind(path := str(Path(folder, "wait")))
                server.listen()
            except OSError as error:
                log.warning(
                    "Cannot create a socket in the temporary folder (%s), so a command that waits"
                    " in `ask` counts towards --concurrency. Set TMPDIR to a short, writable path.",
                    error,
                )
            else:
                self.path = path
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
                Thread(target=self._follow, args=(server.accept()[0],), daemon=True).start()

    def _follow(self, connection: socket.socket) -> None:
        with suppress(OSError), connection, connection.makefile("rb") as stream:
            event_id = stream.readline(MAX_LINE_BYTES).decode(errors="replace").strip()
            if command := self._handlers.get(event_id):
                with command.context.waiting():
                    if reason := stream.read(MAX_REASON_LENGTH):
                        command.loop_reason = reason.decode(errors="ignore")
