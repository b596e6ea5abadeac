"""Open a connection to each worker of a server."""

from __future__ import annotations

import http.client
import json
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

import psutil

from tests.support.serving import LiveServer

MOST_TRIES = 500


@dataclass
class Connection:
    """One connection, kept alive, and the worker that has accepted it."""

    http: http.client.HTTPConnection
    pid: int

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
        self.http.request(method or ("GET" if body is None else "POST"), path, text, headers)


def connect_to_each(served: LiveServer) -> list[Connection]:
    """A connection to each worker of the server, in the order of their pids."""
    workers = set(served.worker_pids())
    assert len(workers) == served.workers
    found: dict[int, Connection] = {}
    others = []
    for _ in range(MOST_TRIES):
        if found.keys() == workers:
            break
        one = _connect(served, workers)
        if one.pid not in found:
            found[one.pid] = one
        else:
            others.append(one)  # A busy worker leaves the next connection to another.
    for one in others:
        one.http.close()
    assert found.keys() == workers, "one worker took every connection"
    return [found[pid] for pid in sorted(found)]


def _connect(served: LiveServer, workers: Iterable[int]) -> Connection:
    connection = http.client.HTTPConnection(urlsplit(served.url).netloc, timeout=60)
    connection.request("GET", "/health/live")
    connection.getresponse().read()  # accepted, and by whom is known now
    port = connection.sock.getsockname()[1]
    (pid,) = [pid for pid in workers if port in find_client_ports(served, pid)]
    return Connection(connection, pid)


def find_client_ports(served: LiveServer, pid: int) -> set[int]:
    """Return the clients' ports of the open connections that a worker has accepted."""
    return {
        one.raddr.port
        for one in psutil.Process(pid).net_connections("tcp4")
        if one.status == psutil.CONN_ESTABLISHED and one.laddr.port == served.port
    }
