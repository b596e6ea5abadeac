"""Streamed bodies count against the memory allowance of anonymous callers."""

from __future__ import annotations

from unittest.mock import Mock

import pytest
from greenlet import getcurrent, greenlet

from restante_server.serving.connections import OpenConnections
from tests.support.clock import FakeClock

MIB = 1024 * 1024
PIECE = 64 * 1024


@pytest.fixture(autouse=True)
def clock(monkeypatch: pytest.MonkeyPatch) -> FakeClock:
    fake = FakeClock(0)
    monkeypatch.setattr("restante_server.serving.connections.time", fake)
    return fake


class Upload:
    """A request that holds 1 MiB, and whose handler waits in `recv` until `send` is called."""

    def __init__(self, connections: OpenConnections) -> None:
        test = getcurrent()
        self.connection = connections.add(
            Mock(fileno=lambda: -1, recv=lambda _: bytes(test.switch()))
        )
        self.connection.start_request()
        self.connection.stream_body(MIB - 4 * PIECE)
        self.is_queued = False
        self.send = greenlet(self._read).switch
        self.send()
        for _ in range(MIB // PIECE):
            self.send(PIECE)

    def _read(self) -> None:
        while not self.is_queued:
            self.connection.recv(PIECE)


@pytest.mark.parametrize("trickles", [False, True])
def test_stalled_upload_is_closed_before_an_older_one(clock: FakeClock, *, trickles: bool) -> None:
    connections = OpenConnections(lambda: 100, 3 * MIB, lambda: None)
    queued, receiving, stalled = (Upload(connections) for _ in range(3))
    queued.is_queued = True
    queued.send(PIECE)
    for _ in range(10):
        receiving.send(PIECE // 2)
        clock.now += 1
        if trickles:
            stalled.send(1)
    newest = Upload(connections)
    assert connections.all == {queued.connection, receiving.connection, newest.connection}


def test_rejected_upload_is_closed_first_however_fast_it_is(clock: FakeClock) -> None:
    connections = OpenConnections(lambda: 100, 3 * MIB, lambda: None)
    receiving, rejected = Upload(connections), connections.add(Mock(fileno=lambda: -1, recv=bytes))
    rejected.has_request = rejected.has_response = True
    clock.now += 1
    for _ in range(3):
        rejected.recv(MIB)
    assert connections.all == {receiving.connection}


def test_oldest_upload_makes_room_although_its_client_is_fast() -> None:
    connections = OpenConnections(lambda: 100, 3 * MIB, lambda: None)
    uploads = [connections.add(Mock(fileno=lambda: -1, recv=bytes)) for _ in range(3)]
    for upload in uploads:
        upload.start_request()
        upload.stream_body(MIB)
        assert sum(len(upload.recv(MIB)) for _ in range(400)) == 25 * MIB
    assert connections.all == set(uploads[1:])


def test_tenant_with_the_most_silent_connections_makes_room() -> None:
    connections = OpenConnections(lambda: 3, 8 * MIB, lambda: None)
    quiet, _, noisy = uploads = [Upload(connections) for _ in range(3)]
    for upload in uploads:
        upload.connection.assign_tenant(b"quiet" if upload is quiet else b"noisy")
        upload.send(1)
    newest = Upload(connections)
    assert connections.all == {quiet.connection, noisy.connection, newest.connection}
