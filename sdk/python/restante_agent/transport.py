"""What both drivers share about httpx2: settings, and its exceptions as ours."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from urllib.parse import urlsplit

import httpx2

from restante_agent.auth.signing import signature_headers
from restante_agent.base_url import is_loopback
from restante_agent.errors import ConfigurationError, TimedOut, Unreachable
from restante_agent.wire.step import Send

CONNECT_SECONDS = 5.0
POOL_SECONDS = 30.0  # a runner with many handlers may have more to say than connections
# Errors that are raised before the first byte of a request can have left.
_NEVER_SENT = (
    httpx2.ConnectError,
    httpx2.ConnectTimeout,
    httpx2.PoolTimeout,
    httpx2.ProxyError,
    httpx2.UnsupportedProtocol,
)
LIMITS = httpx2.Limits(max_connections=100, max_keepalive_connections=20, keepalive_expiry=30.0)


def open_http(base_url: str, transport: httpx2.BaseTransport | None) -> httpx2.Client:
    """Return the HTTP client for a server. It uses the environment's proxy, except for loopback.

    Raises:
        ConfigurationError: A proxy variable cannot be used.

    """
    if transport is None and _is_direct(base_url):
        transport = httpx2.HTTPTransport(limits=LIMITS)  # An explicit transport turns proxies off.
    with _checking_proxy_variables():
        return httpx2.Client(transport=transport, limits=LIMITS, follow_redirects=False)


def open_async_http(
    base_url: str, transport: httpx2.AsyncBaseTransport | None
) -> httpx2.AsyncClient:
    """Return the async HTTP client for a server, as `open_http` does."""
    if transport is None and _is_direct(base_url):
        transport = httpx2.AsyncHTTPTransport(limits=LIMITS)
    with _checking_proxy_variables():
        return httpx2.AsyncClient(transport=transport, limits=LIMITS, follow_redirects=False)


def _is_direct(base_url: str) -> bool:
    """A proxy gets only https, which it tunnels, so it never sees a secret."""
    parts = urlsplit(base_url)
    return parts.scheme != "https" or is_loopback(parts.hostname or "")


@contextmanager
def _checking_proxy_variables() -> Iterator[None]:
    try:
        yield
    except (ImportError, ValueError, httpx2.InvalidURL):
        # Without the cause, which may quote the proxy's password.
        raise ConfigurationError(
            "HTTPS_PROXY, HTTP_PROXY, ALL_PROXY or NO_PROXY cannot be used: give a proxy as"
            " http://host:port, or install httpx2[socks] for a SOCKS proxy"
        ) from None


def timeout_of(send: Send) -> httpx2.Timeout:
    return httpx2.Timeout(
        connect=CONNECT_SECONDS, read=send.read_seconds, write=15.0, pool=POOL_SECONDS
    )


def signed(request: httpx2.Request, send: Send) -> httpx2.Request:
    """The request with the fields of its signature, which is of what httpx2 sends."""
    if send.pen is not None:
        fields = signature_headers(
            send.pen,
            request.method,
            request.url.raw_path.decode("ascii"),
            authority=request.headers["host"].lower(),
            content=send.content or b"",
        )
        request.headers.update(fields)
    return request


def lower(headers: httpx2.Headers) -> Mapping[str, str]:
    return {name.lower(): value for name, value in headers.items()}


def lost(error: httpx2.TransportError) -> Unreachable:
    """Our error for theirs. Their text names hosts and causes, never headers or bodies."""
    kind = TimedOut if isinstance(error, httpx2.TimeoutException) else Unreachable
    text = str(error) or type(error).__name__
    if isinstance(error, httpx2.ProxyError):
        text = f"the proxy between the agent and the server refused the request ({text})"
    return kind(
        f"no answer from {_origin(error)}: {text}",
        may_have_happened=not isinstance(error, _NEVER_SENT),
    )


def _origin(error: httpx2.TransportError) -> str:
    """Who was asked."""
    try:
        url = error.request.url
    except RuntimeError:  # httpx2's way to say that it knows no request
        return "the server"
    return f"{url.scheme}://{url.netloc.decode('ascii')}"
