"""A connection that arrives at shutdown is served or refused, and never reset."""

from __future__ import annotations

from socket import create_connection
from typing import Any

import pytest
from gevent.pool import Pool
from gevent.socket import socket

from restante_server.serving.worker import RestanteWorker


class GreetingWorker(RestanteWorker):
    def handle(self, listener: Any, client: Any, addr: Any) -> None:
        listener.getsockname()  # gunicorn starts with this call.
        client.sendall(b"served")


def test_queued_connection_is_served_and_a_later_one_is_refused() -> None:
    pool, listening = Pool(10), socket()
    listening.bind(("127.0.0.1", 0))
    listening.listen()
    listener = object.__new__(GreetingWorker).server_class(listening, spawn=pool)
    listener.start()
    address = listener.address
    with create_connection(address) as queued:  # The event loop does not run, so it stays queued.
        listener.close()
        pool.join()
        assert queued.recv(10) == b"served"
    with pytest.raises(ConnectionRefusedError):
        create_connection(address)
    listener.close()  # gunicorn closes it again if requests outlast its timeout.
