"""The outbound client: a verdict, a line to an address it named, one request, one answer."""

from __future__ import annotations

import logging
import re
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import islice

import h11

from restante import __version__
from restante.egress.addresses import Address
from restante.egress.connection import Certificate, Clock, Deadline, Dial, Line, Resolver
from restante.egress.errors import CallFailed, Cause
from restante.egress.policy import ANSWER_BYTES, Policy, Purpose, judge_answers, judge_text
from restante.egress.url import Target
from restante.errors import RestanteError

# MERGED restante/egress/answer
# Read an HTTP/1.1 response (RFC 9112) with h11, within size limits.
#
# A response can settle an event, so a truncated or malformed response is a failed call.
#
# A body without a length ends when the connection closes, even without a TLS close_notify
# (section 9.8). The headers are complete by then, and callers validate any body that they use.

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


# MERGED restante/egress/exchange
# Encode an outbound HTTP/1.1 request (RFC 9112) with h11.
#
# The body is sent unchanged, so the bytes that were signed are the bytes on the wire.

# h11 also allows control characters in header values. This client sends printable ASCII only.
_PRINTABLE = re.compile(r"[ -~]*")
# These headers frame the message or change its destination, so callers cannot set them.
_RESERVED_HEADERS = frozenset(
    {
        *("accept-encoding", "connection", "content-length", "cookie", "expect", "host"),
        *("keep-alive", "proxy-authorization", "te", "trailer", "transfer-encoding", "upgrade"),
    }
)


def encode_request(
    http: h11.Connection,
    method: str,
    target: Target,
    *,
    fields: Mapping[str, str],
    body: bytes | None,
) -> bytes:
    """Return the bytes of a request that closes the connection after its response.

    Raises:
        ValueError: The method or a header is invalid, or a header is reserved. The message
            omits header values, because they can be credentials.

    """
    headers = [("Host", target.authority)]
    for name, value in fields.items():
        if name.lower() in _RESERVED_HEADERS or not _PRINTABLE.fullmatch(value):
            raise ValueError(f"The header {name!r} may not be sent with this value.")
        headers.append((name, value))
    if body is not None:
        headers.append(("Content-Length", str(len(body))))
    headers += [("Accept-Encoding", "identity"), ("Connection", "close")]
    try:
        request = h11.Request(method=method, target=target.path, headers=headers)
    except (h11.LocalProtocolError, UnicodeError):
        raise ValueError(
            f"The request may not be sent: {method!r} is no method, or a header is malformed."
        ) from None
    return http.send(request) + http.send(h11.Data(body or b"")) + http.send(h11.EndOfMessage())


# MERGED restante/egress/client

log = logging.getLogger("restante.egress")

TOTAL_SECONDS = 10.0
LOOKUP_SECONDS = 3.0
ADDRESSES_TRIED = 4


@dataclass(frozen=True, slots=True)
class Route:
    """A URL that may be called now, and the addresses that were judged for it."""

    target: Target
    addresses: tuple[Address, ...]


@dataclass(frozen=True, slots=True)
class Answer:
    """What came back, never to be shown to a tenant.

    `body` has at most the purpose's limit (`truncated`: there was more) and is as it was sent, not
    decompressed. `fields` are by lower-case name. `address` is the one that was dialled.
    """

    status: int
    fields: Mapping[str, str]
    body: bytes
    truncated: bool
    address: Address
    certificate: Certificate | None
    seconds: float

    @property
    def ok(self) -> bool:
        """Whether it is 2xx. A redirect is not: it is never followed."""
        return 200 <= self.status < 300


class Egress:
    """Makes every outbound call (contract section 7). To be used without a transaction open."""

    def __init__(
        self, policy: Policy, *, resolver: Resolver, dial: Dial, clock: Clock = time.monotonic
    ) -> None:
        self.policy = policy
        self._resolver = resolver
        self._dial = dial
        self._clock = clock

    def judge(
        self, url: str, *, purpose: Purpose = Purpose.CALLBACK, seconds: float = LOOKUP_SECONDS
    ) -> Route:
        """The whole verdict without a call: text, one lookup, every answer.

        Raises EgressRefused, or CallFailed where the lookup came to nothing.
        """
        return self._route(url, purpose, Deadline(seconds, self._clock))

    def send(
        self,
        method: str,
        url: str,
        *,
        fields: Mapping[str, str],
        body: bytes | None = None,
        purpose: Purpose = Purpose.CALLBACK,
        total_seconds: float = TOTAL_SECONDS,
        last_look: Callable[[], None] | None = None,
    ) -> Answer:
        """Judge and call; raises EgressRefused, CallFailed, or ValueError for fields that may not be sent.

        `last_look`: called once the line stands; what it raises ends the call before a byte is sent. Its
        time is none of the call's.
        """
        began = self._clock()
        deadline = Deadline(total_seconds, self._clock)
        with _foreseen():
            route = self._route(url, purpose, deadline)
        named = {"User-Agent": f"Restante/{__version__}", **fields}
        http = new_connection()
        message = encode_request(http, method, route.target, fields=named, body=body)
        with _foreseen():
            address, line = self._open(route, deadline)
        try:
            if last_look is not None:
                looked_at = self._clock()
                last_look()
                took = self._clock() - looked_at
                deadline.put_off(took)
                began += took
            with _foreseen():
                line.send(message)
                got = read_response(http, line, method=method, limit=ANSWER_BYTES[purpose])
        finally:
            line.close()
        return Answer(
            status=got.status,
            fields=got.fields,
            body=got.body,
            truncated=got.truncated,
            address=address,
            certificate=line.certificate,
            seconds=self._clock() - began,
        )

    def _route(self, url: str, purpose: Purpose, deadline: Deadline) -> Route:
        target = judge_text(url, self.policy, purpose=purpose)
        if target.literal is not None:
            return Route(target, (target.literal,))
        answers = self._resolver(target.host, target.port, deadline.left(LOOKUP_SECONDS))
        return Route(target, judge_answers(target, answers, self.policy, purpose=purpose))

    def _open(self, route: Route, deadline: Deadline) -> tuple[Address, Line]:
        """The first judged address that takes a connection."""
        failed = CallFailed(Cause.CONNECT, "there was no address to dial")
        for address in route.addresses[:ADDRESSES_TRIED]:
            try:
                return address, self._dial(address, route.target, deadline)
            except CallFailed as error:
                if error.cause is not Cause.CONNECT:
                    raise
                failed = error
        raise failed


@contextmanager
def _foreseen() -> Iterator[None]:
    """What nobody foresaw of a peer is a failed call too, and a fault of ours that is in the log.

    Whoever calls holds an event or a challenge, and lets go of it when the call has failed.
    """
    try:
        yield
    except RestanteError:
        raise
    except Exception as error:
        log.exception(
            "An outbound request failed with an unexpected error.",
            extra={"verb": "egress_unforeseen", "error": type(error).__name__},
        )
        raise CallFailed(Cause.PROTOCOL, f"unforeseen: {type(error).__name__}") from error
