"""HTTP connections and the notification (server-sent events) stream, on top of httpx2."""

from __future__ import annotations

import re
import socket
import ssl
import weakref
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import lru_cache, partial
from threading import Lock
from typing import Generic, TypeVar

import anyio
import httpx2

from restante_agent._internal.clock import count_steps
from restante_agent._internal.http import (
    Exchange,
    NoResponse,
    Pause,
    Reply,
    Response,
    Send,
    is_event_stream,
)
from restante_agent._internal.process_state import identify_process
from restante_agent._internal.tracebacks import hide_locals
from restante_agent.auth.signing import signature_headers
from restante_agent.errors import TimedOut, UnexpectedResponse, Unreachable
from restante_agent.protocol.network import CA_FILE_VARIABLE, Route, find_route
from restante_agent.types import Frame
from restante_agent.types.stream import parse_frame

T = TypeVar("T")
Http = TypeVar("Http", httpx2.Client, httpx2.AsyncClient)

CONNECT_SECONDS = 5.0
WRITE_SECONDS = 15.0
POOL_SECONDS = 30.0  # A worker may have more concurrent handlers than connections.
LIMITS = httpx2.Limits(max_connections=100, max_keepalive_connections=20, keepalive_expiry=30.0)
LONG_POLL_LIMITS = httpx2.Limits(max_keepalive_connections=20, keepalive_expiry=30.0)
MAX_FRAME_BYTES = 65_536
_QUOTED_BYTES = re.compile(r""":? (bytearray\()?b['"].*""", re.DOTALL)
# These errors occur before the first byte of the request is sent.
_NEVER_SENT = (
    httpx2.ConnectError,
    httpx2.ConnectTimeout,
    httpx2.PoolTimeout,
    httpx2.ProxyError,
    httpx2.UnsupportedProtocol,
)


class _Pools(Generic[Http]):
    """Two connection pools, so that waiting handlers cannot starve the renewal of their leases.

    The pool for long polls has no limit and is opened on first use. A sleep replaces both, because
    each of their connections would now hang until its timeout. Requests may still use the old pools,
    so those are closed after the next sleep. The application's own client is never replaced or closed.
    """

    def __init__(self, open_pool: Callable[[httpx2.Limits], Http], given: Http | None) -> None:
        self._open_pool: Callable[[httpx2.Limits], Http] = open_pool
        self._lock, self._is_own, self._clock_steps = Lock(), given is None, count_steps()
        self._current: list[Http] = [given or open_pool(LIMITS)]
        self._replaced: list[Http] = []

    @property
    def opened(self) -> list[Http]:
        return self._current + self._replaced if self._is_own else []

    def detach(self) -> list[Http]:
        """Return the pools to close. A later request, as from an exit handler, opens a new one."""
        if opened := self.opened:
            self._current, self._replaced = [], []
        return opened

    def replace_after_sleep(self) -> list[Http]:
        """Open new pools if the machine has slept, and return the pools to close."""
        with self._lock:
            self._current = self._current or [self._open_pool(LIMITS)]
            has_slept, self._clock_steps = self._clock_steps != count_steps(), count_steps()
            if not (has_slept and self._is_own) or self._current[0].is_closed:
                return []
            unused, self._replaced = self._replaced, self._current
            self._current = [self._open_pool(LIMITS)]
        return unused

    def get(self, step: Send) -> Http:
        if not (step.is_long_poll and self._is_own):
            return self._current[0]
        with self._lock:
            if len(self._current) == 1 and not self._current[0].is_closed:
                self._current.append(self._open_pool(LONG_POLL_LIMITS))
            return self._current[-1]


class Transport:
    """A thread-safe connection pool that performs `Send` steps. Without `route`, it uses no proxy."""

    def __init__(
        self, http: httpx2.Client | None, monotonic: Callable[[], float], route: Route | None = None
    ) -> None:
        self._route, self._monotonic = route or find_route(""), monotonic
        self._pools = _Pools(partial(open_http, self._route), http)
        self.token_lock = Lock()  # Only one thread at a time fetches a token.
        weakref.finalize(self, _close_unused_pools, self._pools, identify_process())

    def send(
        self, step: Send, streams: list[httpx2.Response] | None = None
    ) -> Response | NoResponse:
        """Send a request. If it opens an event stream, append the unread response to `streams`."""
        for unused in self._pools.replace_after_sleep():
            unused.close()
        http = self._pools.get(step)
        request = _build_request(http, step, self._route)
        sent_at, content = self._monotonic(), b""
        try:
            with translate_errors(self._route):
                response = http.send(request, stream=step.stream, auth=None, follow_redirects=False)
                if streams is not None and _opens_stream(step, response):
                    streams.append(response)
                else:
                    content = response.read()
                    response.close()
        except Unreachable as error:
            return NoResponse(error)
        status, headers = response.status_code, dict(response.headers)
        return Response(status, headers, content, sent_at, self._monotonic())

    @hide_locals
    def run(self, exchange: Exchange[T], *, sleep: Callable[[float], None]) -> T:
        """Run an exchange that needs no access token, and return its result."""
        reply: Reply = None
        with closing(exchange):
            while True:
                try:
                    step = exchange.send(reply)
                except StopIteration as stop:
                    result: T = stop.value
                    return result
                if isinstance(step, Send):
                    reply = self.send(step)
                elif isinstance(step, Pause):
                    sleep(step.seconds)
                    reply = None
                else:
                    raise TypeError(f"{step!r} needs a client with credentials.")

    def close(self) -> None:
        for http in self._pools.opened:
            http.close()


def _close_unused_pools(pools: _Pools[httpx2.Client], owner: object) -> None:
    """Close the connections of a client that is no longer referenced, or whose process exits."""
    if identify_process() == owner:  # In a forked child, a pool's lock may be held forever.
        for http in pools.detach():
            http.close()


class AsyncTransport:
    """The async counterpart of `Transport`."""

    def __init__(
        self, http: httpx2.AsyncClient | None, monotonic: Callable[[], float], route: Route
    ) -> None:
        self._route, self._monotonic = route, monotonic
        self._pools = _Pools(partial(_open_async_http, route), http)
        self.token_lock = anyio.Lock()

    async def send(
        self, step: Send, streams: list[httpx2.Response] | None
    ) -> Response | NoResponse:
        """Send a request. If it opens an event stream, append the unread response to `streams`."""
        for unused in self._pools.replace_after_sleep():
            await unused.aclose()
        http = self._pools.get(step)
        request = _build_request(http, step, self._route)
        sent_at, content = self._monotonic(), b""
        try:
            with translate_errors(self._route):
                response = await http.send(
                    request, stream=step.stream, auth=None, follow_redirects=False
                )
                if streams is not None and _opens_stream(step, response):
                    streams.append(response)
                else:
                    content = await response.aread()
                    await response.aclose()
        except Unreachable as error:
            return NoResponse(error)
        status, headers = response.status_code, dict(response.headers)
        return Response(status, headers, content, sent_at, self._monotonic())

    async def aclose(self) -> None:
        for http in self._pools.opened:
            await http.aclose()


class _Stream:
    def __init__(self, response: httpx2.Response) -> None:
        self._response = response
        self.retry_ms: int | None = None

    def _parse(self, event: httpx2.ServerSentEvent) -> Frame | None:
        if event.retry is not None:
            self.retry_ms = event.retry
        return (
            parse_frame(event.event, event.data) if event.data or event.event != "message" else None
        )


class NotificationStream(_Stream):
    """An iterable of frames that ends when the server closes the stream.

    `retry_ms` is the reconnection delay that the server last sent, or None.
    """

    def __iter__(self) -> Iterator[Frame]:
        try:
            with translate_errors():
                for event in httpx2.EventSource(self._response, max_event_size=MAX_FRAME_BYTES):
                    if (frame := self._parse(event)) is not None:
                        yield frame
        except httpx2.StreamError as error:  # Another thread closed the response.
            raise Unreachable("The stream was closed.") from error

    def abort(self) -> None:
        """End the iteration from another thread."""
        stream = self._response.extensions.get("network_stream")
        raw = stream.get_extra_info("socket") if stream is not None else None
        if isinstance(raw, socket.socket):
            with suppress(OSError):
                # SSLSocket.shutdown would also discard TLS state that the reading thread uses.
                socket.socket.shutdown(raw, socket.SHUT_RDWR)


class AsyncNotificationStream(_Stream):
    """The async counterpart of `NotificationStream`."""

    _read_scope: anyio.CancelScope | None = None
    _aborted = False

    async def __aiter__(self) -> AsyncIterator[Frame]:
        with translate_errors():
            events = aiter(httpx2.EventSource(self._response, max_event_size=MAX_FRAME_BYTES))
            while not self._aborted:
                event = None
                with anyio.CancelScope() as self._read_scope:
                    event = await anext(events, None)
                if event is None:
                    return
                if (frame := self._parse(event)) is not None:
                    yield frame

    def abort(self) -> None:
        """End the iteration from another task."""
        self._aborted = True
        if self._read_scope is not None:
            self._read_scope.cancel()


def open_http(route: Route, limits: httpx2.Limits = LIMITS) -> httpx2.Client:
    """Return an HTTP client that follows `route`."""
    limits = _adjust_limits(limits, route)
    transport = httpx2.HTTPTransport(route.tls.get(), proxy=route.build_proxy(), limits=limits)
    return httpx2.Client(transport=transport, trust_env=False, follow_redirects=False)


def _open_async_http(route: Route, limits: httpx2.Limits) -> httpx2.AsyncClient:
    limits = _adjust_limits(limits, route)
    transport = httpx2.AsyncHTTPTransport(route.tls.get(), proxy=route.build_proxy(), limits=limits)
    return httpx2.AsyncClient(transport=transport, trust_env=False, follow_redirects=False)


def _adjust_limits(limits: httpx2.Limits, route: Route) -> httpx2.Limits:
    # httpcore2 never frees the slot of a tunnel whose TLS handshake failed. With a limit, a worker
    # would be unable to connect after long server downtime.
    return limits if route.proxy is None else LONG_POLL_LIMITS


@lru_cache(maxsize=32)  # Parsing is slow, and most requests go to the same few URLs.
def _parse_url(url: str) -> httpx2.URL:
    return httpx2.URL(url)


def _build_request(
    http: httpx2.Client | httpx2.AsyncClient, step: Send, route: Route
) -> httpx2.Request:
    timeout = httpx2.Timeout(
        connect=CONNECT_SECONDS, read=step.read_seconds, write=WRITE_SECONDS, pool=POOL_SECONDS
    )
    request = http.build_request(
        step.method,
        _parse_url(step.url),
        headers=step.headers,
        content=step.content,
        timeout=timeout,
    )
    if headers := route.get_headers(step.url):
        request.headers.update(headers)
    if step.signer is not None:
        # Sign the path and host exactly as httpx2 sends them.
        signature = signature_headers(
            step.signer,
            request.method,
            request.url.raw_path.decode("ascii"),
            authority=request.headers["host"].lower(),
            content=step.content or b"",
        )
        request.headers.update(signature)
    return request


def _opens_stream(step: Send, response: httpx2.Response) -> bool:
    return step.stream and is_event_stream(response.status_code, response.headers)


@contextmanager
def translate_errors(route: Route | None = None) -> Iterator[None]:
    """Raise httpx2's errors as the SDK's. Their messages contain no headers or bodies."""
    try:
        yield
    except (httpx2.SSEError, httpx2.DecodingError) as error:
        raise UnexpectedResponse(f"The response cannot be decoded: {error}") from error
    except httpx2.TransportError as error:
        _remove_quoted_bytes(error)
        # The cause is dropped because it refers to the request, which holds the credentials.
        raise _build_connection_error(error, route.describe_proxy() if route else "") from None


def _remove_quoted_bytes(error: BaseException | None) -> None:
    """Shorten the messages of a protocol error and its causes, which can quote a token response."""
    while error is not None and "ProtocolError" in type(error).__name__:
        error.args = (_QUOTED_BYTES.sub("", str(error)),)
        error = error.__cause__ or error.__context__


def _build_connection_error(error: httpx2.TransportError, proxy: str) -> Unreachable:
    """Return the error for a failed request, with the remedy. `proxy` describes the proxy, if any."""
    origin = "the server"
    with suppress(RuntimeError):  # httpx2 raises this if the error has no request.
        origin = f"{error.request.url.scheme}://{error.request.url.netloc.decode('ascii')}"
    target = f"{origin} through the proxy {proxy}" if proxy else origin
    cause, needs_setting = str(error) or type(error).__name__, False
    remedy = "Check that the server is running and that the URL is correct."
    if proxy:
        remedy = "Check the proxy and the server's URL, or add the server to NO_PROXY."
    if certificate_error := _find_certificate_error(error):
        reason = getattr(certificate_error, "verify_message", None) or str(certificate_error)
        cause, needs_setting = f"the certificate is not trusted: {reason.rstrip('.')}", True
        remedy = f"If a private CA issued it, set {CA_FILE_VARIABLE} to that CA's PEM file."
        if re.search("mismatch|expired|not yet valid", reason):
            remedy = "Check the URL, this machine's clock and the server's certificate."
    elif re.search("WRONG_VERSION_NUMBER|record layer failure", cause):
        remedy = "This port does not use TLS. For a server on this machine, use an http:// URL."
    elif isinstance(error, httpx2.ProxyError):
        if cause.startswith(("401", "407")):  # Tinyproxy answers a wrong password with 401.
            needs_setting = True
            remedy = "Give the proxy's user name and password as http://user:password@host:port."
        cause = f"the proxy rejected the connection: {cause.strip()}"
    kind = TimedOut if isinstance(error, httpx2.TimeoutException) else Unreachable
    result = kind(
        f"No response from {target} ({cause}). {remedy}",
        may_have_happened=not isinstance(error, _NEVER_SENT),
    )
    # One call gives up at once. A worker keeps trying, because a captive portal looks the same.
    result.retryable = not needs_setting
    return result


def _find_certificate_error(error: BaseException | None) -> ssl.SSLCertVerificationError | None:
    while error is not None and not isinstance(error, ssl.SSLCertVerificationError):
        error = error.__cause__ or error.__context__
    return error
