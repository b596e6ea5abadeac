"""Test that `restante doctor --url` detects each proxy misconfiguration."""

from __future__ import annotations

import json
import posixpath
import re
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import unquote

import pytest

from restante.storage.diagnostics import Finding, Severity
from restante_server.cli import proxy_check
from restante_server.cli.proxy_check import check_proxy

AGENT = {"RESTANTE_CLIENT_ID": "agt_1", "RESTANTE_CLIENT_SECRET": "secret"}
PROXIED = {**AGENT, "RESTANTE_TRUSTED_PROXIES": "1"}
GOOD = ("/problems", "/problems/not-found", "/metrics", "/health/ready")
BEAT = b"event: heartbeat\ndata: {}\n\n"


@dataclass
class Behaviour:
    """The behaviour of a fake proxy and the server behind it."""

    issuer: str = ""
    path: Callable[[str], str] = str
    refused_escapes: tuple[str, ...] = ()
    drops_authorization: bool = False
    drops_host: bool = False
    methods: tuple[str, ...] = ("GET", "POST", "PUT")
    largest_token: int = 16_000
    largest_body: int = 8 * 1024 * 1024
    inside: tuple[str, ...] = ("/metrics", "/health/ready")
    strips: bool = False
    stream: tuple[bytes, ...] = (b"event: ready\ndata: {}\n\n", BEAT)
    stream_fields: dict[str, str] = field(default_factory=dict)
    holds: threading.Event | None = None


class ProxyHandler(BaseHTTPRequestHandler):
    is_: Behaviour

    def tell(self, status: int, body: bytes = b"", *, ours: bool = True, **fields: str) -> None:
        self.send_response(status)
        if ours and not self.is_.strips:
            self.send_header("Restante-Version", "1")
        for name, text in fields.items():
            self.send_header(name.replace("_", "-"), text)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def answer(self) -> None:
        length = int(self.headers.get("Content-Length", 0))
        self.rfile.read(length)
        token = self.headers.get("Authorization", "")
        # `self.path` has its leading slashes merged already.
        path = self.is_.path(self.requestline.split()[1])
        if self.command not in self.is_.methods:
            self.tell(405, ours=False)
        elif length > self.is_.largest_body:
            self.tell(413, ours=False)
        elif len(token) > self.is_.largest_token:
            self.tell(400, ours=False)
        elif path in self.is_.inside or any(code in path for code in self.is_.refused_escapes):
            self.tell(404, ours=False)
        else:
            self.served(path, "" if self.is_.drops_authorization else token)

    do_GET = do_POST = do_PUT = answer  # noqa: N815 - the library's names

    def served(self, path: str, token: str) -> None:
        """Respond as Restante would."""
        if path.endswith("/subscribe"):
            self.streamed()
        elif path == "/oauth/token":
            self.tell(200, b'{"access_token": "t"}')
        elif path.startswith("/.well-known/"):
            self.tell(200, json.dumps({"issuer": self.is_.issuer}).encode())
        elif path == "/sign-in":
            self.tell(421 if self.is_.drops_host else 200)
        elif path.startswith("/api/"):
            self.tell(401, WWW_Authenticate='Bearer error="invalid_token"' if token else "Bearer")
        else:
            self.tell(200 if unquote(path) in GOOD else 404)

    def streamed(self) -> None:
        if self.is_.holds is not None:
            self.is_.holds.wait(20)
        self.send_response(200)
        for name, text in self.is_.stream_fields.items():
            self.send_header(name, text)
        self.end_headers()
        for part in self.is_.stream:
            self.wfile.write(part)
            self.wfile.flush()

    def log_message(self, *args: object) -> None:
        pass


@contextmanager
def fake_proxy(behaviour: Behaviour) -> Iterator[str]:
    handler = type("Here", (ProxyHandler,), {"is_": behaviour})
    server = ThreadingHTTPServer(("127.0.0.1", 0), handler)
    threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
    url = f"http://127.0.0.1:{server.server_port}"
    behaviour.issuer = behaviour.issuer or url
    try:
        yield url
    finally:
        server.shutdown()
        server.server_close()


def run_check(behaviour: Behaviour, *, environ: dict[str, str] | None = None) -> list[Finding]:
    with fake_proxy(behaviour) as url:
        return list(check_proxy(url, environ or PROXIED, patient=True))


def test_good_proxy_has_no_findings() -> None:
    assert run_check(Behaviour()) == []


def test_loopback_is_checked_without_the_forward_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("http_proxy", "https_proxy"):
        monkeypatch.setenv(name, "http://proxy.invalid:3128")
    monkeypatch.setenv("no_proxy", "other.invalid")
    assert run_check(Behaviour()) == []
    (finding,) = check_proxy("https://127.0.0.1:9", {})
    assert "Connection refused" in finding.message


def merged(path: str) -> str:
    return re.sub("//+", "/", path)


def resolved(path: str) -> str:
    return path if "%" in path or "?" in path else posixpath.normpath(path)


def decoded(path: str) -> str:
    return posixpath.normpath(unquote(path)) if "%2e" in path else path


def encoded_again(path: str) -> str:
    return path.replace("%", "%25")


@pytest.mark.parametrize(
    ("behaviour", "subject", "remedy"),
    [
        (Behaviour(strips=True), "url", "no Restante-Version header"),
        (Behaviour(issuer="https://other.example.com"), "public_url", "clients must use that URL"),
        (Behaviour(drops_host=True), "host", "$http_host"),
        (Behaviour(drops_authorization=True), "authorization", "forward it unchanged"),
        (Behaviour(largest_token=4_000), "header_size", "large_client_header_buffers"),
        (Behaviour(methods=("GET", "POST")), "methods", "forward all HTTP methods"),
        (Behaviour(path=merged), "paths", "must not merge slashes"),
        (Behaviour(path=resolved), "paths", "resolve dot segments"),
        (Behaviour(path=decoded), "paths", "decode paths"),
        (Behaviour(path=encoded_again), "paths", "nocanon"),
        (Behaviour(refused_escapes=("%2F",)), "paths", "AllowEncodedSlashes NoDecode"),
        (Behaviour(refused_escapes=("%25",)), "paths", "memory keys"),
        (Behaviour(refused_escapes=("%3F",)), "paths", "memory keys"),
        (Behaviour(largest_body=1024 * 1024), "body_size", "client_max_body_size"),
        (Behaviour(inside=("/health/ready",)), "private_paths", "404"),
        (Behaviour(inside=("/metrics",)), "private_paths", "404"),
        (Behaviour(stream_fields={"Content-Encoding": "gzip"}), "streams", "gzip off"),
        (Behaviour(stream=(b"event: ready\n\n",)), "idle_timeout", "proxy_read_timeout"),
    ],
)
def test_misconfigured_proxy_is_reported_with_a_fix(
    behaviour: Behaviour, subject: str, remedy: str
) -> None:
    (finding,) = run_check(behaviour)
    assert finding.subject == subject
    assert remedy in finding.message


def test_buffered_stream_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(proxy_check, "FIRST_FRAME_SECONDS", 0.2)
    holds = threading.Event()
    try:
        (finding,) = run_check(Behaviour(holds=holds))
    finally:
        holds.set()
    assert finding.subject == "streams"
    assert "proxy_buffering off" in finding.message


def test_stream_check_is_skipped_without_credentials() -> None:
    (finding,) = run_check(Behaviour(), environ={"RESTANTE_TRUSTED_PROXIES": "1"})
    assert (finding.level, finding.subject) == (Severity.NOTE, "streams")


def test_rejected_credentials_are_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ProxyHandler, "do_POST", lambda self: self.tell(401))
    found = [finding.subject for finding in run_check(Behaviour())]
    assert found == ["streams"]


def test_internal_routes_are_allowed_on_loopback_without_a_proxy() -> None:
    shown = Behaviour(inside=())
    assert run_check(shown, environ=AGENT) == []


def test_unreachable_url_is_fatal() -> None:
    with fake_proxy(Behaviour()) as url:
        pass
    (finding,) = check_proxy(url, {})
    assert (finding.level, finding.subject) == (Severity.FATAL, "url")


@pytest.mark.parametrize(
    "url", ["mail.example", "http://[", "http://u:sesame@127.0.0.1:1", "file:///"]
)
def test_invalid_url_is_reported_without_its_password(url: str) -> None:
    (finding,) = check_proxy(url, {})
    assert (finding.level, finding.subject) == (Severity.FATAL, "url")
    assert "sesame" not in finding.message
