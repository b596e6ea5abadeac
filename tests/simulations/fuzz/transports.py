"""Send a fuzzed request, either in process or over HTTP."""

from __future__ import annotations

import http.client
import io
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from urllib.parse import unquote_to_bytes

from flask import Flask
from sqlalchemy import Engine, event
from werkzeug.test import run_wsgi_app

from tests.simulations.fuzz import payloads
from tests.simulations.fuzz.checks import Response
from tests.simulations.fuzz.mutations import FuzzedRequest

SOURCE_ADDRESS = "127.9.9.9"
"""Failed sign-ins are throttled by address, so the fuzzer must not share that of the test tenants."""


@dataclass
class WSGITransport:
    """Calls the WSGI application directly, without the normalization of a test client."""

    app: Flask
    host: str

    def __call__(self, request: FuzzedRequest) -> Response:
        path, _, query = request.url.partition("?")
        body = request.body or b""
        environ = {
            "REQUEST_METHOD": request.method,
            "SCRIPT_NAME": "",
            "PATH_INFO": unquote_to_bytes(path).decode("latin-1"),
            "QUERY_STRING": query,
            "RAW_URI": request.url,
            "REMOTE_ADDR": SOURCE_ADDRESS,
            "SERVER_NAME": "127.0.0.1",
            "SERVER_PORT": "80",
            "SERVER_PROTOCOL": "HTTP/1.1",
            "HTTP_HOST": self.host,
            "wsgi.version": (1, 0),
            "wsgi.url_scheme": "http",
            "wsgi.input": io.BytesIO(body),
            "wsgi.input_terminated": True,
            "wsgi.errors": io.StringIO(),
            "wsgi.multithread": False,
            "wsgi.multiprocess": True,
            "wsgi.run_once": False,
        }
        if request.body is not None:
            environ["CONTENT_LENGTH"] = str(len(body))
        for name, value in request.headers.items():
            key = name.upper().replace("-", "_")
            environ[key if key == "CONTENT_TYPE" else f"HTTP_{key}"] = value
        chunks, status, response_headers = run_wsgi_app(self.app.wsgi_app, environ)
        try:
            is_stream = "event-stream" in response_headers.get("Content-Type", "")
            text = b"" if is_stream else b"".join(chunks)
        finally:
            if hasattr(chunks, "close"):
                chunks.close()
        return Response(int(status[:3]), {k.lower(): v for k, v in response_headers}, text)


@contextmanager
def record_injected_sql(engine: Engine) -> Iterator[list[str]]:
    """Collect the SQL statements whose text, and not just a parameter, contains a probe."""
    statements: list[str] = []

    def record(_connection: object, _cursor: object, statement: str, *_: object) -> None:
        if payloads.MARKER in statement:
            statements.append(statement)

    event.listen(engine, "before_cursor_execute", record)
    try:
        yield statements
    finally:
        event.remove(engine, "before_cursor_execute", record)


@dataclass
class HTTPTransport:
    """Sends requests to a running server. A timeout becomes status 599, and a disconnect status 0."""

    host: str
    port: int
    timeout_seconds: float = 30.0
    _connection: http.client.HTTPConnection | None = None

    def __call__(self, request: FuzzedRequest) -> Response:
        if self._connection is None:
            self._connection = http.client.HTTPConnection(
                self.host,
                self.port,
                timeout=self.timeout_seconds,
                source_address=(SOURCE_ADDRESS, 0),
            )
        connection = self._connection
        try:
            connection.putrequest(request.method, request.url, skip_host="Host" in request.headers)
            for name, value in request.headers.items():
                connection.putheader(name, value.encode("latin-1"))
            if request.body is not None:
                connection.putheader("Content-Length", str(len(request.body)))
            connection.endheaders(request.body or None)
            received = connection.getresponse()
            headers = {name.lower(): value for name, value in received.headers.items()}
            if "event-stream" in headers.get("content-type", ""):
                self._disconnect()
                return Response(received.status, headers, b"")
            response = Response(received.status, headers, received.read())
        except TimeoutError:
            self._disconnect()
            return Response(599, {}, b"timed out")
        except (OSError, http.client.HTTPException) as error:
            # The server disconnects when a line is too long.
            self._disconnect()
            return Response(0, {}, repr(error).encode())
        if received.will_close:
            self._disconnect()
        return response

    def _disconnect(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None
