"""Client processes, and the parsing that scenarios base their timings on."""

from __future__ import annotations

import os
import socket
from collections.abc import Iterator

import pytest

from bench.harness.load import run_in_process
from bench.scenarios.herd import Attempt

Sockets = tuple[socket.socket, socket.socket]


def test_run_in_process_returns_the_result_of_another_process() -> None:
    assert run_in_process(os.getppid) == os.getpid()


def test_run_in_process_raises_the_error_of_the_function() -> None:
    with pytest.raises(RuntimeError, match="invalid literal"):
        run_in_process(lambda: int("not a number"))


@pytest.fixture
def sockets() -> Iterator[Sockets]:
    client, server = socket.socketpair()
    with client, server:
        yield client, server


@pytest.mark.parametrize(
    ("response", "status"),
    [
        (b"HTTP/1.1 200 OK\r\n\r\n", None),
        (b"HTTP/1.1 200 OK\r\n\r\nevent: ready\n", "200"),
        (b"HTTP/1.1 503 Service Unavailable\r\nRetry-After: 1\r\n\r\n", "503"),
        (b"HTTP/1.1 503 Ser", None),
    ],
)
def test_stream_status_is_known_only_once_ready_or_rejected(
    sockets: Sockets, response: bytes, status: str | None
) -> None:
    client, server = sockets
    server.sendall(response)
    assert Attempt(client).read_status() == status


@pytest.mark.parametrize(
    ("response", "status"), [(b"", "none"), (b"HTTP/1.1 200 OK\r\n\r\n", "broken")]
)
def test_stream_closed_before_ready_is_not_a_success(
    sockets: Sockets, response: bytes, status: str
) -> None:
    client, server = sockets
    server.sendall(response)
    server.shutdown(socket.SHUT_WR)
    attempt = Attempt(client)
    assert (attempt.read_status() or attempt.read_status()) == status
