"""HTTPS endpoints on loopback, for Restante's callbacks."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import ThreadingTCPServer
from threading import Thread

import trustme

from restante_agent.callbacks.responses import Response
from tests.support.ports import free_port

Respond = Callable[[str, str, dict[str, str], bytes], Response]
"""Takes a request's method, URL, headers and body, like `Receiver.respond`."""


class TLSEndpoint:
    """A port on loopback, its certificate, and the `settings` that let Restante call it.

    Attributes:
        extra_hosts: Loopback addresses that Restante may call besides localhost.

    """

    def __init__(self, folder: Path, *, extra_hosts: int = 0) -> None:
        self.port, self.certificate = free_port(), folder / "endpoint.pem"
        self.extra_hosts = [f"127.0.0.{2 + number}" for number in range(extra_hosts)]
        hosts = ["localhost", *self.extra_hosts]
        self._authority, authority_file = trustme.CA(), folder / "authority.pem"
        self._authority.cert_pem.write_to_path(authority_file)
        self.issue_certificate()
        self.settings = {
            "RESTANTE_EGRESS_ALLOW": ",".join(f"{host}:{self.port}" for host in hosts),
            "RESTANTE_EGRESS_CA_FILE": str(authority_file),
        }

    def issue_certificate(self, not_after: datetime | None = None) -> None:
        """Write the certificate that servers use from their next start."""
        issued = self._authority.issue_cert("localhost", *self.extra_hosts, not_after=not_after)
        issued.private_key_and_cert_chain_pem.write_to_path(self.certificate)

    def start_server(self, host: str, port: int, respond: Respond) -> ThreadingTCPServer:
        """Serve HTTP/1.1 with keep-alive and a thread per connection, in the background."""
        server = _ThreadedServer((host, port), self.certificate, respond)
        Thread(target=server.serve_forever, daemon=True).start()
        return server


class _ThreadedServer(ThreadingTCPServer):
    allow_reuse_address = daemon_threads = True
    request_queue_size = socket.SOMAXCONN

    def __init__(self, address: tuple[str, int], certificate: Path, respond: Respond) -> None:
        super().__init__(address, _RequestHandler)
        self.respond = respond
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(certificate)
        # Each connection's thread does its own handshake, so that handshakes overlap.
        self.socket = tls.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)


class _RequestHandler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: _ThreadedServer

    def handle(self) -> None:
        with suppress(OSError):  # Restante may close a connection at any time.
            super().handle()

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        url = f"https://{self.headers['Host']}{self.path}"
        content, status, headers = self.server.respond("POST", url, dict(self.headers), body)
        self.send_response_only(status)
        for name, value in {**headers, "Content-Length": str(len(content))}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(content)
