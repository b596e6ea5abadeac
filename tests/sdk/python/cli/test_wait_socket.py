"""The socket through which a command reports to `listen`."""

from __future__ import annotations

import socket
from contextlib import suppress
from unittest.mock import Mock

import pytest

from restante_agent.runner.listener.child_process import ChildProcess
from restante_agent.runner.listener.wait_socket import WaitSocket
from tests.support.waiting import wait_until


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


def test_wait_for_an_answer_does_not_count_towards_the_timeout() -> None:
    listener, ticks = WaitSocket(), iter(range(0, 10**6, 3600))
    with listener.listening(), listener.watching("evt_1") as command:
        port, secret = listener.address.split(":")
        with socket.create_connection(("127.0.0.1", int(port))) as connection:
            connection.sendall(f"{secret} evt_1\n".encode())
            wait_until(lambda: command.waits, "the wait")

            def read_time() -> int:
                if (now := next(ticks)) == 5 * 3600:
                    connection.close()
                return now

            child = ChildProcess(["sleep", "600"], {}, stdin=b"")
            child.running_time = Mock(read=read_time)
            assert child.wait(0.01, lambda: command.waits) is None
    assert next(ticks) > 5 * 3600
