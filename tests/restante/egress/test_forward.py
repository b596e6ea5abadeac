"""Test calls through a forward proxy, which receives only the checked address."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from ipaddress import ip_address
from pathlib import Path

import pytest
import trustme
from pydantic import ValidationError

from restante.egress.client import Egress
from restante.egress.connection import (
    ConnectionTimeouts,
    Connector,
    ForwardProxy,
    create_tls_context,
    open_tunnel,
    parse_proxy,
)
from restante.egress.errors import CallFailed, EgressRefused, FailureCause
from restante.egress.explain import explain_connection
from restante.egress.policy import Allowlist, Policy, Purpose
from restante_server.config import Settings
from restante_server.extensions import make_egress
from tests.restante.egress.canned import OK, FakeResolver
from tests.restante.egress.servers import NAME, TlsServer, saying, serving
from tests.support.ports import free_port
from tests.support.processes import Process
from tests.support.programs import debian
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.waiting import wait_until


@dataclass
class RecordingProxy:
    """A fake proxy that records requests and sends a fixed response."""

    port: int
    said: bytes = b"HTTP/1.1 200 Connection established\r\n\r\n"
    heads: list[bytes] = field(default_factory=list)


def _serve(listener: socket.socket, proxy: RecordingProxy) -> None:
    with listener.accept()[0] as client:
        head = b""
        while b"\r\n\r\n" not in head:
            head += client.recv(4096)
        proxy.heads.append(head)
        client.sendall(proxy.said)
        if b" 200 " not in proxy.said:
            return
        host, port = head.split()[1].decode().rsplit(":", 1)
        with socket.create_connection((host, int(port))) as there:
            back = threading.Thread(target=_pass_on, args=(there, client), daemon=True)
            back.start()
            _pass_on(client, there)
            back.join(10)


def _pass_on(source: socket.socket, sink: socket.socket) -> None:
    try:
        while data := source.recv(65536):
            sink.sendall(data)
        sink.shutdown(socket.SHUT_WR)
    except OSError:
        pass


@contextmanager
def proxied(said: bytes | None = None) -> Iterator[RecordingProxy]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        proxy = RecordingProxy(listener.getsockname()[1])
        if said is not None:
            proxy.said = said
        threading.Thread(target=_serve, args=(listener, proxy), daemon=True).start()
        yield proxy


def egress(server: TlsServer, ca_file: Path, proxy: RecordingProxy, names: FakeResolver) -> Egress:
    """Return a client that uses the proxy. The proxy's name is resolved separately."""
    allowed = Allowlist(hosts=frozenset({(NAME, server.port)}))
    forward = ForwardProxy("squid", proxy.port, FakeResolver([["127.0.0.1"]]))
    dial = Connector(create_tls_context(ca_file), ConnectionTimeouts(), proxy=forward)
    return Egress(Policy(allowlist=allowed), resolver=names, connect=dial)


def test_proxy_connects_to_the_checked_address(authority: trustme.CA, ca_file: Path) -> None:
    names = FakeResolver([["127.0.0.1"], ["127.0.0.2"]])
    with serving(authority, saying(OK)) as server, proxied() as proxy:
        got = egress(server, ca_file, proxy, names).send(
            "POST", server.url, headers={"X-Secret": "b"}, body=b"x" * 100_000
        )
    assert (got.status, got.body, str(got.address)) == (200, b"ok", "127.0.0.1")
    place = f"127.0.0.1:{server.port}"
    assert proxy.heads == [f"CONNECT {place} HTTP/1.1\r\nHost: {place}\r\n\r\n".encode()]
    assert server.names == [NAME]
    assert names.asked == [NAME]


def test_proxy_setting_is_used_for_calls(
    authority: trustme.CA, ca_file: Path, tmp_path: Path
) -> None:
    with serving(authority, saying(OK), name="127.0.0.1") as server, proxied() as proxy:
        place = f"127.0.0.1:{server.port}"
        settings = Settings(
            instance=tmp_path,
            egress_allow=place,
            egress_ca_file=ca_file,
            egress_proxy=f"http://127.0.0.1:{proxy.port}",
        )
        got = make_egress(settings).send("POST", f"https://{place}/hook", headers={}, body=b"x")
    assert got.status == 200
    assert [head.split()[1].decode() for head in proxy.heads] == [place]


def test_refused_url_never_reaches_the_proxy(authority: trustme.CA, ca_file: Path) -> None:
    with serving(authority, saying(OK)) as server, proxied() as proxy:
        client = egress(server, ca_file, proxy, FakeResolver([["169.254.169.254"]]))
        with pytest.raises(EgressRefused):
            client.send("POST", server.url, headers={}, body=b"x")
    assert proxy.heads == []


@pytest.mark.parametrize(
    ("said", "cause"),
    [
        (b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n", FailureCause.CONNECT),
        (b"HTTP/1.1 302 Found\r\nLocation: http://127.0.0.1/\r\n\r\n", FailureCause.CONNECT),
        (b"HTTP/1.1 2\r\n\r\n", FailureCause.CONNECT),
        (b"SSH-2.0-squid\r\n\r\n", FailureCause.CONNECT),
        (b"", FailureCause.CONNECT),
        (b"HTTP/1.1 502 " + b"x" * 20_000, FailureCause.CONNECT),
        (b"HTTP/1.1 204 OK\r\n\r\nearly", FailureCause.PROTOCOL),
    ],
)
def test_proxy_error_fails_the_call(
    authority: trustme.CA, ca_file: Path, said: bytes, cause: FailureCause
) -> None:
    with serving(authority, saying(OK)) as server, proxied(said) as proxy:
        client = egress(server, ca_file, proxy, FakeResolver([["127.0.0.1"]]))
        with pytest.raises(CallFailed) as failed:
            client.send("POST", server.url, headers={}, body=b"secret")
    assert failed.value.cause is cause
    assert server.requests == []


def test_ipv6_address_is_bracketed_in_connect() -> None:
    class Wire:
        sent = b""

        def send(self, data: bytes) -> None:
            self.sent += data

        def receive(self) -> bytes:
            return b"HTTP/1.1 200 OK\r\n\r\n"

    wire = Wire()
    open_tunnel(wire, ip_address("2001:db8::1"), 443)
    assert wire.sent == b"CONNECT [2001:db8::1]:443 HTTP/1.1\r\nHost: [2001:db8::1]:443\r\n\r\n"


def test_unreachable_proxy_is_a_connect_failure(ca_file: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        gone = listener.getsockname()[1]
    client = egress(TlsServer(443), ca_file, RecordingProxy(gone), FakeResolver([["127.0.0.1"]]))
    with pytest.raises(CallFailed) as failed:
        client.send("GET", f"https://{NAME}:443/", headers={})
    assert failed.value.cause is FailureCause.CONNECT


@pytest.mark.parametrize("text", ["http://squid:3128", "HTTP://squid:3128/"])
def test_parse_proxy_returns_host_and_port(text: str) -> None:
    assert parse_proxy(text) == ("squid", 3128, None)
    assert parse_proxy("http://[fd00::7]:3128") == ("fd00::7", 3128, None)
    assert parse_proxy("") is None


@pytest.mark.parametrize(
    "text",
    [
        *("squid:3128", "https://squid:3128", "http://squid"),
        *("http://squid:3128/path", "http://squid:0", "http://:3128", "socks5://squid:1080"),
        *("http://user:hunter2", "http://user:hunter2@squid", "http://user:hunter2/@squid:1"),
        *("user:hunter2@squid:3128", "http://user:hunter2:3128", "http://u%3A:hunter2@squid:1"),
    ],
)
def test_invalid_proxy_setting_prevents_startup(text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RESTANTE_EGRESS_PROXY", text)
    with pytest.raises(ValidationError, match=r"http://host:port") as refused:
        Settings()
    assert "hunter2" not in str(refused.value)


def test_credentials_are_percent_decoded() -> None:
    parsed = parse_proxy("http://corp%5Cann:p%40ss:%2F%C3%A4+@squid:3128")
    assert parsed == ("squid", 3128, "corp\\ann:p@ss:/ä+".encode())


@pytest.mark.parametrize(("status", "advice"), [(403, "never a host name"), (407, "password")])
def test_refused_tunnel_has_advice(ca_file: Path, status: int, advice: str) -> None:
    with proxied(b"HTTP/1.1 %d No\r\n\r\n" % status) as proxy:
        client = egress(TlsServer(443), ca_file, proxy, FakeResolver([["127.0.0.1"]]))
        finding = explain_connection(f"https://{NAME}/", client, purpose=Purpose.CALLBACK)
    assert (advice in finding.why, finding.remedy) == (True, None)


@pytest.fixture
def tinyproxy_port(tmp_path: Path) -> Iterator[int]:
    program, port, config = skip_if_unavailable(debian.tinyproxy), free_port(), tmp_path / "conf"
    config.write_text(f"Port {port}\nListen 127.0.0.1\nBasicAuth user hunter2\n")
    proxy = Process([*program, "-d", "-c", config], log=tmp_path / "output")
    try:
        wait_until(lambda: "Accepting connections" in proxy.tail(), "Tinyproxy to listen")
        yield port
    finally:
        proxy.kill_group()


@pytest.mark.slow
@pytest.mark.parametrize("login", ["user:hunter%32@", "user:hunter3@", ""])
def test_real_proxy_needs_the_password(
    authority: trustme.CA, ca_file: Path, tmp_path: Path, tinyproxy_port: int, login: str
) -> None:
    with serving(authority, saying(OK), name="127.0.0.1") as server:
        place, proxy = f"127.0.0.1:{server.port}", f"http://{login}127.0.0.1:{tinyproxy_port}"
        settings = Settings(
            instance=tmp_path, egress_allow=place, egress_ca_file=ca_file, egress_proxy=proxy
        )
        client = make_egress(settings)
        try:
            outcome = str(client.send("POST", f"https://{place}/", headers={}, body=b"x").status)
        except CallFailed as error:
            outcome = error.note
    assert outcome == "200" if "%32" in login else "user name and password" in outcome
    assert "hunter" not in repr([outcome, settings, settings.model_dump(), client.connect])
    assert "authorization" not in repr(server.requests).lower()
