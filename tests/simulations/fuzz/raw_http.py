"""Malformed HTTP that no client library would send, built as raw bytes."""

from __future__ import annotations

import random
import re
import socket
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass

SMUGGLED = "zq7x-smuggled"
MIB = 1024 * 1024
REJECTED = frozenset({0, 400, 401, 403, 404, 405, 411, 413, 414, 415, 417, 422, 431, 501, 505})
"""Statuses that reject a request. 0 means that the server disconnected without a response."""


@dataclass(frozen=True, slots=True)
class RawClient:
    """Sends raw bytes to a server. `token` must allow publishing."""

    host: str
    port: int
    token: str
    timeout_seconds: float = 30.0

    def connect(self) -> socket.socket:
        """Open a new connection."""
        return socket.create_connection((self.host, self.port), timeout=self.timeout_seconds)

    def send(self, data: bytes) -> bytes:
        """Return all bytes received until the server disconnects. Raises TimeoutError otherwise."""
        received = b""
        with self.connect() as connection:
            try:
                connection.sendall(data)
                connection.shutdown(socket.SHUT_WR)  # Tell the server not to wait for more.
                while chunk := connection.recv(65_536):
                    received += chunk
            except TimeoutError:
                raise
            except OSError:  # The server disconnected before it had read everything.
                pass
        return received

    def head(self, target: str, *headers: str, method: str = "POST", close: bool = True) -> bytes:
        """Build a valid request line and headers, followed by the given extra headers."""
        lines = [
            f"{method} {target} HTTP/1.1",
            f"Host: {self.host}:{self.port}",
            f"Authorization: Bearer {self.token}",
            *(["Connection: close"] if close else []),
            *(["Content-Type: application/json"] if method == "POST" else []),
            *headers,
        ]
        return "\r\n".join([*lines, "", ""]).encode("latin-1")


def parse_statuses(received: bytes) -> list[int]:
    """Return the status of every response in the received bytes."""
    return [int(status) for status in re.findall(rb"HTTP/1\.[01] (\d{3}) ", received)]


def bad_chunked_requests(client: RawClient, target: str) -> Iterator[bytes]:
    """Yield requests with malformed or excessive chunked encoding."""
    head = client.head(target, "Transfer-Encoding: chunked")
    for chunks in (
        b"ZZ\r\n{}\r\n0\r\n\r\n",
        b"-2\r\n{}\r\n0\r\n\r\n",
        b"0x2\r\n{}\r\n0\r\n\r\n",
        b"2_0\r\n{}\r\n0\r\n\r\n",
        b" 2\r\n{}\r\n0\r\n\r\n",
        b"2\n{}\n0\n\n",
        b"2\r\n{}XX0\r\n\r\n",
        b"2\r\n{}\r\n0\r\nContent-Length: 5\r\n\r\n",
        b"F" * 17 + b"\r\n{}\r\n0\r\n\r\n",
        b"F" * 100_000 + b"\r\n{}\r\n0\r\n\r\n",
        b"2;" + b"a=b;" * 100_000 + b"\r\n{}\r\n0\r\n\r\n",
        b"2\r\n{}\r\n0\r\n" + b"X-T: 1\r\n" * 50_000 + b"\r\n",
        b"1\r\n{\r\n" * 300_000 + b"0\r\n\r\n",
        b"\r\n\r\n",
        b"2\x00\r\n{}\r\n0\r\n\r\n",
    ):
        yield head + chunks


def bad_request_heads(client: RawClient, target: str) -> Iterator[bytes]:
    """Yield requests with malformed or oversized request lines and headers."""
    host = f"Host: {client.host}:{client.port}"
    start = f"GET {target} HTTP/1.1\r\n{host}\r\nConnection: close\r\n"
    for headers in (
        "X-A: 1\r\n" * 10_000,
        "X-A: " + "a" * 1_000_000 + "\r\n",
        "A" * 1_000_000,
        "Cookie: a=b\r\n" * 90 + "Cookie: " + "a=b; " * 100_000 + "\r\n",
        f"{host}\r\n",
        "X A: 1\r\n",
        "X-A : 1\r\n",
        " X-A: 1\r\n",
        "X-A: 1\r\n folded\r\n",
        ": 1\r\n",
        "X-A\r\n",
        "X-A: a\x00b\r\n",
        "X-A: a\rb\r\n",
        "X\xff: 1\r\n",
        "Content-Length: 5\r\nContent-Length: 6\r\n",
        "Content-Length: +5\r\n",
        "Content-Length: 5, 5\r\n",
        "Content-Length: \u00b2\r\n",
        "Transfer-Encoding: chunked, identity\r\n",
        "Transfer-Encoding: gzip, chunked\r\n",
        "Expect: 200-maybe\r\n",
        "Upgrade: h2c\r\nConnection: Upgrade, HTTP2-Settings\r\nHTTP2-Settings: AAAA\r\n",
    ):
        yield f"{start}{headers}\r\n".encode("latin-1")
    for lines in (
        f"GET {'/' + 'a' * 100_000} HTTP/1.1\r\n{host}\r\n\r\n",
        f"GET {target} HTTP/9.9\r\n{host}\r\n\r\n",
        f"GET {target}\r\n\r\n",
        f"G\x00T {target} HTTP/1.1\r\n{host}\r\n\r\n",
        f"GET  {target}  HTTP/1.1\r\n{host}\r\n\r\n",
        f"GET http://evil.example{target} HTTP/1.1\r\n{host}\r\nConnection: close\r\n\r\n",
        f"CONNECT evil.example:443 HTTP/1.1\r\n{host}\r\nConnection: close\r\n\r\n",
        f"OPTIONS * HTTP/1.1\r\n{host}\r\nConnection: close\r\n\r\n",
        f"{'M' * 10_000} / HTTP/1.1\r\n{host}\r\n\r\n",
        f"GET {target}#x HTTP/1.1\r\n{host}\r\nConnection: close\r\n\r\n",
        f"GET {target}\tx HTTP/1.1\r\n{host}\r\nConnection: close\r\n\r\n",
        "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        "\r\n" * 10_000,
    ):
        yield lines.encode("latin-1")
    yield b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + bytes(500)
    yield bytes(range(256)) * 100


def smuggling_requests(client: RawClient, target: str) -> Iterator[bytes]:
    """Yield requests that hide a second request, to which the server must not respond."""
    inner = client.head("/health/live", f"X-Request-Id: {SMUGGLED}", method="GET")
    for headers, body in (
        (("Content-Length: 5", "Transfer-Encoding: chunked"), b"0\r\n\r\n"),
        (("Transfer-Encoding: chunked", "Content-Length: 5"), b"0\r\n\r\n"),
        (("Transfer-Encoding: chunked", "Transfer-Encoding: identity"), b"0\r\n\r\n"),
        (("Transfer-Encoding: xchunked", "Content-Length: 0"), b"0\r\n\r\n"),
        (("Transfer-Encoding : chunked", "Content-Length: 0"), b""),
        (("Transfer-Encoding:\x0bchunked", "Content-Length: 0"), b""),
        (("Content-Length: 0", f"Content-Length: {len(inner)}"), b""),
        (("Content-Length: 0\x00",), b""),
        (("Content-Length: 00000000000000000000000x",), b""),
        (("Transfer-Encoding: chunked",), b"0\r\nX: y\n\r\n\r\n"),
        (("Content_Length: 0", "Transfer-Encoding: chunked"), b"zz\r\n"),
    ):
        yield client.head(target, *headers, close=False) + body + inner


def pipelined_requests(
    client: RawClient, rng: random.Random, count: int
) -> tuple[bytes, list[str]]:
    """Return several requests as one byte string, and their request ids in order."""
    ids = [f"pipelined-{number}-{rng.getrandbits(32):x}" for number in range(count)]
    pieces = []
    for number, name in enumerate(ids):
        close = number == count - 1
        header = f"X-Request-Id: {name}"
        if rng.random() < 0.3:
            body = b'{"limit":1,"x":' + b"1" * rng.randrange(1, 3_000) + b"}"
            pieces.append(
                client.head("/api/v1/events", header, f"Content-Length: {len(body)}", close=close)
            )
            pieces.append(body)
        else:
            target = rng.choice(("/health/live", "/nowhere", "/api/v1/events/evt_x"))
            pieces.append(client.head(target, header, method="GET", close=close))
    return b"".join(pieces), ids


def open_slow_bodies(
    client: RawClient, target: str, count: int, stack: ExitStack
) -> list[socket.socket]:
    """Start requests that send only the first byte of their body. `stack` closes them."""
    head = client.head(target, f"Content-Length: {MIB}")
    connections = [stack.enter_context(client.connect()) for _ in range(count)]
    for connection in connections:
        connection.sendall(head + b"{")
    return connections


def large_bodies(limit: int) -> Iterator[bytes]:
    """Yield JSON bodies just under `limit` bytes, each expensive to parse in a different way."""
    yield b'{"payload":{"a":"' + b"x" * (limit - 20) + b'"}}'
    yield b'{"type":"' + b"\\u0000" * ((limit - 20) // 6) + b'"}'
    yield b'{"events":[' + b"{}," * ((limit - 20) // 3) + b"{}]}"
    yield b'{"recipients":[' + b'"",' * ((limit - 20) // 3) + b'""]}'
    yield b'{"payload":' + b"[" * (limit // 2 - 9) + b"]" * (limit // 2 - 9) + b"}"
    yield b'{"payload":{"a":[' + b"0," * ((limit - 40) // 2) + b"0]}}"
    yield b"{" + b",".join(b'"%06x":0' % number for number in range(limit // 11 - 1)) + b"}"
    yield b'{"priority":1' + b"0" * (limit - 20) + b"}"
    yield b'{"payload":{"a":"' + b'\\"' * ((limit - 40) // 2) + b'"}}'
    yield b" " * (limit - 2) + b"{}"
