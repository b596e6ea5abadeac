"""Test malformed HTTP, chunked bodies and shutdown against a real server."""

from __future__ import annotations

import http.client
import json
import os
import signal
import socket
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from tests.support.databases.per_worker import create_empty
from tests.support.serving import LiveServer, RestanteCommand, Serve
from tests.support.waiting import wait_until
from tests.support.workers import find_client_ports

pytestmark = pytest.mark.slow


class Client:
    """Calls a served agent's API."""

    def __init__(self, url: str, agent: dict[str, Any]) -> None:
        self.netloc = urlsplit(url).netloc
        self.agent_id = agent["agent_id"]
        self.token = ""
        form = "grant_type=client_credentials"
        basic = http.client.HTTPConnection(self.netloc, timeout=30)
        secret = b64encode(f"{agent['client_id']}:{agent['client_secret']}".encode()).decode()
        basic.request(
            "POST",
            "/oauth/token",
            form,
            {
                "Authorization": f"Basic {secret}",
                "Content-Type": "application/x-www-form-urlencoded",
            },
        )
        self.token = json.loads(basic.getresponse().read())["access_token"]

    def post(self, path: str, body: Any, **headers: str) -> tuple[int, dict[str, Any]]:
        """Return the status and JSON body. An iterator body is sent in chunks."""
        connection = http.client.HTTPConnection(self.netloc, timeout=60)
        fields = {
            "Authorization": f"Bearer {self.token}",
            "Content-Type": "application/json",
            **headers,
        }
        connection.request("POST", f"/api/v1/agents/{self.agent_id}{path}", body, fields)
        answer = connection.getresponse()
        return answer.status, json.loads(answer.read())


@pytest.fixture
def served(serve: Serve, worker_folder: Path, worker_name: str) -> tuple[LiveServer, Client]:
    url = create_empty("sqlite", f"http_{worker_name}", worker_folder)
    command = RestanteCommand(url)
    command.upgrade()
    tenant = command.create_tenant("acme")
    command.create_project(tenant, "main")
    agent = command.create_agent(tenant, "alice", grants=("agent:main:read", "agent:main:claim"))
    one = serve(url)
    return one, Client(one.url, agent)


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


def test_malformed_http_returns_a_problem_response(served: tuple[LiveServer, Client]) -> None:
    for sent, status, slug in UNREADABLE:
        with socket.create_connection(("127.0.0.1", served[0].port), timeout=30) as wire:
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


def test_chunked_bodies_size_limit_and_long_poll_at_sigterm(
    served: tuple[LiveServer, Client],
) -> None:
    server, client = served
    status, response = client.post("/inbox/claim", iter([b'{"lim', b'it":1}']))
    assert (status, response["events"]) == (200, [])

    wrong = client.post("/inbox/claim", b"ZZ\r\n{}\r\n", **{"Transfer-Encoding": "chunked"})
    assert (wrong[0], wrong[1]["type"]) == (400, "/problems/malformed-json")

    megabyte = b" " * (1024 * 1024)
    status, response = client.post("/inbox/claim", iter([megabyte] * 9))
    assert (status, response["type"]) == (413, "/problems/payload-too-large")
    status, response = client.post("/inbox/claim", b"", **{"Content-Length": str(9 * 1024 * 1024)})
    assert (status, response["type"]) == (413, "/problems/payload-too-large")

    with ThreadPoolExecutor(1) as pool:
        held = pool.submit(client.post, "/inbox/claim", b'{"wait_seconds":30}')
        wait_until(lambda: is_listening(server), "the call is held")
        os.kill(server.process.pid, signal.SIGTERM)
        status, response = held.result(timeout=30)
    assert (status, response["events"]) == (200, [])


def is_listening(server: LiveServer) -> bool:
    """Return whether the worker has accepted a connection."""
    (worker,) = server.worker_pids()
    return bool(find_client_ports(server, worker))
