"""DNS lookups, TCP and TLS connections, and the forward proxy, all under one deadline per request.

A connection goes to an address that the policy has checked. The URL's host name is used only for
SNI and to verify the certificate.

TLS runs over memory buffers instead of the socket, so that the deadline is checked before every
read. A socket timeout applies to a single wait, so a peer that sends a TLS record one byte at a
time could otherwise hold a read open for hours.
"""

from __future__ import annotations

import math
import re
import socket
import ssl
from base64 import b64encode
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Executor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from time import monotonic, sleep
from typing import Any, Protocol, TypeVar
from urllib.parse import unquote_to_bytes

from restante.egress.addresses import Address, parse_address
from restante.egress.errors import (
    CallFailed,
    CertificateExpired,
    EgressRefused,
    FailureCause,
    TunnelRefused,
)
from restante.egress.url import MAX_HOST_LENGTH, Target, parse_host, parse_port
from restante.semaphore import FairSemaphore, Owner

RESOLVER_THREADS = 16
LOOKUP_SECONDS = 3.0
MAX_PROXY_HEADER_BYTES = 8 * 1024
_STATUS_LINE = re.compile(rb"HTTP/1\.[01] (\d{3})(?:[ \r]|$)")

KEEPALIVE_SECONDS = 60
CHUNK_BYTES = 16 * 1024
X509_V_ERR_CERT_HAS_EXPIRED = 10  # From OpenSSL's x509_vfy.h.
MAX_CERTIFICATE_NAMES = 100
StepResult = TypeVar("StepResult")

# A resolver takes a host, a port and a timeout in seconds. It returns addresses or raises
# CallFailed.
SERVER = b"server"
"""The stand-in tenant of lookups for the server's own settings."""
Resolver = Callable[[str, int, float, bytes], Sequence[str]]
Lookup = Callable[..., list[tuple[Any, ...]]]
Clock = Callable[[], float]


class Deadline:
    """The time limit that a request's lookup, connection and exchange share. `clock` must be monotonic."""

    def __init__(self, seconds: float, clock: Clock) -> None:
        self._clock = clock
        self.restart(seconds)

    def next_timeout(self, step_seconds: float) -> float:
        """Return the timeout for the next step: `step_seconds`, or the remaining time if that is less.

        Raises:
            CallFailed: The deadline has passed.
        """
        remaining = self._end - self._clock()
        if remaining <= 0:
            raise CallFailed(FailureCause.TIMEOUT, "the request exceeded its total timeout")
        return min(step_seconds, remaining)

    def extend(self, seconds: float) -> None:
        """Postpone the deadline, to exclude time that was spent on other work."""
        self._end += seconds

    def restart(self, seconds: float) -> None:
        """Set the deadline to `seconds` from now."""
        self._end: float = self._clock() + seconds


class PooledResolver:
    """The system resolver, run in a dedicated thread pool so that lookups can time out.

    `getaddrinfo` has no timeout and can block for half a minute. The executor must use real
    threads, even under gevent. A lookup keeps its slot until it really ends, so abandoned lookups
    cannot pile up.
    """

    def __init__(
        self, executor: Executor, threads: int, *, lookup: Lookup = socket.getaddrinfo
    ) -> None:
        self._executor = executor
        self._slots = FairSemaphore(threads)
        self._lookup = lookup

    def __call__(
        self, host: str, port: int, seconds: float, tenant_id: bytes = SERVER
    ) -> Sequence[str]:
        """Return a host's IPv4 and IPv6 addresses. Raise CallFailed on an error or a timeout."""
        end, owner = monotonic() + seconds, Owner(tenant_id, host)
        if not self._slots.acquire(owner, timeout=seconds):
            raise CallFailed(FailureCause.LOOKUP, "all DNS lookup threads for this tenant are busy")
        try:
            future = self._executor.submit(self._look_up, host, port)
        except BaseException:
            self._slots.release(owner)
            raise
        future.add_done_callback(lambda _: self._slots.release(owner))
        try:
            result = future.result(timeout=max(0.0, end - monotonic()))
        except TimeoutError:
            raise CallFailed(
                FailureCause.LOOKUP, f"the DNS lookup for {host} timed out after {seconds:.1f} s"
            ) from None
        if isinstance(result, str):
            raise CallFailed(FailureCause.LOOKUP, f"the DNS lookup for {host} failed: {result}")
        return [row[4][0] for row in result]

    def _look_up(self, host: str, port: int) -> list[tuple[Any, ...]] | str:
        """Return the `getaddrinfo` rows, or the error message.

        The error is not raised, because gevent logs a traceback for every exception in a pool
        thread.
        """
        try:
            return self._lookup(host, port, type=socket.SOCK_STREAM, proto=socket.IPPROTO_TCP)
        except (OSError, UnicodeError) as error:
            return str(error)


@dataclass(frozen=True, slots=True)
class ForwardProxy:
    """The forward proxy from RESTANTE_EGRESS_PROXY, and the resolver for its host name.

    The proxy is given the checked address and never a name, so it cannot resolve a different one.
    TLS runs inside the tunnel: the proxy does not see the request, and needs no certificate.
    """

    host: str
    port: int
    resolver: Resolver
    credentials: bytes | None = field(default=None, repr=False)

    def resolve(self, deadline: Deadline) -> Iterator[Address]:
        """Yield the proxy's addresses. It is a server setting, so the policy does not apply.

        Raises:
            CallFailed: The lookup failed.
        """
        literal = parse_address(self.host)
        if literal is not None:
            yield literal
            return
        resolved = self.resolver(
            self.host, self.port, deadline.next_timeout(LOOKUP_SECONDS), SERVER
        )
        yield from filter(None, map(parse_address, resolved))


def open_tunnel(
    stream: Connection, address: Address, port: int, credentials: bytes | None = None
) -> None:
    """Ask the proxy for a tunnel to an address, with HTTP CONNECT (RFC 9110 section 9.3.6).

    Raises:
        CallFailed: The proxy did not open the tunnel, or sent data through it too early.
    """
    host = f"[{address}]" if address.version == 6 else str(address)
    authority = f"{host}:{port}"
    request = f"CONNECT {authority} HTTP/1.1\r\nHost: {authority}\r\n".encode()
    if credentials is not None:
        request += b"Proxy-Authorization: Basic %b\r\n" % b64encode(credentials)
    stream.send(request + b"\r\n")
    received = b""
    while b"\r\n\r\n" not in received:
        data = stream.receive()
        received += data
        if not data or len(received) > MAX_PROXY_HEADER_BYTES:
            raise CallFailed(
                FailureCause.CONNECT,
                f"the forward proxy sent no valid response to CONNECT {authority}",
            )
    head, _, early_data = received.partition(b"\r\n\r\n")
    status = _STATUS_LINE.match(head)
    if status is None or not status[1].startswith(b"2"):
        status_text = "a non-HTTP response" if status is None else status[1].decode()
        advice = (
            "Check the user name and password in RESTANTE_EGRESS_PROXY, which must be "
            "percent-encoded. The proxy must accept Basic authentication"
            if status_text in ("401", "407")  # Tinyproxy returns 401 for a wrong password.
            else "The proxy gets the checked IP address and never a host name. Check that it "
            "allows and can reach this address and port"
        )
        raise TunnelRefused(
            FailureCause.CONNECT,
            f"the forward proxy returned {status_text} for CONNECT {authority}. {advice}",
        )
    if early_data:  # In both TLS and HTTP, the client sends first.
        raise CallFailed(
            FailureCause.PROTOCOL, "the forward proxy sent unexpected data before the request"
        )


def parse_proxy(text: str) -> tuple[str, int, bytes | None] | None:
    """Parse a proxy's URL into a host, a port and any `user:password`. Return None if it is empty.

    Raises:
        ValueError: The text is invalid. The message is written to follow the setting's name. It
            repeats no part of the text, because any part could be a misplaced password.
    """
    if not text:
        return None
    scheme, _, authority = text.removesuffix("/").partition("://")
    login, _, place = authority.rpartition("@")
    name, _, port = place.rpartition(":")
    with suppress(EgressRefused, UnicodeError):
        user, _, password = map(unquote_to_bytes, login.partition(":"))
        if scheme.lower() == "http" and "/" not in authority and b":" not in user:
            return parse_host(name)[0], parse_port(port), user + b":" + password if login else None
    raise ValueError(
        "must have the form http://host:port or http://user:password@host:port, without a path. "
        "Percent-encode the user name and the password"
    )


@dataclass(frozen=True, slots=True)
class Certificate:
    """The peer certificate's subject alternative names (at most 100) and its expiry time in UTC."""

    names: tuple[str, ...]
    expires_at: datetime


@dataclass(frozen=True, slots=True)
class ConnectionTimeouts:
    """The timeouts for connecting and for each read or write of a handshake, in seconds."""

    connect_seconds: float = 3.0
    step_seconds: float = 5.0


class Connection(Protocol):
    """An open connection. `send` and `receive` raise CallFailed on an error or a timeout."""

    @property
    def certificate(self) -> Certificate | None:
        """The peer's certificate, or None without TLS."""
        ...

    def send(self, data: bytes) -> None:
        """Send all of `data`."""
        ...

    def receive(self) -> bytes:
        """Return the next bytes that arrive, or `b""` at the end of the stream."""
        ...

    def is_idle(self) -> bool:
        """Return whether the peer has neither closed the connection nor sent unread data."""
        ...

    def was_reset(self, wait_seconds: float) -> bool:
        """Return whether the peer has sent a TCP reset, or sends one within `wait_seconds`."""
        ...

    def close(self) -> None:
        """Close the connection. This never raises an exception."""
        ...


Connect = Callable[[Address, Target, Deadline], Connection]


def create_tls_context(ca_file: Path | None) -> ssl.SSLContext:
    """Create a TLS client context that trusts the system's certificate authorities and those in `ca_file`.

    `ssl.create_default_context()` is avoided because it writes session keys to SSLKEYLOGFILE.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.set_alpn_protocols(["http/1.1"])
    context.load_default_certs()
    if ca_file is not None:
        context.load_verify_locations(ca_file)
    return context


@dataclass(frozen=True, slots=True)
class Connector:
    """A callable that opens connections, through the forward proxy if one is set, with TLS for https."""

    context: ssl.SSLContext
    timeouts: ConnectionTimeouts
    proxy: ForwardProxy | None = None

    def __call__(self, address: Address, target: Target, deadline: Deadline) -> Connection:
        """Connect to an address. After a CallFailed with the cause CONNECT, another address may be tried."""
        # Only loopback may use http, and a proxy must not see those unencrypted requests.
        proxy = self.proxy if target.scheme == "https" else None
        tcp = self._open_tcp(address, target.port, deadline, proxy)
        try:
            if proxy is not None:
                open_tunnel(tcp, address, target.port, proxy.credentials)
            connection: Connection = tcp
            if target.scheme != "http":
                connection = _TlsConnection(tcp, self.context, target.host)
            tcp.end_handshake()
            return connection
        except BaseException:
            tcp.close()
            raise

    def _open_tcp(
        self, address: Address, port: int, deadline: Deadline, proxy: ForwardProxy | None
    ) -> _TcpConnection:
        """Open a TCP connection to the address, or to the first proxy address that accepts one."""
        if proxy is None:
            return _connect(address, port, deadline, self.timeouts)
        last_error = CallFailed(FailureCause.CONNECT, "the forward proxy's host has no IP address")
        for proxy_address in proxy.resolve(deadline):
            try:
                return _connect(proxy_address, proxy.port, deadline, self.timeouts)
            except CallFailed as error:
                if error.cause is not FailureCause.CONNECT:
                    raise
                last_error = error
        raise last_error


def _connect(
    address: Address, port: int, deadline: Deadline, timeouts: ConnectionTimeouts
) -> _TcpConnection:
    family = socket.AF_INET if address.version == 4 else socket.AF_INET6
    seconds = deadline.next_timeout(timeouts.connect_seconds)
    connection = None
    try:
        connection = socket.socket(family, socket.SOCK_STREAM)
        connection.settimeout(seconds)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # A NAT gateway can drop a connection that is silent while the endpoint works.
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        if hasattr(socket, "TCP_KEEPIDLE"):
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE_SECONDS)
        connection.connect((str(address), port))
    except OSError as error:
        if connection is not None:
            connection.close()
        raise CallFailed(
            FailureCause.CONNECT, f"could not connect to {address} port {port}: {error}"
        ) from None
    return _TcpConnection(connection, deadline, timeouts.step_seconds)


class _TcpConnection:
    """A TCP connection on which every wait is limited by the step timeout and the deadline."""

    certificate = None

    def __init__(self, connection: socket.socket, deadline: Deadline, step_seconds: float) -> None:
        self._socket = connection
        self._deadline = deadline
        self._step_seconds = step_seconds
        self._was_reset = False

    def end_handshake(self) -> None:
        """Limit the exchange only by its deadline, because a server is silent while it works."""
        self._step_seconds = math.inf

    def send(self, data: bytes) -> None:
        view = memoryview(data)
        while view:
            view = view[self._run_step(partial(self._socket.send, view[:CHUNK_BYTES])) :]

    def receive(self) -> bytes:
        return self._run_step(partial(self._socket.recv, CHUNK_BYTES))

    def is_idle(self) -> bool:
        try:
            self._socket.settimeout(0)
            self._socket.recv(1, socket.MSG_PEEK)
        except OSError as error:
            return isinstance(error, BlockingIOError)
        return False

    def was_reset(self, wait_seconds: float) -> bool:
        if self._was_reset:
            return True
        sleep(wait_seconds)  # After the end of the stream, a read no longer waits for a reset.
        return self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) != 0

    def _run_step(self, step: Callable[[], StepResult]) -> StepResult:
        with _wrap_socket_errors():
            self._socket.settimeout(self._deadline.next_timeout(self._step_seconds))
            try:
                return step()
            except ConnectionError:
                self._was_reset = True
                raise

    def close(self) -> None:
        with suppress(OSError):
            self._socket.close()


class _TlsConnection:
    """A TLS connection. The constructor performs the handshake and verifies the certificate for `name`."""

    def __init__(self, tcp: _TcpConnection, context: ssl.SSLContext, name: str) -> None:
        self._tcp = tcp
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=name)
        self._pump(self._tls.do_handshake)
        # Read the certificate now, because it may be unavailable after the peer disconnects.
        self.certificate = _read_certificate(self._tls)

    def send(self, data: bytes) -> None:
        view = memoryview(data)
        while view:
            part = view[:CHUNK_BYTES]
            view = view[self._pump(lambda part=part: self._tls.write(part)) :]  # type: ignore[misc]  # mypy cannot infer a lambda with a default.

    def receive(self) -> bytes:
        try:
            return self._pump(lambda: self._tls.read(CHUNK_BYTES))
        except _PeerClosed:
            return b""

    def is_idle(self) -> bool:
        return not self._incoming.pending and not self._tls.pending() and self._tcp.is_idle()

    def was_reset(self, wait_seconds: float) -> bool:
        return self._tcp.was_reset(wait_seconds)

    def close(self) -> None:
        self._tcp.close()

    def _pump(self, step: Callable[[], StepResult]) -> StepResult:
        """Retry a TLS operation until it completes, moving bytes between the buffers and the socket."""
        while True:
            try:
                result = step()
            except ssl.SSLWantReadError:
                self._flush()
                self._fill()
            except (ssl.SSLZeroReturnError, ssl.SSLEOFError):
                raise _PeerClosed(
                    FailureCause.TLS, "the remote server closed the connection"
                ) from None
            except ssl.SSLError as error:
                with suppress(CallFailed):
                    self._flush()  # Send the TLS alert that tells the peer why.
                note = getattr(error, "verify_message", "") or str(error)
                if getattr(error, "verify_code", None) == X509_V_ERR_CERT_HAS_EXPIRED:
                    raise CertificateExpired(FailureCause.TLS, note) from None
                raise CallFailed(FailureCause.TLS, note) from None
            else:
                self._flush()
                return result

    def _flush(self) -> None:
        if self._outgoing.pending:
            self._tcp.send(self._outgoing.read())

    def _fill(self) -> None:
        data = self._tcp.receive()
        if data:
            self._incoming.write(data)
        else:
            self._incoming.write_eof()


def _read_certificate(tls: ssl.SSLObject) -> Certificate:
    """Summarize a verified certificate for display, with a limited number of plausible host names."""
    try:
        peer_certificate = tls.getpeercert() or {}
        names = (str(pair[1]) for pair in peer_certificate.get("subjectAltName", ()))
        expires_at = datetime.fromtimestamp(
            ssl.cert_time_to_seconds(str(peer_certificate["notAfter"])), UTC
        )
    except (ValueError, KeyError, OverflowError):
        raise CallFailed(
            FailureCause.TLS, "the certificate is trusted, but its fields could not be parsed"
        ) from None
    host_names = [name for name in names if name.isascii() and len(name) <= MAX_HOST_LENGTH]
    return Certificate(tuple(host_names[:MAX_CERTIFICATE_NAMES]), expires_at.replace(tzinfo=None))


class _PeerClosed(CallFailed):
    """The remote server closed the connection."""


@contextmanager
def _wrap_socket_errors() -> Iterator[None]:
    """Convert socket errors to CallFailed."""
    try:
        yield
    except TimeoutError:
        raise CallFailed(
            FailureCause.TIMEOUT, "the remote server did not respond in time"
        ) from None
    except OSError as error:
        raise CallFailed(FailureCause.PROTOCOL, f"the connection was lost: {error}") from None
