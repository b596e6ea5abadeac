"""Test that a detached stream notices a disconnect without a background job."""

from __future__ import annotations

import gevent
import pytest
from gevent import socket
from gevent.event import Event

from blueprints.agents.stream import FrameIterator
from restante.notifications.hub import Hub
from restante_server.serving.stream_handoff import _write_all
from restante_server.streams import OpenStreams

pytestmark = pytest.mark.quick


@pytest.mark.parametrize("disconnects", [True, False])
def test_stream_ends_after_a_disconnect_but_not_after_stray_bytes(*, disconnects: bool) -> None:
    streams = OpenStreams(Hub(), limit=5, heartbeat_seconds=30)
    stream = streams.open(b"agent", [], tenant_id=b"tenant", subscriber="token")
    assert stream is not None
    stream._woken = Event()  # The test process is not monkey-patched.
    frames = FrameIterator(streams, stream, b"ready")
    server, client = socket.socketpair()
    frames.move_to(server)
    writer = gevent.spawn(_write_all, frames, server, chunked=False)
    with client, gevent.Timeout(30):
        assert client.recv(100) == b"ready"
        if disconnects:
            client.close()
            writer.get()
        else:
            client.sendall(b"\r\n")
            gevent.idle()  # This never returns if the readable socket keeps the event loop busy.
            stream.request_heartbeat()
            assert b"heartbeat" in client.recv(100)
        assert len(streams) == (0 if disconnects else 1)
        writer.kill()
