"""Test real connections: the checked address, TLS names and deadlines."""

from __future__ import annotations

import socket
import ssl
import threading
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import pytest
import trustme

from restante.egress.connection import (
    ConnectionTimeouts,
    Connector,
    Deadline,
    _TcpConnection,
    _TlsConnection,
    create_tls_context,
)
from restante.egress.errors import CallFailed, EgressRefused, FailureCause
from restante.egress.url import parse_url
from tests.restante.egress.canned import OK, FakeResolver
from tests.restante.egress.servers import NAME, egress_to, saying, serving
from tests.support.clock import FakeClock


def test_connects_to_checked_address_with_url_host_as_sni(
    authority: trustme.CA, ca_file: Path
) -> None:
    names = FakeResolver([["127.0.0.1"], ["127.0.0.2"]])
    with serving(authority, saying(OK)) as server:
        egress = egress_to(server, ca_file=ca_file, names=names)
        got = egress.send("POST", server.url, headers={"X-A": "b"}, body=b"x" * 300_000)
    assert (got.status, got.body, str(got.address)) == (200, b"ok", "127.0.0.1")
    assert server.names == [NAME]
    (request,) = server.requests
    assert request.startswith(f"POST /hook HTTP/1.1\r\nHost: {NAME}:{server.port}\r\n".encode())
    assert request.endswith(b"\r\n\r\n" + b"x" * 300_000)
    assert names.asked == [NAME]
    assert got.certificate is not None
    assert got.certificate.names == (NAME,)
    assert got.certificate.expires_at > datetime(2026, 1, 1)


def test_allowlisted_literal_is_verified_as_ip_address(
    authority: trustme.CA, ca_file: Path
) -> None:
    with serving(authority, saying(OK), name="127.0.0.1") as server:
        target = parse_url(f"https://127.0.0.1:{server.port}/")
        dialler = Connector(create_tls_context(ca_file), ConnectionTimeouts())
        line = dialler(ip_address("127.0.0.1"), target, Deadline(10, FakeClock()))
        line.close()
        other = parse_url(f"https://127.0.0.2:{server.port}/")
        with pytest.raises(CallFailed) as failed:
            dialler(ip_address("127.0.0.1"), other, Deadline(10, FakeClock()))
    assert failed.value.cause is FailureCause.TLS


def certificates() -> dict[str, dict[str, object]]:
    past = datetime.now(UTC) - timedelta(days=1)
    return {
        "another name": {"name": "other.example.com"},
        "a name above": {"name": "example.com"},
        "expired": {"not_after": past, "not_before": past - timedelta(days=1)},
    }


@pytest.mark.parametrize("kind", certificates())
def test_invalid_certificate_fails_the_call(
    authority: trustme.CA, ca_file: Path, kind: str
) -> None:
    certificate = certificates()[kind]
    with (
        serving(authority, saying(OK), **certificate) as server,
        pytest.raises(CallFailed) as failed,
    ):
        egress_to(server, ca_file=ca_file).send("POST", server.url, headers={}, body=b"secret")
    assert failed.value.cause is FailureCause.TLS
    assert server.requests == []


def test_unknown_ca_is_not_trusted(authority: trustme.CA) -> None:
    with serving(authority, saying(OK)) as server, pytest.raises(CallFailed) as failed:
        egress_to(server, ca_file=None).send("GET", server.url, headers={})
    assert failed.value.cause is FailureCause.TLS
    assert server.requests == []


def test_ca_file_adds_to_system_cas(ca_file: Path) -> None:
    alone, both = create_tls_context(None), create_tls_context(ca_file)
    assert both.cert_store_stats()["x509_ca"] == alone.cert_store_stats()["x509_ca"] + 1
    assert both.check_hostname
    assert both.verify_mode is ssl.CERT_REQUIRED


def test_system_cas_are_trusted(
    authority: trustme.CA, ca_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", str(ca_file))  # tells OpenSSL where the system's CAs are
    with serving(authority, saying(OK)) as server:
        assert egress_to(server, ca_file=None).send("GET", server.url, headers={}).ok


def test_environment_variables_are_ignored(
    authority: trustme.CA, ca_file: Path, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    keys = tmp_path / "keys"
    for name in ("HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY"):
        monkeypatch.setenv(name, "http://127.0.0.1:1")
        monkeypatch.setenv(name.lower(), "http://127.0.0.1:1")
    monkeypatch.delenv("NO_PROXY", raising=False)
    monkeypatch.setenv("SSLKEYLOGFILE", str(keys))
    with serving(authority, saying(OK)) as server:
        assert egress_to(server, ca_file=ca_file).send("GET", server.url, headers={}).ok
    assert not keys.exists()


def test_redirect_is_not_followed_and_large_body_is_truncated(
    authority: trustme.CA, ca_file: Path
) -> None:
    response = b"HTTP/1.1 307 X\r\nLocation: /elsewhere\r\n\r\n" + b"x" * 1_000_000
    with serving(authority, saying(response)) as server:
        got = egress_to(server, ca_file=ca_file).send("POST", server.url, headers={}, body=b"{}")
    assert (got.status, len(got.body), got.truncated) == (307, 4096, True)
    assert len(server.requests) == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("raw", "body"),
    [
        (b"HTTP/1.0 200 OK\r\n\r\nok", b"ok"),
        (b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n", b""),
        (b"HTTP/1.1 200 OK\r\nContent-Length: -1\r\n\r\n", None),
        (b"HTTP/1.1 200 OK\r\nContent-Le", None),
        (b"", None),
    ],
)
@pytest.mark.parametrize("notified", [False, True])
def test_response_is_read_with_or_without_close_notify(
    authority: trustme.CA, ca_file: Path, raw: bytes, body: bytes | None, *, notified: bool
) -> None:
    def leaving(line: ssl.SSLSocket) -> None:
        line.sendall(raw)
        if notified:
            line.unwrap()

    with serving(authority, leaving) as server:
        egress = egress_to(server, ca_file=ca_file)
        if body is None:
            with pytest.raises(CallFailed):
                egress.send("POST", server.url, headers={})
            return
        got = egress.send("POST", server.url, headers={})
    assert (got.status, got.body) == (200, body)
    assert got.certificate is not None
    assert got.certificate.names == (NAME,)


def test_certificate_names_are_capped_at_100(authority: trustme.CA, ca_file: Path) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert(NAME, *(f"n{i}.example.com" for i in range(150))).configure_cert(context)
    wire = _TcpConnection(SlowTlsSocket(context, FakeClock()), Deadline(30, FakeClock()), 5.0)  # type: ignore[arg-type]  # what a socket does here
    certificate_info = _TlsConnection(wire, create_tls_context(ca_file), NAME).certificate
    assert certificate_info.names[0] == NAME
    assert len(certificate_info.names) == 100


def test_silent_peer_times_out(authority: trustme.CA, ca_file: Path) -> None:
    left = threading.Event()
    with serving(authority, lambda _: left.wait(10) and None) as server:
        egress = egress_to(server, ca_file=ca_file)
        with pytest.raises(CallFailed) as failed:
            egress.send("POST", server.url, headers={}, total_seconds=0.5)
        left.set()
    assert failed.value.cause is FailureCause.TIMEOUT


@pytest.mark.parametrize("limit", [{"total_seconds": 3600}, {"response_seconds": 3600}], ids=str)
def test_response_may_take_all_of_the_remaining_time(
    authority: trustme.CA, ca_file: Path, monkeypatch: pytest.MonkeyPatch, limit: dict[str, Any]
) -> None:
    timeouts, receive = [], _TcpConnection.receive

    def record_timeout(connection: _TcpConnection) -> bytes:
        data = receive(connection)
        timeouts.append(connection._socket.gettimeout())
        return data

    monkeypatch.setattr(_TcpConnection, "receive", record_timeout)
    with serving(authority, saying(OK)) as server:
        egress_to(server, ca_file=ca_file).send("POST", server.url, headers={}, **limit)
    assert timeouts[0] <= 60  # The handshake keeps its short limit.
    assert timeouts[-1] > 3000


def test_closed_port_fails_to_connect(authority: trustme.CA, ca_file: Path) -> None:
    with serving(authority, saying(OK)) as server:
        pass
    with pytest.raises(CallFailed) as failed:
        egress_to(server, ca_file=ca_file).send("POST", server.url, headers={})
    assert failed.value.cause is FailureCause.CONNECT


def test_loopback_is_not_dialled_unless_it_is_allowed(authority: trustme.CA, ca_file: Path) -> None:
    with serving(authority, saying(OK)) as server:
        egress = egress_to(server, ca_file=ca_file)
        with pytest.raises(EgressRefused):
            egress.send("POST", "https://other.example.com/", headers={})
    assert server.requests == []


def test_plain_http_to_an_issuer_on_loopback() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        target = parse_url(f"http://127.0.0.1:{listener.getsockname()[1]}/")
        line = Connector(create_tls_context(None), ConnectionTimeouts())(
            ip_address("127.0.0.1"), target, Deadline(10, FakeClock())
        )
        peer, _ = listener.accept()
        with peer:
            line.send(b"ask")
            assert peer.recv(10) == b"ask"
            peer.sendall(b"answer")
            assert line.receive() == b"answer"
        assert line.receive() == b""
        assert line.certificate is None
        line.close()


def test_peer_that_never_reads_times_out() -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs, pytest.raises(CallFailed) as failed:
        _TcpConnection(ours, Deadline(10, FakeClock()), 0.05).send(b"x" * 10_000_000)
    assert failed.value.cause is FailureCause.TIMEOUT


class SlowTlsSocket:
    """A socket whose peer is a TLS server in memory that sends a byte a second, or all at once."""

    def __init__(self, context: ssl.SSLContext, clock: FakeClock) -> None:
        self._clock = clock
        self._to_peer, self._from_peer = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._peer = context.wrap_bio(self._to_peer, self._from_peer, server_side=True)
        self.slow = False
        self.waits: list[float] = []
        self._unsent = b""

    def settimeout(self, seconds: float) -> None:
        self.waits.append(seconds)

    def send(self, data: memoryview) -> int:
        return self._to_peer.write(data)

    def recv(self, size: int) -> bytes:
        if not self._unsent:
            try:
                self._peer.do_handshake()
                self._peer.write(b"x" * 1000)
            except ssl.SSLWantReadError:
                pass
            self._unsent = self._from_peer.read()
        size = 1 if self.slow else size
        self._clock.now += self.slow
        part, self._unsent = self._unsent[:size], self._unsent[size:]
        return part

    def close(self) -> None:
        pass


def hear(dribble: SlowTlsSocket, wire: _TcpConnection, context: ssl.SSLContext) -> None:
    line = _TlsConnection(wire, context, NAME)
    dribble.slow = True
    while line.receive():
        pass


@pytest.mark.parametrize("when", ["handshake", "answer"])
def test_slow_tls_record_hits_the_overall_deadline(
    authority: trustme.CA, ca_file: Path, when: str
) -> None:
    """Each read is quick but no TLS record completes, so a per-read timeout would never fire."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert(NAME).configure_cert(context)
    clock = FakeClock()
    dribble = SlowTlsSocket(context, clock)
    wire = _TcpConnection(dribble, Deadline(30, clock), 5.0)  # type: ignore[arg-type]  # what a socket does here
    dribble.slow = when == "handshake"
    began = clock.now
    with pytest.raises(CallFailed) as failed:
        hear(dribble, wire, create_tls_context(ca_file))
    assert failed.value.cause is FailureCause.TIMEOUT
    assert clock.now - began == 30
    assert max(dribble.waits) == 5
    assert min(dribble.waits) == 1
