"""Open a connection to each worker of a server."""

from __future__ import annotations

import http.client
import json
import time
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import urlsplit

import psutil

from restante_server.serving.application import KEEPALIVE_SECONDS
from tests.support.serving import LiveServer

MOST_TRIES = 500


@dataclass
class Connection:
    """One connection, kept alive, and the worker that has accepted it."""

    http: http.client.HTTPConnection
    pid: int
    served: LiveServer
    used_at: float = field(default_factory=time.monotonic)

    def call(
        self, path: str, token: str, body: Any = None, *, method: str | None = None
    ) -> tuple[int, dict[str, Any]]:
        """Send a request on this connection and return the status and JSON body."""
        self.send(path, token, body, method=method)
        answer = self.http.getresponse()
        text = answer.read()
        assert self.http.sock is not None, "the server has closed the connection"
        return answer.status, json.loads(text or b"{}")

    def send(self, path: str, token: str, body: Any = None, *, method: str | None = None) -> None:
        """Send a request. Read the response later from `http`."""
        text = None if body is None else json.dumps(body).encode()
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        self.request(method or ("GET" if body is None else "POST"), path, text, headers)

    def request(
        self, method: str, path: str, body: bytes | str | None, headers: dict[str, str]
    ) -> None:
        """Send any request. A slow test may have left the connection idle until it must be replaced."""
        if time.monotonic() - self.used_at > KEEPALIVE_SECONDS - 5:
            self.http.close()
            (replacement,) = _connect_to(self.served, {self.pid})
            self.http = replacement.http
        self.used_at = time.monotonic()
        self.http.request(method, path, body, headers)


def connect_to_each(served: LiveServer) -> list[Connection]:
    """A connection to each worker of the server, in the order of their pids."""
    workers = set(served.worker_pids())
    assert len(workers) == served.workers
    return _connect_to(served, workers)


def _connect_to(served: LiveServer, wanted: set[int]) -> list[Connection]:
    found: dict[int, Connection] = {}
    others, workers = [], served.worker_pids()
    for _ in range(MOST_TRIES):
        if found.keys() == wanted:
            break
        one = _connect(served, workers)
        if one.pid in wanted - found.keys():
            found[one.pid] = one
        else:
            others.append(one)  # A busy worker leaves the next connection to another.
    for one in others:
        one.http.close()
    assert found.keys() == wanted, "one worker took every connection"
    return [found[pid] for pid in sorted(found)]


def _connect(served: LiveServer, workers: Iterable[int]) -> Connection:
    connection = http.client.HTTPConnection(urlsplit(served.url).netloc, timeout=60)
    connection.request("GET", "/health/live")
    connection.getresponse().read()  # accepted, and by whom is known now
    port = connection.sock.getsockname()[1]
    (pid,) = [pid for pid in workers if port in find_client_ports(served, pid)]
    return Connection(connection, pid, served)


def find_client_ports(served: LiveServer, pid: int) -> set[int]:
    """Return the clients' ports of the open connections that a worker has accepted."""
    return {
        one.raddr.port
        for one in psutil.Process(pid).net_connections("tcp4")
        if one.status == psutil.CONN_ESTABLISHED and one.laddr.port == served.port
    }
