"""Servers that fail in various ways, and the credentials that the SDKs use with them."""

from __future__ import annotations

import json
import secrets
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from tests.support.ports import free_port

MARKER = secrets.token_hex(12)
"""A part of every credential. It is random, because error reports also quote source code."""
AGENT_ID = "agt_01J00000000000000000000000"
TOKENS = {
    "access_token": f"access-{MARKER}",
    "refresh_token": f"refresh-{MARKER}",
    "signing_key": f"signing-{MARKER}",
    "signing_key_id": "key_1",
    "token_type": "Bearer",
}


def _build_response(status: int, body: object, *headers: str) -> str:
    text = body if isinstance(body, str) else json.dumps(body)
    lines = [f"HTTP/1.1 {status} Status", "Content-Type: application/json", "Connection: close"]
    return "\r\n".join([*lines, *headers, "", text])


_GRANTED = _build_response(200, TOKENS)
_SILENCE = ""
FAILURES: dict[str, tuple[str, str] | None] = {
    "closed port": None,
    "refused token request": (_build_response(401, {"error": "invalid_client"}), _SILENCE),
    "token request times out": (_SILENCE, _SILENCE),
    "truncated token response": (_GRANTED[:-1], _SILENCE),
    "token of another type": (_build_response(200, TOKENS | {"token_type": "mac"}), _SILENCE),
    "token with a line break": (
        _build_response(200, TOKENS | {"access_token": f"{MARKER}\nx"}),
        _SILENCE,
    ),
    "token response is not chunked": (
        _build_response(200, f"{json.dumps(TOKENS)}\r\n", "Transfer-Encoding: chunked"),
        _SILENCE,
    ),
    "refused request": (_GRANTED, _build_response(422, {"type": "/problems/recipient-refused"})),
    "rejected token": (_GRANTED, _build_response(401, {"type": "/problems/unauthenticated"})),
    "request times out": (_GRANTED, _SILENCE),
    "truncated response": (_GRANTED, _build_response(200, '{"events": "callback_id"')),
    "response is not gzip": (_GRANTED, _build_response(200, "{}", "Content-Encoding: gzip")),
}
"""The response to a token request and to any other request, for each failure."""


class _BrokenServer(ThreadingHTTPServer):
    def __init__(self, responses: tuple[str, str]) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.responses = responses


class _Handler(BaseHTTPRequestHandler):
    server: _BrokenServer

    def respond(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"] or 0))
        if response := self.choose_response():
            self.wfile.write(response.encode())
        else:
            self.rfile.read()  # Wait until the client gives up.

    do_GET = do_POST = do_CONNECT = respond  # noqa: N815 - The base class defines the names.

    def choose_response(self) -> str:
        url, (token_response, other_response) = self.server.url, self.server.responses
        if self.path.startswith("/.well-known/"):
            endpoints = {
                "token_endpoint": f"{url}/oauth/token",
                "device_authorization_endpoint": f"{url}/device",
            }
            return _build_response(200, {"issuer": url, **endpoints})
        if self.path == "/device":
            codes = {"device_code": f"device-{MARKER}", "user_code": "BCDFG-HJKLM"}
            return _build_response(200, {**codes, "verification_uri": url, "expires_in": 1})
        return token_response if self.path == "/oauth/token" else other_response

    def log_message(self, *_: Any) -> None:
        """Keep the requests out of the test's output."""


@contextmanager
def run_broken_server(failure: str) -> Iterator[str]:
    """Run a server with one of the `FAILURES`, and yield its URL. It also fails as a proxy."""
    if (responses := FAILURES[failure]) is None:
        yield f"http://127.0.0.1:{free_port()}"
        return
    with _BrokenServer(responses) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server.url
        finally:
            server.shutdown()
