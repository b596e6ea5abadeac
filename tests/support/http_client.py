"""Call a real server with the interface of Flask's test client."""

from __future__ import annotations

from base64 import b64encode
from contextlib import closing
from http.client import HTTPConnection
from typing import Any
from urllib.parse import urlsplit
from wsgiref.types import StartResponse, WSGIEnvironment

from werkzeug.datastructures import Headers
from werkzeug.test import Client, TestResponse
from werkzeug.wrappers import Request

TIMEOUT_SECONDS = 60
_GIVEN_HEADERS = "tests.given_headers"


def basic(client_id: str, secret: str) -> dict[str, str]:
    """Return the header that authenticates a client with its secret."""
    return {"Authorization": "Basic " + b64encode(f"{client_id}:{secret}".encode()).decode()}


def bearer(token: str) -> dict[str, str]:
    """Return the header that carries an access token."""
    return {"Authorization": f"Bearer {token}"}


class HttpClient(Client):
    """A test client that sends each request on a new connection, so that any worker may get it.

    It sends the path as it is written, and a repeated header as separate lines. It reads the whole
    response, so use `listening.Listener` for a stream.
    """

    def __init__(self, url: str, *, source_address: str = "127.0.0.1", **options: Any) -> None:
        super().__init__(self._forward, **options)
        self.url = url
        self.source_address = source_address

    def open(self, *args: Any, **given: Any) -> TestResponse:
        if isinstance(args[0], str):  # After a redirect, it is a complete request.
            given["base_url"] = self.url
            given["environ_base"] = {
                "REMOTE_ADDR": self.source_address,
                _GIVEN_HEADERS: Headers(given.get("headers")),  # WSGI joins repeated headers.
            }
        return super().open(*args, **given)

    def _forward(self, environ: WSGIEnvironment, start_response: StartResponse) -> list[bytes]:
        request, target = Request(environ), environ["RAW_URI"]
        if request.query_string and "?" not in target:
            target += f"?{request.query_string.decode()}"
        given = environ.get(_GIVEN_HEADERS, Headers())
        connection = HTTPConnection(
            urlsplit(self.url).netloc,
            timeout=TIMEOUT_SECONDS,
            source_address=(self.source_address, 0),
        )
        with closing(connection):
            connection.putrequest(request.method, target, skip_host=True, skip_accept_encoding=True)
            for name, joined in request.headers:
                for value in given.getlist(name) or [joined]:
                    connection.putheader(name, value)
            connection.endheaders(request.get_data())
            response = connection.getresponse()
            start_response(f"{response.status} {response.reason}", response.getheaders())
            return [response.read()]
