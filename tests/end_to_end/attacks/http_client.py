"""An HTTP client that has its own source address, fails on server errors and can send raw bytes."""

from __future__ import annotations

import itertools
import json
import os
import socket
from collections.abc import Mapping, Sequence
from typing import Any
from urllib.parse import urlencode, urlsplit

from flask import Flask
from werkzeug.test import TestResponse

from tests.support.http_client import HttpClient

FORM = "application/x-www-form-urlencoded"
JSON = {"Content-Type": "application/json"}
BUSY_TIMES = 20
"""A 503 comes after a second of waiting and has changed nothing."""
Fields = Mapping[str, str] | Sequence[tuple[str, str]]
_addresses = itertools.count(1)


def new_address() -> str:
    """Return a loopback address that no rate limit has seen yet."""
    number = next(_addresses) + (os.getpid() % 200) * 256
    return f"127.{1 + number // 65536}.{number // 256 % 256}.{number % 256}"


class AttackResponse(TestResponse):
    """A response that can summarize its error."""

    @property
    def problem(self) -> str:
        """The status and problem type, such as `401 signature-invalid`."""
        assert self.headers["Content-Type"] == "application/problem+json", self.data
        return f"{self.status_code} {self.json['type'].rpartition('/')[2]}"

    def without(self, *texts: str) -> tuple[int, str]:
        """Return the status and body without the given texts and per-request fields."""
        comparable = {k: v for k, v in self.json.items() if k not in ("request_id", "instance")}
        written = json.dumps(comparable)
        for text in texts:
            written = written.replace(text, "")
        return self.status_code, written

    @property
    def error(self) -> str:
        """The status and OAuth error code, such as `400 invalid_grant`."""
        assert self.headers["Content-Type"].startswith("application/json"), self.data
        assert "no-store" in self.headers["Cache-Control"]
        return f"{self.status_code} {self.json['error']}"

    @property
    def is_invalid_token(self) -> bool:
        """Whether this is the standard response to a bad token (RFC 6750, section 3)."""
        return self.status_code == 401 and (
            self.problem == "401 unauthenticated"
            and self.headers["WWW-Authenticate"] == 'Bearer realm="restante", error="invalid_token"'
            and self.json["detail"]
            == "The access token is missing, invalid or expired. Get a new one from /oauth/token. "
            "/llms.txt shows how."
        )


class AttackClient(HttpClient):
    """A client with a new source address. With `app`, it sends requests in process."""

    def __init__(self, url: str, app: Flask | None) -> None:
        super().__init__(
            url, source_address=new_address(), response_wrapper=AttackResponse, use_cookies=False
        )
        self.application = app or self.application

    def open(self, *args: Any, **given: Any) -> AttackResponse:
        """Send a request, retry while the server is busy, and fail on a 5xx response."""
        for _ in range(BUSY_TIMES):
            response = super().open(*args, buffered=True, **given)
            if response.status_code != 503 or "Retry-After" not in response.headers:
                break
        assert response.status_code < 500, (response.status_code, response.data)
        assert b"Traceback" not in response.data
        return response

    def send(
        self, method: str, target: str, fields: Fields = (), body: bytes | None = None
    ) -> AttackResponse:
        """Send exactly these headers and this body."""
        return self.open(target, method=method, headers=fields, data=body)

    def form(self, target: str, fields: Fields = (), **form: str) -> AttackResponse:
        """POST a form."""
        pairs = fields.items() if isinstance(fields, Mapping) else fields
        body = urlencode(form).encode()
        return self.send("POST", target, [*pairs, ("Content-Type", FORM)], body)

    def raw(self, text: bytes) -> tuple[int, bytes]:
        """Send raw bytes and return the status and response. Status 0 means a disconnect."""
        assert not isinstance(self.application, Flask), "Raw bytes need the fixture `real_server`."
        got = b""
        with socket.create_connection(
            ("127.0.0.1", urlsplit(self.url).port),
            timeout=30,
            source_address=(self.source_address, 0),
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
