"""The outbound HTTP client: check a URL, connect to a checked address and make one request.

The host is resolved once, and the client connects to an address from that lookup. DNS rebinding
therefore cannot redirect the request. Messages are HTTP/1.1 (RFC 9112), encoded and parsed with
h11.

The request body is sent unchanged, so the bytes that were signed are the bytes on the wire.

A response can settle an event, so an incomplete or malformed response is a failed call. A body
without a length ends when the connection closes, even without a TLS close_notify (section 9.8). The
headers are complete by then, and callers validate any body that they use.
"""

from __future__ import annotations

import logging
import re
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import KW_ONLY, dataclass
from itertools import islice

import h11

from restante import __version__
from restante.egress.addresses import Address
from restante.egress.connection import (
    LOOKUP_SECONDS,
    SERVER,
    Certificate,
    Clock,
    Connect,
    Connection,
    Deadline,
    Resolver,
)
from restante.egress.errors import CallFailed, FailureCause
from restante.egress.policy import MAX_RESPONSE_BYTES, Policy, Purpose, check_addresses, check_url
from restante.egress.pool import ConnectionPool, OpenConnection
from restante.egress.url import Target
from restante.errors import RestanteError, TrialRestore

log = logging.getLogger("restante.egress")

TOTAL_SECONDS = 10.0
MAX_ADDRESSES_TRIED = 4
RESET_MARGIN_SECONDS = 0.1
"""How much longer than a round trip it can take a busy process to notice a reset."""
MAX_OVERHEAD_BYTES = 64 * 1024
"""The number of bytes that headers and chunk framing may add to the body limit."""
MAX_HEADERS = 100
MAX_RESPONSES = 8
"""The number of responses to one request, including interim (1xx) responses."""
SIGN_IN_PURPOSES = (Purpose.OIDC, Purpose.CLIENT_DOCUMENT)

# h11 allows control characters in header values, but this client sends only printable ASCII.
_PRINTABLE = re.compile(r"[ -~]*")
# These headers frame the message or change its destination, so callers cannot set them.
RESERVED_HEADERS = frozenset(
    {
        *("accept-encoding", "connection", "content-length", "cookie", "expect", "host"),
        *("keep-alive", "proxy-authorization", "te", "trailer", "transfer-encoding", "upgrade"),
    }
)


@dataclass(frozen=True, slots=True)
class ParsedResponse:
    """A parsed response. `headers` maps each lower-case header name to its first value."""

    status: int
    headers: Mapping[str, str]
    body: bytes
    truncated: bool


def new_http_state() -> h11.Connection:
    """Create the protocol state for one request and its response."""
    return h11.Connection(h11.CLIENT, max_incomplete_event_size=MAX_OVERHEAD_BYTES)


@dataclass(frozen=True, slots=True)
class LargerBody:
    """A higher limit in bytes for the body of a response that has `header` (in lower case)."""

    header: str
    limit: int


def read_response(
    http: h11.Connection,
    connection: Connection,
    *,
    method: str,
    limit: int,
    larger: LargerBody | None = None,
) -> ParsedResponse:
    """Read the final response and at most `limit` bytes of its body.

    Raises:
        CallFailed: The response is malformed, incomplete or late.

    """
    events = _read_events(http, connection, max_bytes=MAX_OVERHEAD_BYTES + limit)
    response = _read_final_response(events)
    headers: dict[str, str] = {}
    for name, value in response.headers:
        headers.setdefault(name.decode("ascii"), value.decode("latin-1"))
    # h11 accepts both headers together, but the framing is then ambiguous (section 6.3).
    has_body = method != "HEAD" and response.status_code not in (204, 304)
    if has_body and "transfer-encoding" in headers and "content-length" in headers:
        raise _protocol_error("both Content-Length and Transfer-Encoding are set")
    if larger is not None and larger.header in headers:
        limit = larger.limit
        events = _read_events(http, connection, max_bytes=MAX_OVERHEAD_BYTES + limit)
    body = bytearray()
    while len(body) <= limit and isinstance(event := next(events), h11.Data):
        body += event.data
    return ParsedResponse(
        response.status_code, headers, bytes(body[:limit]), truncated=len(body) > limit
    )


def _read_final_response(events: Iterator[object]) -> h11.Response:
    """Skip interim responses (RFC 9110 section 15.2) and return the final one."""
    for event in islice(events, MAX_RESPONSES):
        if not isinstance(event, h11.Response | h11.InformationalResponse):
            break
        if not event.http_version.startswith(b"1."):
            raise _protocol_error("the HTTP version is not 1.x")
        if len(event.headers) > MAX_HEADERS:
            raise _protocol_error(f"there are more than {MAX_HEADERS} headers")
        if isinstance(event, h11.Response):
            return event
    raise _protocol_error("no final response followed the interim responses")


def _read_events(
    http: h11.Connection, connection: Connection, *, max_bytes: int
) -> Iterator[object]:
    """Yield h11 events, parsing at most `max_bytes`. The connection enforces the deadline."""
    while True:
        try:
            event = http.next_event()
        except h11.RemoteProtocolError as error:
            # h11 quotes the peer's bytes after the colon, and they must not reach a log.
            raise _protocol_error(str(error).partition(":")[0]) from None
        if event is not h11.NEED_DATA:
            yield event
            continue
        if not max_bytes:
            raise _protocol_error("the headers or chunk framing are too long")
        data = connection.receive()[:max_bytes]
        max_bytes -= len(data)
        http.receive_data(data)


def _protocol_error(reason: str) -> CallFailed:
    return CallFailed(FailureCause.PROTOCOL, f"the response is not valid HTTP: {reason}")


def encode_request(
    http: h11.Connection,
    method: str,
    target: Target,
    *,
    headers: Mapping[str, str],
    body: bytes | None,
    keep_alive: bool,
) -> bytes:
    """Return the bytes of a request.

    Raises:
        ValueError: The method or a header is invalid, or a header is reserved. The message
            omits header values, because they can be credentials.

    """
    header_list = [("Host", target.authority)]
    for name, value in headers.items():
        if name.lower() in RESERVED_HEADERS or not _PRINTABLE.fullmatch(value):
            raise ValueError(f"The header {name!r} is reserved or has an invalid value.")
        header_list.append((name, value))
    if body is not None:
        header_list.append(("Content-Length", str(len(body))))
    header_list.append(("Accept-Encoding", "identity"))
    if not keep_alive:
        header_list.append(("Connection", "close"))
    try:
        request = h11.Request(method=method, target=target.path, headers=header_list)
    except (h11.LocalProtocolError, UnicodeError):
        raise ValueError(f"The method {method!r} is invalid, or a header is malformed.") from None
    return http.send(request) + http.send(h11.Data(body or b"")) + http.send(h11.EndOfMessage())


@dataclass(frozen=True, slots=True)
class CheckedRoute:
    """A URL that passed the policy, and the checked addresses of its host."""

    target: Target
    addresses: tuple[Address, ...]


@dataclass(frozen=True, slots=True)
class EgressResponse(ParsedResponse):
    """The response to an outbound request. A tenant may see only an excerpt, for an approved callback.

    Attributes:
        headers: The first value of each header, by lower-case name.
        body: The body, cut to the limit for the request's purpose. It is not decompressed.
        truncated: Whether the body was longer than the limit.
        address: The address that the client connected to.
        seconds: The duration of the call.
    """

    address: Address
    certificate: Certificate | None
    seconds: float

    @property
    def ok(self) -> bool:
        """Whether the status is 2xx. Redirects are never followed and do not count as success."""
        return 200 <= self.status < 300


@dataclass(eq=False, repr=False)
class Egress:
    """The client for all outbound requests. Do not use it while a transaction is open.

    Attributes:
        before_wait: Called at the start of each check or request.
        is_trial: Whether the server runs on a trial restore. It then sends only the requests that
            people need to sign in.
    """

    policy: Policy
    _: KW_ONLY
    resolver: Resolver
    connect: Connect
    clock: Clock = time.monotonic
    before_wait: Callable[[], None] = lambda: None
    is_trial: bool = False

    def __post_init__(self) -> None:
        self.pool = ConnectionPool(self.clock)

    def check(
        self,
        url: str,
        *,
        purpose: Purpose = Purpose.CALLBACK,
        seconds: float = LOOKUP_SECONDS,
        tenant_id: bytes = SERVER,
    ) -> CheckedRoute:
        """Check a URL and every address that its host resolves to, without connecting.

        Raises:
            EgressRefused: The policy does not allow the URL or one of its addresses.
            CallFailed: The DNS lookup failed.
        """
        return self._resolve_route(url, purpose, Deadline(seconds, self.clock), tenant_id)

    def probe(self, url: str, *, purpose: Purpose = Purpose.CALLBACK) -> Address:
        """Connect to a URL's host and verify its certificate, but send no request.

        Returns:
            The address that accepted the connection.

        Raises:
            EgressRefused: The policy does not allow the URL or one of its addresses.
            CallFailed: The lookup, the connection or the TLS handshake failed.
        """
        deadline = Deadline(TOTAL_SECONDS, self.clock)
        route = self._resolve_route(url, purpose, deadline, SERVER)
        opened = self._open_connection(route, deadline)
        opened.connection.close()
        return opened.address

    def send(
        self,
        method: str,
        url: str,
        *,
        headers: Mapping[str, str],
        body: bytes | None = None,
        purpose: Purpose = Purpose.CALLBACK,
        total_seconds: float = TOTAL_SECONDS,
        response_seconds: float | None = None,
        keep_for: bytes | None = None,
        larger_body: LargerBody | None = None,
        before_send: Callable[[], None] | None = None,
        tenant_id: bytes = SERVER,
    ) -> EgressResponse:
        """Check a URL against the policy, send one request and return the response.

        Args:
            method: The HTTP method.
            url: The URL to check and call.
            headers: The request headers. Headers that frame or route the message are not allowed.
            body: The request body, which is sent unchanged.
            purpose: Selects the policy's exceptions and the limit on the response body.
            total_seconds: The deadline for the lookup, connection, request and response together.
            response_seconds: A separate deadline for the request and the response. `total_seconds`
                then covers only the lookup and the connection.
            keep_for: An owner's id, to share connections among its requests to this URL.
            larger_body: An exception to the purpose's limit on the response body.
            before_send: Called after opening a new connection. If it raises an exception, the
                request is not sent. Its duration does not count against the deadline.
            tenant_id: The tenant whose share of the DNS lookup threads is used.

        Raises:
            EgressRefused: The policy does not allow the URL or one of its addresses.
            CallFailed: The lookup, the connection or the exchange failed.
            TrialRestore: The request is a callback or a notification, and `is_trial` is set.
            ValueError: The method or a header is not allowed.
        """
        if self.is_trial and purpose not in SIGN_IN_PURPOSES:
            raise TrialRestore
        started_at, http = self.clock(), new_http_state()
        with _wrap_unexpected_errors():
            target = check_url(url, self.policy, purpose=purpose)
        all_headers = {"User-Agent": f"Restante/{__version__}", **headers}
        message = encode_request(
            http, method, target, headers=all_headers, body=body, keep_alive=keep_for is not None
        )
        opened = self.pool.take((keep_for, url)) if keep_for else None
        if opened is None or not self._try_kept(
            opened, http, message, response_seconds or total_seconds
        ):
            deadline = Deadline(total_seconds, self.clock)
            with _wrap_unexpected_errors():
                route = self._resolve_route(url, purpose, deadline, tenant_id)
                opened = self._open_connection(route, deadline)
            if before_send is not None:
                hook_started_at = self.clock()
                with _close_on_error(opened.connection):
                    before_send()
                hook_seconds = self.clock() - hook_started_at
                deadline.extend(hook_seconds)
                started_at += hook_seconds
            if response_seconds is not None:
                deadline.restart(response_seconds)
            with _exchanging(opened.connection):
                opened.connection.send(message)
        connection, limit = opened.connection, MAX_RESPONSE_BYTES[purpose]
        with _exchanging(connection):
            response = read_response(
                http, connection, method=method, limit=limit, larger=larger_body
            )
        if keep_for and _is_reusable(http):
            self.pool.put((keep_for, url), opened)
        else:
            connection.close()
        return EgressResponse(
            response.status,
            response.headers,
            response.body,
            response.truncated,
            address=opened.address,
            certificate=connection.certificate,
            seconds=self.clock() - started_at,
        )

    def _try_kept(
        self, opened: OpenConnection, http: h11.Connection, message: bytes, seconds: float
    ) -> bool:
        """Send a request on a kept connection, and pass the start of the response to `http`.

        A server may close an idle connection while a request is on its way. Its system then answers
        the unread request with a reset (RFC 9112 section 9.6). A server that has read the request
        and then dies closes without one, and that request must not be repeated.

        Returns:
            False if the server has not read the request, so that it needs a new connection.
        """
        connection, sent_at = opened.connection, self.clock()
        opened.deadline.restart(seconds)
        with _exchanging(connection):
            failure = CallFailed(FailureCause.PROTOCOL, "the remote server closed the connection")
            try:
                connection.send(message)
                if data := connection.receive():
                    http.receive_data(data)
                    return True
            except CallFailed as error:
                failure = error
            is_immediate = self.clock() - sent_at < opened.connect_seconds + RESET_MARGIN_SECONDS
            if not (is_immediate and connection.was_reset(opened.connect_seconds)):
                raise failure
        connection.close()
        return False

    def _resolve_route(
        self, url: str, purpose: Purpose, deadline: Deadline, tenant_id: bytes
    ) -> CheckedRoute:
        target = check_url(url, self.policy, purpose=purpose)
        self.before_wait()
        if target.literal is not None:
            return CheckedRoute(target, (target.literal,))
        resolved = self.resolver(
            target.host, target.port, deadline.next_timeout(LOOKUP_SECONDS), tenant_id
        )
        return CheckedRoute(target, check_addresses(target, resolved, self.policy, purpose=purpose))

    def _open_connection(self, route: CheckedRoute, deadline: Deadline) -> OpenConnection:
        """Connect to the first of the route's addresses that accepts a connection."""
        last_error = CallFailed(FailureCause.CONNECT, "the host has no IP address to connect to")
        for address in route.addresses[:MAX_ADDRESSES_TRIED]:
            started_at = self.clock()
            try:
                connection = self.connect(address, route.target, deadline)
                return OpenConnection(
                    connection, address, deadline, started_at, self.clock() - started_at
                )
            except CallFailed as error:
                if error.cause is not FailureCause.CONNECT:
                    raise
                last_error = error
        raise last_error


def _is_reusable(http: h11.Connection) -> bool:
    """Return whether the response has ended, allows another request, and has no bytes after it."""
    return http.their_state is h11.DONE and http.trailing_data == (b"", False)


@contextmanager
def _close_on_error(connection: Connection) -> Iterator[None]:
    try:
        yield
    except BaseException:
        connection.close()
        raise


@contextmanager
def _exchanging(connection: Connection) -> Iterator[None]:
    """Close the connection if the block fails, and mark the error as that of a sent request."""
    try:
        with _close_on_error(connection), _wrap_unexpected_errors():
            yield
    except CallFailed as error:
        error.was_sent = True
        raise


@contextmanager
def _wrap_unexpected_errors() -> Iterator[None]:
    """Log any unexpected exception as a bug, and raise CallFailed instead.

    The caller holds an event or a challenge, and releases it when it catches CallFailed.
    """
    try:
        yield
    except RestanteError:
        raise
    except Exception as error:
        log.exception(
            "An outbound request failed with an unexpected error.",
            extra={"tag": "egress_unforeseen", "error": type(error).__name__},
        )
        raise CallFailed(FailureCause.PROTOCOL, f"unexpected {type(error).__name__}") from error
