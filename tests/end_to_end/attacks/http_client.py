"""A low-level HTTP client that can repeat headers and choose its source address."""

from __future__ import annotations

import http.client
import itertools
import json
import os
import socket
from base64 import b64encode
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlencode

from flask import Flask
from werkzeug.datastructures import Headers

FORM = "application/x-www-form-urlencoded"
BUSY_TIMES = 20
"""A 503 comes after a second of waiting and has changed nothing."""
Fields = Mapping[str, str] | Sequence[tuple[str, str]]
_addresses = itertools.count(1)


def new_address() -> str:
    """Return a loopback address that no rate limit has seen yet."""
    number = next(_addresses) + (os.getpid() % 200) * 256
    return f"127.{1 + number // 65536}.{number // 256 % 256}.{number % 256}"


def basic(client_id: str, secret: str) -> dict[str, str]:
    return {"Authorization": "Basic " + b64encode(f"{client_id}:{secret}".encode()).decode()}


def bearer(token: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {token}"}


@dataclass(frozen=True)
class Response:
    status: int
    headers: Headers
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)

    @property
    def problem(self) -> str:
        """The status and problem type, such as `401 signature-invalid`."""
        assert self.headers["Content-Type"] == "application/problem+json", self.body
        return f"{self.status} {self.json['type'].rpartition('/')[2]}"

    def without(self, *texts: str) -> tuple[int, str]:
        """Return the status and body without the given texts and per-request fields."""
        comparable = {k: v for k, v in self.json.items() if k not in ("request_id", "instance")}
        written = json.dumps(comparable)
        for text in texts:
            written = written.replace(text, "")
        return self.status, written

    @property
    def error(self) -> str:
        """The status and OAuth error code, such as `400 invalid_grant`."""
        assert self.headers["Content-Type"].startswith("application/json"), self.body
        assert "no-store" in self.headers["Cache-Control"]
        return f"{self.status} {self.json['error']}"

    @property
    def is_invalid_token(self) -> bool:
        """Whether this is the standard response to a bad token (RFC 6750, section 3)."""
        return self.status == 401 and (
            self.problem == "401 unauthenticated"
            and self.headers["WWW-Authenticate"] == 'Bearer realm="restante", error="invalid_token"'
            and self.json["detail"]
            == "The access token is missing, invalid or expired. Get a new one from /oauth/token."
        )


@dataclass(frozen=True)
class HttpClient:
    """An HTTP client with a fixed source address. With `app`, it sends requests in process."""

    host: str
    port: int
    address: str = "127.0.0.1"
    app: Flask | None = None

    def send(
        self, method: str, target: str, fields: Fields = (), body: bytes | None = None
    ) -> Response:
        """Send a request, retry while the server is busy, and fail on a 5xx response."""
        for _ in range(BUSY_TIMES):
            response = self._send(method, target, fields, body)
            if response.status != 503 or "Retry-After" not in response.headers:
                break
        assert response.status < 500, (response.status, response.body)
        assert b"Traceback" not in response.body
        return response

    def _send(self, method: str, target: str, fields: Fields, body: bytes | None) -> Response:
        pairs = list(fields.items() if isinstance(fields, Mapping) else fields)
        if self.app is not None:
            response = self.app.test_client(use_cookies=False).open(
                target,
                base_url=f"http://{self.host}:{self.port}",
                method=method,
                headers=pairs,
                data=body,
                environ_base={"REMOTE_ADDR": self.address},
                buffered=True,
            )
            return Response(response.status_code, response.headers, response.data)
        connection = self._connection()
        try:
            connection.putrequest(method, target, skip_accept_encoding=True)
            for name, value in pairs:
                connection.putheader(name, value.encode("latin-1"))
            if body is not None or method in ("POST", "PUT", "PATCH"):
                connection.putheader("Content-Length", str(len(body or b"")))
            connection.endheaders(body or None)
            got = connection.getresponse()
            return Response(got.status, Headers(got.getheaders()), got.read())
        finally:
            connection.close()

    def form(self, target: str, fields: Fields = (), **form: str) -> Response:
        """POST a form."""
        pairs = fields.items() if isinstance(fields, Mapping) else fields
        body = urlencode(form).encode()
        return self.send("POST", target, [*pairs, ("Content-Type", FORM)], body)

    def raw(self, text: bytes) -> tuple[int, bytes]:
        """Send raw bytes and return the status and response. Status 0 means a disconnect."""
        assert self.app is None, "Raw bytes need the fixture `real_server`."
        got = b""
        with socket.create_connection(
            (self.host, self.port), timeout=30, source_address=(self.address, 0)
        ) as connection:
            try:
                connection.sendall(text)
                while chunk := connection.recv(65_536):
                    got += chunk
            except ConnectionError:
                pass
        status = int(got.split(b" ", 2)[1]) if got else 0
        assert status < 500, got
        return status, got

    def _connection(self) -> http.client.HTTPConnection:
        return http.client.HTTPConnection(
            self.host, self.port, timeout=60, source_address=(self.address, 0)
        )
