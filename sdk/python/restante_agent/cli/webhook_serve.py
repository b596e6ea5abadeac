"""The `webhook-serve` command: a webhook receiver for development, not for production."""

from __future__ import annotations

import itertools
import os
import secrets
import socket
import ssl
import sys
import threading
import time
from base64 import b64encode
from collections.abc import Callable
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from random import SystemRandom
from typing import Any, cast

import click

from restante_agent import jsontext
from restante_agent.cli.options import FILE_PATH, env_option, option_with_default
from restante_agent.cli.output import exit_with_error, preview, print_json, print_text
from restante_agent.errors import ConfigurationError, RestanteError
from restante_agent.messages import RetryPolicy
from restante_agent.urls import validate_base_url
from restante_agent.version import __version__
from restante_agent.webhook import (
    MAX_BODY_BYTES,
    ChallengeResponse,
    Delivery,
    Receiver,
    VerificationError,
    make_key_fetcher,
)
from restante_agent.webhook_adapters import combine_headers
from restante_agent.worker.loop import GIVE_UP_SECONDS


@click.command("webhook-serve")
@click.option(
    "--secret-file",
    required=True,
    type=FILE_PATH,
    help="File that contains the callback's secret. During a rotation, list both secrets, one per "
    "line and newest first. If the file does not exist, it is created with a new secret.",
)
@env_option(
    "--url",
    envvar="RESTANTE_URL",
    help="Base URL of the Restante server, whose public keys are used to verify deliveries. "
    "Without this option, deliveries are verified only with the callback's secret.",
)
@option_with_default("--host", default="127.0.0.1", help="IP address to listen on.")
@option_with_default(
    "--port", type=click.IntRange(0, 65535), default=8443, help="Port to listen on."
)
@click.option("--cert", type=FILE_PATH, help="TLS certificate (PEM). Default: serve plain HTTP.")
@click.option("--key", type=FILE_PATH, help="Private key of the certificate (PEM).")
@click.option(
    "--origin",
    help="Public origin of this receiver, such as https://hooks.example.com. Default: the Host "
    "header.",
)
@option_with_default(
    "--status",
    type=click.IntRange(200, 599),
    default=204,
    help="HTTP status for deliveries: 204 acknowledges the event, 202 lets you settle it later,"
    " and 500 causes a retry.",
)
@option_with_default(
    "--give-up",
    "give_up_seconds",
    type=click.FloatRange(0),
    default=GIVE_UP_SECONDS,
    help="At startup, exit with code 6 if the server at --url is unreachable for this many seconds.",
)
@click.option("--count", type=click.IntRange(1), help="Exit after this many deliveries.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per line.")
def webhook_serve(
    *,
    secret_file: Path,
    url: str | None,
    cert: Path | None,
    key: Path | None,
    origin: str | None,
    give_up_seconds: float,
    as_json: bool,
    **options: Any,
) -> None:
    """Run a webhook receiver for development.

    The receiver prints verified deliveries and answers the server's verification challenges. It
    responds to all other requests with 401. To receive webhooks in your own application, see
    docs/how-to/deliver-events-to-a-webhook.md.
    """
    try:
        webhook_secrets = _read_or_create_secrets(secret_file)
        jwks = None if url is None else make_key_fetcher(url)
        if jwks is not None:
            wait_for_keys(jwks, give_up_seconds)
        try:
            receiver = Receiver(webhook_secrets, jwks=jwks)
        except ValueError as error:
            raise ConfigurationError(f"{secret_file}: {error}") from None
        origin = None if origin is None else validate_base_url(origin)
        tls = _load_tls(cert, key)
        server = WebhookServer(receiver, origin=origin, tls=tls, as_json=as_json, **options)
    except RestanteError as error:
        exit_with_error(error, as_json=as_json)
    if as_json:
        print_json({"kind": "listening", "url": server.url, "checks_keys": jwks is not None})
    else:
        print_text(f"Listening at {server.url}. Press Ctrl-C to stop.")
    if tls is None:
        print_text("Serving plain HTTP. Webhooks need https, so add a TLS proxy.", stderr=True)
    if jwks is None:
        print_text(
            "Without --url (RESTANTE_URL), deliveries are verified only with the secret.",
            stderr=True,
        )
    with server:
        try:
            server.serve_forever(poll_interval=0.1)
        except KeyboardInterrupt:
            print_text(f"Received {server.deliveries} deliveries.", stderr=True)


def wait_for_keys(
    fetch: Callable[[], object],
    give_up_seconds: float,
    *,
    sleep: Callable[[float], None] = time.sleep,
    monotonic: Callable[[], float] = time.monotonic,
) -> None:
    """Fetch the server's keys once, to report a wrong URL early. Retry while the server starts."""
    policy = RetryPolicy(attempts=sys.maxsize, budget_seconds=give_up_seconds, cap_seconds=5.0)
    started_at = monotonic()
    for attempt in itertools.count(1):
        try:
            fetch()
            return
        except RestanteError as error:
            waited = monotonic() - started_at
            wait = policy.wait_before(attempt, error, waited_seconds=waited, random=SystemRandom())
            if wait is None:
                raise
            if attempt == 1:
                print_text(f"{error} Retrying for up to {give_up_seconds:g} s.", stderr=True)
            sleep(wait)


class WebhookServer(ThreadingHTTPServer):
    """Responds to deliveries with `status`, prints each request, and stops after `count` deliveries."""

    daemon_threads = True

    def __init__(
        self,
        receiver: Receiver,
        *,
        host: str,
        port: int,
        origin: str | None,
        tls: ssl.SSLContext | None,
        status: int,
        count: int | None,
        as_json: bool,
    ) -> None:
        self.receiver, self.status, self.origin = receiver, status, origin
        self._count, self._as_json, self._lock = count, as_json, threading.Lock()
        self.deliveries = 0
        try:
            family, _, _, _, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
            self.address_family = family
            self.allow_reuse_address = os.name == "posix"  # Windows would share a port in use.
            super().__init__(cast("tuple[str, int]", address[:2]), _RequestHandler)
        except OSError as error:
            raise ConfigurationError(
                f"Cannot listen on {host} port {port} ({error.strerror or error}). Check"
                " --host and --port."
            ) from error
        host, port = str(self.server_address[0]), self.server_address[1]
        self.url = f"{'https' if tls else 'http'}://{f'[{host}]' if ':' in host else host}:{port}"
        if tls is not None:  # Each connection's thread does its own handshake.
            self.socket = tls.wrap_socket(
                self.socket, server_side=True, do_handshake_on_connect=False
            )

    def report(self, kind: str, status: int, url: str, detail: Delivery | str | None) -> None:
        """Print one request. `detail` is the delivery, or the reason why the request failed."""
        now = datetime.now(UTC)
        fields = {"at": jsontext.format_timestamp(now), "kind": kind, "status": status, "url": url}
        parts = [f"{now:%H:%M:%S} {kind} {status or '-'}"]
        if isinstance(detail, Delivery):
            body = detail.body
            fields |= {"webhook_id": detail.id, "body": body}
            labels = (str(body[name]) for name in ("type", "project") if name in body)
            parts += [detail.id, *labels, preview(body.get("payload", body))]
        else:
            fields |= {} if detail is None else {"reason": detail}
            parts.append(detail or url)
        with self._lock:
            if self._as_json:
                print_json(fields)
            else:
                print_text("  ".join(parts))
            self.deliveries += kind == "delivery"
            if self._count is not None and self.deliveries >= self._count:
                threading.Thread(target=self.shutdown).start()

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Print one line instead of a traceback, for example if a peer distrusts the certificate."""
        reason = f"The connection from {client_address[0]} failed: {sys.exception()}"
        self.report("failed", 0, "", reason)


class _RequestHandler(BaseHTTPRequestHandler):
    server: WebhookServer
    server_version = f"restante-agent/{__version__}"
    timeout = 30

    @property
    def url(self) -> str:
        return (self.server.origin or f"https://{self.headers.get('Host', '')}") + self.path

    def do_POST(self) -> None:
        length = self.headers.get("Content-Length", "")
        if not length.isascii() or not length.isdigit() or int(length) > MAX_BODY_BYTES:
            self._respond("rejected", 413, f"Content-Length is missing or too large: {length!r}")
            return
        headers, body = combine_headers(self.headers.items()), self.rfile.read(int(length))
        try:
            received = self.server.receiver.receive("POST", self.url, headers, body)
        except VerificationError as error:
            self._respond("rejected", 401, str(error))
        except RestanteError as error:
            self._respond("failed", 503, str(error))
        else:
            if isinstance(received, ChallengeResponse):
                self._respond("test" if received.is_test else "challenge", 200, None, received.body)
            else:
                self._respond("delivery", self.server.status, received)

    def _respond(
        self, kind: str, status: int, detail: Delivery | str | None, body: bytes = b""
    ) -> None:
        self.send_response(status)
        if body:
            self.send_header("Content-Type", "application/json")
        if status != 204:
            self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
        self.server.report(kind, status, self.url, detail)

    def log_message(self, format: str, *args: Any) -> None:
        """Disable the access log, which `WebhookServer.report` replaces."""


def _read_or_create_secrets(path: Path) -> list[str]:
    try:
        if not path.exists():
            with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as file:
                file.write(f"whsec_{b64encode(secrets.token_bytes(32)).decode()}\n")
            print_text(
                f"Created {path}. Register the callback with the secret in this file.", stderr=True
            )
        lines = [line for line in path.read_text("utf-8-sig").splitlines() if line]
    except (OSError, UnicodeDecodeError) as error:
        raise ConfigurationError(f"The --secret-file cannot be used: {error}") from error
    if not lines:
        raise ConfigurationError(f"{path} is empty. Delete it to generate a new secret.")
    return lines


def _load_tls(cert: Path | None, key: Path | None) -> ssl.SSLContext | None:
    if cert is None and key is None:
        return None
    if cert is None or key is None:
        raise ConfigurationError("--cert and --key must be used together.")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    try:
        context.load_cert_chain(cert, key)
    except OSError as error:
        raise ConfigurationError(f"--cert or --key cannot be loaded: {error}") from error
    return context
