"""An idle connection may wait long for its next request, but a request's headers must not."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path
from select import select
from socket import create_connection, socket

import gevent
import pytest
from gevent.socket import socketpair

from restante_server.serving.application import KEEPALIVE_SECONDS
from restante_server.serving.connections import (
    HEAD_TIMEOUT_SECONDS,
    ClientConnection,
    OpenConnections,
)
from tests.support.clock import FakeClock
from tests.support.serving import LiveServer
from tests.support.waiting import wait_until

PROXY_IDLE_SECONDS = {"nginx": 60, "AWS": 60, "Traefik": 90, "Caddy": 120, "Google Cloud": 600}
PARTIAL_HEAD = b"GET /health/live HTTP/1.1\r\nX-Slow: "

Ends = tuple[ClientConnection, socket]


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> FakeClock:
    fake = FakeClock(0)
    monkeypatch.setattr("restante_server.serving.connections.time", fake)
    return fake


@pytest.fixture
def ends(clock: FakeClock) -> Iterator[Ends]:
    """Yield the server's end and the client's end of a new connection."""
    accepted, client = socketpair()
    with accepted, client:
        yield OpenConnections(lambda: 100, 2**20, lambda: None).add(accepted), client


def receive_later(ends: Ends, data: bytes) -> bytes:
    """Return what the server reads if the client sends only after the server has begun to wait."""
    connection, client = ends
    gevent.spawn_later(0.01, client.sendall, data)
    return connection.recv(100)


def test_server_keeps_an_idle_connection_longer_than_proxies_do() -> None:
    assert max(PROXY_IDLE_SECONDS.values()) < KEEPALIVE_SECONDS


def test_new_connection_must_send_its_headers_in_time(ends: Ends, clock: FakeClock) -> None:
    connection, _ = ends
    clock.now += HEAD_TIMEOUT_SECONDS
    assert connection.recv(100) == b""


def test_time_for_later_headers_starts_with_their_first_byte(ends: Ends, clock: FakeClock) -> None:
    connection, _ = ends
    connection.start_request()
    connection.end_request()
    clock.now += KEEPALIVE_SECONDS - 1
    for byte in (b"G", b"E"):
        assert receive_later(ends, byte) == byte
        clock.now += HEAD_TIMEOUT_SECONDS / 2
    assert connection.recv(100) == b""


def test_headers_that_have_arrived_are_read_by_a_late_server(ends: Ends, clock: FakeClock) -> None:
    connection, client = ends
    client.sendall(PARTIAL_HEAD)
    clock.now += 2 * HEAD_TIMEOUT_SECONDS
    assert connection.recv(100) == PARTIAL_HEAD


def test_time_for_headers_does_not_limit_the_body(ends: Ends, clock: FakeClock) -> None:
    connection, _ = ends
    connection.start_request()
    clock.now += 2 * HEAD_TIMEOUT_SECONDS
    assert receive_later(ends, b"{}") == b"{}"


def fetch_status(connection: HTTPConnection) -> int:
    connection.request("GET", "/health/live")
    with connection.getresponse() as response:
        response.read()
        return response.status


def is_closed(client: socket, *, trickle: bytes) -> bool:
    """Send more of a header, and return whether the server has closed the connection."""
    try:
        client.sendall(trickle)
        return bool(select([client], [], [], 0)[0]) and client.recv(1) == b""
    except ConnectionError:
        return True


@pytest.mark.long_simulation(reason="waits for the server's real timeout")
def test_idle_connection_outlasts_slow_clients(tmp_path: Path) -> None:
    with LiveServer.in_folder(tmp_path) as served, ExitStack() as stack:
        address = "127.0.0.1", served.port
        idle, reused = (stack.enter_context(closing(HTTPConnection(*address))) for _ in range(2))
        assert (fetch_status(idle), fetch_status(reused)) == (200, 200)
        silent, stalled = (stack.enter_context(create_connection(address)) for _ in range(2))
        for client in (stalled, reused.sock):
            client.sendall(PARTIAL_HEAD)
        slow = {silent: b"", stalled: b"", reused.sock: b"x"}
        wait_until(
            lambda: all(is_closed(client, trickle=slow[client]) for client in reversed(slow)),
            "the server to close the slow clients' connections",
            timeout_seconds=KEEPALIVE_SECONDS / 4 + HEAD_TIMEOUT_SECONDS,
        )
        assert fetch_status(idle) == 200
