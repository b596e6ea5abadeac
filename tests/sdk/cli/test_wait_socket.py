"""The socket through which a command reports to `listen`."""

from __future__ import annotations

import socket
from contextlib import suppress

import pytest

from restante_agent.cli.wait_socket import WaitSocket


@pytest.mark.parametrize("knows_secret", [True, False])
def test_report_needs_the_secret(*, knows_secret: bool) -> None:
    listener = WaitSocket()
    with listener.listening(), listener.watching("evt_1") as command:
        port, secret = listener.address.split(":")
        with socket.create_connection(("127.0.0.1", int(port))) as connection, suppress(OSError):
            connection.sendall(f"{secret if knows_secret else 'guess'} evt_1\nloop".encode())
            connection.shutdown(socket.SHUT_WR)
            connection.recv(1)
    assert command.loop_reason == ("loop" if knows_secret else None)
