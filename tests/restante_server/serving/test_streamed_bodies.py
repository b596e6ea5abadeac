"""Streamed bodies count against the memory allowance of anonymous callers."""

from __future__ import annotations

from unittest.mock import Mock

from restante_server.serving.connections import OpenConnections

MIB = 1024 * 1024


def test_oldest_upload_makes_room_although_its_client_is_fast() -> None:
    connections = OpenConnections(lambda: 100, 3 * MIB, lambda: None)
    uploads = [connections.add(Mock(recv=bytes)) for _ in range(3)]
    for upload in uploads:
        upload.start_request()
        upload.stream_body(MIB)
        assert sum(len(upload.recv(MIB)) for _ in range(400)) == 25 * MIB
    assert connections.all == set(uploads[1:])
