"""Read an HTTP/1.1 response (RFC 9112) with h11, within size limits.

A response can settle an event, so a truncated or malformed response is a failed call.

A body without a length ends when the connection closes, even without a TLS close_notify
(section 9.8). The headers are complete by then, and callers validate any body that they use.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from itertools import islice

import h11

from restante.egress.dial import Line
from restante.egress.refusal import CallFailed, Cause

MAX_OVERHEAD_BYTES = 64 * 1024
"""The number of bytes that headers and chunk framing may add to the body limit."""
MAX_HEADERS = 100
MAX_RESPONSES = 8
"""The number of responses to one request, including interim (1xx) responses."""


@dataclass(frozen=True, slots=True)
class Received:
    """A parsed response. `fields` maps each lower-case header name to its first value."""

    status: int
    fields: Mapping[str, str]
    body: bytes
    truncated: bool


def new_connection() -> h11.Connection:
    """Create the protocol state for one request and its response."""
    return h11.Connection(h11.CLIENT, max_incomplete_event_size=MAX_OVERHEAD_BYTES)


def read_response(http: h11.Connection, line: Line, *, method: str, limit: int) -> Received:
    """Read the final response and at most `limit` bytes of its body.

    Raises:
        CallFailed: The response is malformed, incomplete or late.

    """
    events = _read_events(http, line, max_bytes=MAX_OVERHEAD_BYTES + limit)
    response = _final_response(events)
    fields: dict[str, str] = {}
    for name, value in response.headers:
        fields.setdefault(name.decode("ascii"), value.decode("latin-1"))
    # h11 accepts both headers together, but the framing is then ambiguous (section 6.3).
    has_body = method != "HEAD" and response.status_code not in (204, 304)
    if has_body and "transfer-encoding" in fields and "content-length" in fields:
        raise _invalid("it has both Content-Length and Transfer-Encoding")
    body = bytearray()
    while len(body) <= limit and isinstance(event := next(events), h11.Data):
        body += event.data
    return Received(response.status_code, fields, bytes(body[:limit]), truncated=len(body) > limit)


def _final_response(events: Iterator[object]) -> h11.Response:
    """Skip interim responses (RFC 9110 section 15.2) and return the final one."""
    for event in islice(events, MAX_RESPONSES):
        if not isinstance(event, h11.Response | h11.InformationalResponse):
            break
        if not event.http_version.startswith(b"1."):
            raise _invalid("its version is not 1.x")
        if len(event.headers) > MAX_HEADERS:
            raise _invalid(f"it has more than {MAX_HEADERS} headers")
        if isinstance(event, h11.Response):
            return event
    raise _invalid("no final response followed the interim responses")


def _read_events(http: h11.Connection, line: Line, *, max_bytes: int) -> Iterator[object]:
    """Yield h11 events, parsing at most `max_bytes`. The connection enforces the deadline."""
    while True:
        try:
            event = http.next_event()
        except h11.RemoteProtocolError as error:
            # h11 quotes the peer's bytes after the colon, and they must not reach a log.
            raise _invalid(str(error).partition(":")[0]) from None
        if event is not h11.NEED_DATA:
            yield event
            continue
        if not max_bytes:
            raise _invalid("its headers or chunk framing are too long")
        data = line.receive()[:max_bytes]
        max_bytes -= len(data)
        http.receive_data(data)


def _invalid(reason: str) -> CallFailed:
    return CallFailed(Cause.PROTOCOL, f"the response is not valid HTTP: {reason}")
