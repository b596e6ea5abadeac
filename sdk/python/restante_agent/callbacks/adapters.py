"""Reading requests from Flask and ASGI. No web framework is imported."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Iterable, Mapping, MutableMapping
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import quote

from restante_agent.callbacks.responses import Response, refuse_request

MAX_BODY_BYTES = 41 * 1024 * 1024
"""The payload and the steps can each have 8 MiB. So can a question and its answer, which come twice."""
_ORIGIN = re.compile(r"^https?://[^/?]*")

AsgiMessage = MutableMapping[str, Any]


@dataclass(frozen=True, slots=True)
class Request:
    """A request that has not been verified. Its headers can include the key of a gateway."""

    method: str
    url: str
    headers: Mapping[str, str] = field(repr=False)
    body: bytes | str


def replace_origin(url: str, origin: str) -> str:
    """Return `origin` with the path and the query of `url`, which may be relative."""
    return origin.rstrip("/") + _ORIGIN.sub("", url)


def respond_to_flask(request: Any, respond: Callable[..., Response]) -> Response:
    """Call `respond` with the method, URL, headers and body of Flask's `request`."""
    if request.content_length is None or request.content_length > MAX_BODY_BYTES:
        return refuse_request(413, "The Content-Length header is missing or too large.")
    target = request.environ.get("RAW_URI") or request.environ.get("REQUEST_URI")
    if target is None:
        query = request.query_string.decode("latin-1")
        target = quote(request.path) + (f"?{query}" if query else "")
    url = replace_origin(target, request.host_url)
    return respond(request.method, url, dict(request.headers), request.get_data())


class AsgiApplication:
    """An ASGI application. It is an object, because FastAPI treats a function as a view."""

    def __init__(self, respond: Callable[[Request], Awaitable[Response]]) -> None:
        self._respond = respond

    async def __call__(
        self,
        scope: Mapping[str, Any],
        receive: Callable[[], Awaitable[AsgiMessage]],
        send: Callable[[AsgiMessage], Awaitable[None]],
    ) -> None:
        """Handle one request."""
        if scope["type"] != "http":
            return
        if (body := await _read_body(receive)) is None:
            content, status, fields = refuse_request(413, "The body is too large.")
        else:
            content, status, fields = await self._respond(_build_request(scope, body))
        headers = [(name.lower().encode(), value.encode()) for name, value in fields.items()]
        headers.append((b"content-length", str(len(content)).encode()))
        await send({"type": "http.response.start", "status": status, "headers": headers})
        await send({"type": "http.response.body", "body": content})


def _build_request(scope: Mapping[str, Any], body: bytes) -> Request:
    headers = _combine_headers(
        (name.decode("latin-1"), value.decode("latin-1")) for name, value in scope["headers"]
    )
    raw = scope.get("raw_path")
    path = quote(scope["path"]) if raw is None else raw.decode("latin-1").partition("?")[0]
    query = scope.get("query_string", b"").decode("latin-1")
    origin = f"{scope.get('scheme', 'https')}://{headers.get('host', '')}"
    url = replace_origin(f"{path}?{query}" if query else path, origin)
    return Request(scope["method"], url, headers, body)


def _combine_headers(pairs: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Return headers by lower-case name, joining repeated ones (RFC 9110 section 5.3)."""
    headers: dict[str, str] = {}
    for raw_name, value in pairs:
        name = raw_name.lower()
        headers[name] = f"{headers[name]}, {value}" if name in headers else value
    return headers


async def _read_body(receive: Callable[[], Awaitable[AsgiMessage]]) -> bytes | None:
    """Return the request body, or None if it is too large."""
    body = bytearray()
    while True:
        message = await receive()
        body += message.get("body", b"")
        if len(body) > MAX_BODY_BYTES:
            return None
        if not message.get("more_body", False):
            return bytes(body)
