"""Test malformed HTTP, chunked bodies and shutdown against a real server."""

from __future__ import annotations

import http.client
import json
import os
import signal
import socket
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import pytest

from tests.support.factories import enroll_tenant
from tests.support.http_client import bearer
from tests.support.serving import LiveServer, Serve
from tests.support.waiting import wait_until
from tests.support.workers import find_client_ports
from tests.support.world import Caller

pytestmark = pytest.mark.slow


def claim_raw(server: LiveServer, agent: Caller, body: Any, **headers: str) -> tuple[int, Any]:
    """Return the status and JSON of a claim. An iterator body is sent in chunks."""
    connection = http.client.HTTPConnection("127.0.0.1", server.port, timeout=60)
    fields = {**bearer(agent.token), "Content-Type": "application/json", **headers}
    connection.request("POST", agent.address("A/inbox/claim"), body, fields)
    response = connection.getresponse()
    return response.status, json.loads(response.read())


@pytest.fixture
def server(serve: Serve, migrated_on: Callable[[str], str]) -> LiveServer:
    return serve(migrated_on("sqlite"))


UNREADABLE = [
    (b"GET /api/v1/me\r\n\r\n", 400, "bad-request"),
    (b"GET /api/v1/me HTTP/1.1\r\n\r\n", 400, "bad-request"),
    (b"GET /api/v1/me HTTP/1.1\r\nHost: x\r\nAuthorization secret: x\r\n\r\n", 400, "bad-request"),
    (b"GET /" + b"a" * 9_000 + b" HTTP/1.1\r\nHost: x\r\n\r\n", 414, "uri-too-long"),
    (
        b"GET / HTTP/1.1\r\nHost: x\r\n" + b"X-A: 1\r\n" * 200 + b"\r\n",
        431,
        "header-fields-too-large",
    ),
    (
        b"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: zip\r\n\r\n",
        501,
        "transfer-coding-unknown",
    ),
]


def test_malformed_http_returns_a_problem_response(server: LiveServer) -> None:
    for sent, status, slug in UNREADABLE:
        with socket.create_connection(("127.0.0.1", server.port), timeout=30) as wire:
            wire.sendall(sent)
            response = http.client.HTTPResponse(wire)
            response.begin()
            reported = json.loads(response.read())
            assert (response.status, response.headers.get_content_type()) == (
                status,
                "application/problem+json",
            )
            assert (reported["type"], reported["status"]) == (f"/problems/{slug}", status)
            assert reported["request_id"] == response.headers["X-Request-Id"]
            assert reported["instance"].startswith("urn:uuid:")
            assert "secret" not in json.dumps(reported)
            with suppress(ConnectionResetError):  # where some of it was not read
                assert wire.recv(1) == b""  # it has hung up


def test_chunked_bodies_size_limit_and_long_poll_at_sigterm(server: LiveServer) -> None:
    alice = enroll_tenant(server.database, "main").agent("agent:main:claim")
    agent = Caller(server.client, alice.public_id, alice.client_secret).signed_in()
    status, response = claim_raw(server, agent, iter([b'{"lim', b'it":1}']))
    assert (status, response["events"]) == (200, [])

    wrong = claim_raw(server, agent, b"ZZ\r\n{}\r\n", **{"Transfer-Encoding": "chunked"})
    assert (wrong[0], wrong[1]["type"]) == (400, "/problems/malformed-json")

    megabyte = b" " * (1024 * 1024)
    status, response = claim_raw(server, agent, iter([megabyte] * 9))
    assert (status, response["type"]) == (413, "/problems/payload-too-large")
    status, response = claim_raw(server, agent, b"", **{"Content-Length": str(9 * 1024 * 1024)})
    assert (status, response["type"]) == (413, "/problems/payload-too-large")

    with ThreadPoolExecutor(1) as pool:
        held = pool.submit(claim_raw, server, agent, b'{"wait_seconds":30}')
        wait_until(lambda: has_connection(server), "the call is held")
        os.kill(server.process.pid, signal.SIGTERM)
        status, response = held.result(timeout=30)
    assert (status, response["events"]) == (200, [])


def has_connection(server: LiveServer) -> bool:
    """Return whether the worker has accepted a connection."""
    (worker,) = server.worker_pids()
    return bool(find_client_ports(server, worker))
