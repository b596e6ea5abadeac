"""A MySQL proxy that runs in this process, takes one command at a time and misbehaves on request."""

from __future__ import annotations

import socket
import threading
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Literal

from pymysql.constants import CLIENT
from sqlalchemy import make_url

Reaction = Literal["forward", "close", "error", "drop"]


def build_error(code: int, sqlstate: str = "HY000", *, sequence: int = 1) -> bytes:
    """Return an error packet."""
    payload = b"\xff" + code.to_bytes(2, "little") + f"#{sqlstate}Refused by the proxy".encode()
    return len(payload).to_bytes(3, "little") + bytes([sequence]) + payload


@dataclass
class DatabaseProxy:
    """The proxy's behavior, which a test may change at any time.

    Attributes:
        url: The database's URL through the proxy. It already has a query.
        on_several_statements: What happens to a multi-statement query.
        greeting: If set, a new connection gets these bytes and is closed.
        errors: Packets that answer the commands that contain their key, in place of the server.
        replacements: Text to replace in each command, before the server gets it.
        hides_tls: Whether the server's offer of TLS is removed from its greeting.
        received: Everything that clients have sent.
    """

    url: str
    on_several_statements: Reaction = "forward"
    greeting: bytes | None = None
    errors: dict[bytes, bytes] = field(default_factory=dict)
    replacements: dict[bytes, bytes] = field(default_factory=dict)
    hides_tls: bool = False
    received: bytearray = field(default_factory=bytearray)
    sockets: list[socket.socket] = field(default_factory=list)

    def disconnect(self) -> None:
        """Close every open connection."""
        while self.sockets:
            _shut_down(self.sockets.pop())


@contextmanager
def database_proxy(database_url: str) -> Iterator[DatabaseProxy]:
    """Run a proxy to the URL's server. It cannot carry TLS."""
    url = make_url(database_url)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        # The parameter has no effect, except that tests never share a cached engine.
        own = url.set(port=listener.getsockname()[1], query={"loc": uuid.uuid4().hex})
        proxy = DatabaseProxy(own.render_as_string(hide_password=False))
        threading.Thread(target=_accept, args=(proxy, listener, url.port), daemon=True).start()
        try:
            yield proxy
        finally:
            _shut_down(listener)
            proxy.disconnect()


def _accept(proxy: DatabaseProxy, listener: socket.socket, port: int) -> None:
    with suppress(OSError):
        while True:
            client, _ = listener.accept()
            threading.Thread(target=_serve, args=(proxy, client, port), daemon=True).start()


def _serve(proxy: DatabaseProxy, client: socket.socket, port: int) -> None:
    with client, suppress(OSError):
        if proxy.greeting is not None:
            client.sendall(proxy.greeting)
            return
        with socket.create_connection(("127.0.0.1", port)) as server:
            proxy.sockets.append(client)
            for end in (client, server):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            greeting = server.recv(65_536)
            client.sendall(_hide_tls(greeting) if proxy.hides_tls else greeting)
            threading.Thread(target=_copy_results, args=(server, client), daemon=True).start()
            try:
                _forward_commands(proxy, client, server)
            finally:
                _shut_down(server)


def _forward_commands(proxy: DatabaseProxy, client: socket.socket, server: socket.socket) -> None:
    while packets := _receive_packets(client):
        proxy.received += b"".join(packets)
        packet, *early = packets
        first, separator, _ = packet[4:].partition(b";\n")
        is_batch = separator and packet[3] == 0  # The random bytes of a login have a higher number.
        reaction = proxy.on_several_statements if is_batch else "forward"
        if early or reaction == "close":
            return
        if error := next((e for text, e in proxy.errors.items() if text in packet), b""):
            client.sendall(error)
        elif reaction == "error":
            client.sendall(build_error(1047, "08S01"))
        elif reaction == "drop":
            server.sendall(len(first).to_bytes(4, "little") + first)
        else:
            command = packet[4:]
            for old, new in proxy.replacements.items():
                command = command.replace(old, new)
            server.sendall(len(command).to_bytes(3, "little") + packet[3:4] + command)


def _receive_packets(client: socket.socket) -> list[bytes]:
    """Return the packets that arrive together, or an empty list if the client has left."""
    packets: list[bytes] = []
    data = b""
    while data or not packets:
        length = 4 + int.from_bytes(data[:3], "little")
        if len(data) >= length:
            packets.append(data[:length])
            data = data[length:]
        elif more := client.recv(1 << 20):
            data += more
        else:
            return []
    return packets


def _copy_results(server: socket.socket, client: socket.socket) -> None:
    with suppress(OSError):
        while data := server.recv(65_536):
            client.sendall(data)
    _shut_down(client)


def _hide_tls(greeting: bytes) -> bytes:
    # The capabilities follow the version, the connection id and the first part of the salt.
    start = greeting.index(b"\0", 5) + 14
    flags = int.from_bytes(greeting[start : start + 2], "little") & ~CLIENT.SSL
    return greeting[:start] + flags.to_bytes(2, "little") + greeting[start + 2 :]


def _shut_down(connection: socket.socket) -> None:
    with suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)
