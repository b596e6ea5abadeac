"""Test the console on the production server, with requests the test client cannot send."""

from __future__ import annotations

import contextlib
import http.client
import re
import socket
from collections.abc import Callable
from urllib.parse import urlencode, urlsplit

import pytest

from tests.support.cookies import get_cookie_name
from tests.support.factories import enroll_tenant
from tests.support.serving import LiveServer, Serve

pytestmark = pytest.mark.slow


@pytest.fixture
def served(serve: Serve, migrated_on: Callable[[str], str]) -> LiveServer:
    # Simulate a production misconfiguration.
    return serve(migrated_on("sqlite"), settings={"FLASK_DEBUG": "1"})


CLOSED = 0
"""The status used when the server closes the connection without responding."""


def send_raw(served: LiveServer, request: bytes) -> tuple[int, bytes]:
    """Send raw bytes and return the status and the whole response."""
    parts = urlsplit(served.url)
    with socket.create_connection((str(parts.hostname), parts.port or 0), timeout=30) as wire:
        response = b""
        with contextlib.suppress(ConnectionError):
            wire.sendall(request)
            while part := wire.recv(65536):
                response += part
    return int(response.split(b" ", 2)[1]) if response else CLOSED, response


def send_request(
    served: LiveServer, method: str, path: str, body: str | None = None, cookie: str = ""
) -> tuple[http.client.HTTPResponse, str]:
    connection = http.client.HTTPConnection(urlsplit(served.url).netloc, timeout=30)
    headers = {"Cookie": cookie, "Accept": "text/html"}
    if body is not None:
        headers["Content-Type"] = "application/x-www-form-urlencoded"
    connection.request(method, path, body, headers)
    response = connection.getresponse()
    return response, response.read().decode()


def test_sign_in_and_device_page_work_on_a_real_server(served: LiveServer) -> None:
    command = served.command
    agent = enroll_tenant(served.database, "main", name="acme").agent(
        "agent:main:read", name="dock"
    )
    link = command.json(
        "member",
        "invite",
        "--tenant",
        "acme",
        "--email",
        "o@example.com",
        "--role",
        "tenant_admin",
    )["url"]
    started, _ = send_request(
        served, "POST", "/oauth/device_authorization", urlencode({"client_id": agent.public_id})
    )
    assert started.status == 200
    path = urlsplit(link).path
    _, page = send_request(served, "GET", "/device")
    first, page = send_request(served, "GET", path)
    visitor = str(first.getheader("Set-Cookie")).partition(";")[0]

    def token(text: str) -> str:
        found = re.search(r'name="csrf" value="([0-9a-f]+)"', text)
        assert found
        return found[1]

    begun, _ = send_request(served, "POST", path, urlencode({"csrf": token(page)}), visitor)
    assert (begun.status, begun.getheader("Location")) == (303, "/overview")
    session = next(
        header.partition(";")[0]
        for header in begun.headers.get_all("Set-Cookie", [])
        if header.startswith(f"{get_cookie_name(served.url)}=")
    )
    device, _ = send_request(served, "GET", "/device", cookie=session)
    assert device.status == 200
    assert "gunicorn/" not in str(device.getheader("Server"))
    assert device.getheader("Cache-Control") == "no-store"
    status, response = send_raw(
        served,
        f"GET //device HTTP/1.1\r\nHost: {urlsplit(served.url).netloc}\r\nCookie: {session}\r\n"
        "Connection: close\r\n\r\n".encode(),
    )
    assert (status, b"Page not found" in response) == (404, True)


BROKEN = [
    (b"GET /device HTTP/1.1", b"X-Large: " + b"a" * 100_000 + b"\r\n", {400, 431, CLOSED}),
    (b"GET /" + b"a" * 100_000 + b" HTTP/1.1", b"", {400, 414, CLOSED}),
    (b"GET /device\x00 HTTP/1.1", b"", {400, 404}),
    (b"GET /%zz%00 HTTP/1.1", b"", {400, 404}),
    (b"GET /t/acme/../device HTTP/1.1", b"", {404}),
    (b"GET /static/../app.py HTTP/1.1", b"", {404}),
    (b"GET /static/%2e%2e/app.py HTTP/1.1", b"", {404}),
    (b"POST /sign-out HTTP/1.1", b"Content-Length: 1000000000\r\n", {403, 413}),
    (b"POST /sign-out HTTP/1.1", b"Content-Length: 1\r\nContent-Length: 2\r\n", {400}),
    (b"FOO /device HTTP/1.1", b"", {400, 405, 501}),
    (b"GET /?__debugger__=yes&cmd=resource&f=style.css HTTP/1.1", b"", {200}),
]


def test_malformed_or_misdirected_requests_are_refused(served: LiveServer) -> None:
    host = urlsplit(served.url).netloc.encode()
    for line, more, expected in BROKEN:
        parts = [line, b"Host: " + host, b"Connection: close", more + b"\r\n"]
        status, response = send_raw(served, b"\r\n".join(parts))
        assert status in expected, line[:60]
        for inside in (b"Traceback", b"site-packages", b"debugger"):
            assert inside not in response, line[:60]
    status, response = send_raw(
        served, b"GET /device HTTP/1.1\r\nHost: evil.example\r\nConnection: close\r\n\r\n"
    )
    assert (status, b"evil.example" in response) == (421, False)


PROXY_HEADERS = [
    "SCRIPT_NAME: /sign-in",
    "Script-Name: /sign-in",
    "SCRIPT_NAME: /elsewhere",
    "PATH_INFO: /metrics",
    "X-Forwarded-Prefix: //evil.example",
    "X-Forwarded-Host: evil.example",
    "X-Forwarded-Proto: https\r\nX-Forwarded-Ssl: off",
    "Forwarded: for=127.0.0.1;host=evil.example;proto=https",
]


def test_proxy_headers_do_not_change_the_response(served: LiveServer) -> None:
    """The request comes from loopback, like one forwarded by a local proxy."""
    host = urlsplit(served.url).netloc

    def answer_to(more: str) -> tuple[int, bytes]:
        head = f"GET /sign-in/metrics HTTP/1.1\r\nHost: {host}\r\n{more}Connection: close\r\n\r\n"
        status, response = send_raw(served, head.encode())
        body = response.partition(b"\r\n\r\n")[2]
        return status, re.sub(rb"[0-9a-f]{32}", b"", body)

    plain = answer_to("")
    for field in PROXY_HEADERS:
        assert answer_to(f"{field}\r\n") == plain, field
