"""A proxy in front of the server that can go silent, or lose one request or response."""

from __future__ import annotations

import re
import socket
from contextlib import suppress
from dataclasses import dataclass
from threading import Lock, Thread
from typing import Literal

from tests.support.waiting import wait_until

Part = Literal["request", "response"]


@dataclass
class Loss:
    """The planned loss of the next request that matches `pattern`, or of its response."""

    part: Part
    pattern: str
    has_happened: bool = False

    def wait(self) -> None:
        what = f"the {self.part} of {self.pattern}"
        wait_until(lambda: self.has_happened, what, timeout_seconds=90)


class LossyNetwork:
    """Forwards HTTP/1.1 to a loopback port. After a loss, a connection hangs until it is cut.

    Attributes:
        is_silent: Whether everything is lost.
        requests: The text of each request that has arrived, whether or not it was forwarded.
    """

    def __init__(self, server_port: int) -> None:
        self.is_silent = False
        self.requests: list[str] = []
        self._server_port, self._lock = server_port, Lock()
        self._planned: list[Loss] = []
        self._muted: dict[socket.socket, Loss] = {}
        self._clients: set[socket.socket] = set()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self._listener.getsockname()[1]}"
        Thread(target=self._accept, daemon=True).start()

    def lose(self, part: Part, pattern: str) -> Loss:
        """Plan one loss. `pattern` is a regular expression for the request's head and body."""
        self._planned.append(loss := Loss(part, pattern))
        return loss

    def cut_connections(self) -> None:
        for client in list(self._clients):
            _shut_down(client)

    def come_back(self) -> None:
        """End the silence. No connection survives it."""
        self.is_silent = False
        self.cut_connections()

    def close(self) -> None:
        _shut_down(self._listener)
        self._listener.close()
        self.cut_connections()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                self._clients.add(client)
                Thread(target=self._serve, args=(client,), daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        address = ("127.0.0.1", self._server_port)
        with client, suppress(OSError), socket.create_connection(address) as server:
            responses = Thread(target=self._forward_responses, args=(server, client), daemon=True)
            responses.start()
            with suppress(OSError):
                self._forward_requests(client, server)
            _shut_down(server)
            responses.join()
        self._clients.discard(client)

    def _forward_requests(self, client: socket.socket, server: socket.socket) -> None:
        with client.makefile("rb") as stream:
            while request := stream.readline():
                while not request.endswith(b"\r\n\r\n") and (line := stream.readline()):
                    request += line
                length = re.search(rb"(?im)^content-length: (\d+)", request)
                request += stream.read(int(length[1])) if length else b""
                if self._admit(client, request.decode(errors="replace")):
                    server.sendall(request)

    def _admit(self, client: socket.socket, request: str) -> bool:
        """Return whether the request reaches the server."""
        with self._lock:
            self.requests.append(request)
            if self.is_silent:
                return False
            for loss in self._planned:
                if re.search(loss.pattern, request, re.DOTALL):
                    self._planned.remove(loss)
                    self._muted[client] = loss
                    loss.has_happened = loss.part == "request"
                    return loss.part == "response"
        return True

    def _forward_responses(self, server: socket.socket, client: socket.socket) -> None:
        with suppress(OSError):
            while chunk := server.recv(65_536):
                if client in self._muted:
                    self._muted[client].has_happened = True
                elif not self.is_silent:
                    client.sendall(chunk)
        if not (self.is_silent or client in self._muted):
            _shut_down(client)


def _shut_down(connection: socket.socket) -> None:
    with suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)
