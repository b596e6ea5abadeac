"""Tests for the exact SSE frames that a stream sends."""

from __future__ import annotations

import json
import socket
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from blueprints.agents.stream import (
    NOTIFICATION_GAP_SECONDS,
    FrameIterator,
    final_frame,
    notification_frame,
    ready_frame,
)
from restante.notifications.hub import Hub
from restante.notifications.notify import InboxSignal
from restante_server.client_socket import ClientSocket
from restante_server.streams import EndReason, FinalFrame, OpenStreams, Stream
from tests.support.clock import FakeClock
from tests.support.world import Caller, World

AGENT_ID, PROJECT_ID = b"m" * 16, b"p" * 16
SUMMARY = Mock(epoch=b"\xab", head=1045, claimable=lambda: 3)


def parse_frame(frame: bytes) -> tuple[str, dict[str, object]]:
    """Return a frame's event and data, asserting that it is complete and has no id."""
    assert frame.endswith(b"\n\n")
    fields = dict(line.split(": ", 1) for line in frame.decode().strip().splitlines())
    assert "id" not in fields
    return fields["event"], json.loads(fields["data"])


@pytest.fixture
def streams() -> OpenStreams:
    return OpenStreams(Hub(), limit=5, heartbeat_seconds=30)


@pytest.fixture
def stream(streams: OpenStreams) -> Stream:
    found = streams.open(AGENT_ID, [PROJECT_ID], tenant_id=b"tenant", subscriber=None)
    assert found is not None
    return found


def test_ready_frame_carries_the_initial_state() -> None:
    frame = ready_frame(SUMMARY, 30.0)
    assert parse_frame(frame) == (
        "ready",
        {"epoch": "ab", "head": 1045, "claimable": 3, "heartbeat_seconds": 30},
    )


def test_retry_differs_per_connection() -> None:
    first_lines = {ready_frame(SUMMARY, 0.5).split(b"\n")[0] for _ in range(20)}
    assert all(line.startswith(b"retry: ") for line in first_lines)
    assert len(first_lines) > 10


def test_notification_and_final_frames_have_expected_data() -> None:
    assert parse_frame(notification_frame(1045)) == ("inbox_updated", {"cursor_hint": 1045})
    assert parse_frame(final_frame(FinalFrame(EndReason.REVOKED, 0))) == ("revoked", {})
    for end in (
        EndReason.SHUTDOWN,
        EndReason.TOKEN_EXPIRED,
        EndReason.REPLACED,
        EndReason.LIFETIME,
    ):
        reported = {"reason": end.value, "retry_after_ms": 1234}
        assert parse_frame(final_frame(FinalFrame(end, 1234))) == ("reconnect", reported)


def test_frames_are_sent_in_order(streams: OpenStreams, stream: Stream) -> None:
    frames = FrameIterator(streams, stream, b"first")
    assert next(frames) == b"first"
    streams.hub.publish(
        [InboxSignal(AGENT_ID, PROJECT_ID, 7), InboxSignal(AGENT_ID, PROJECT_ID, 8)]
    )
    stream.request_heartbeat()
    assert next(frames) == notification_frame(8) + b"event: heartbeat\ndata: {}\n\n"
    stream.request_heartbeat()
    assert next(frames) == b"event: heartbeat\ndata: {}\n\n"
    stream.end(EndReason.REVOKED)
    assert next(frames) == b"event: revoked\ndata: {}\n\n"
    assert list(frames) == []
    assert len(streams) == 0


def test_rapid_notifications_are_coalesced_into_one_frame(
    streams: OpenStreams, stream: Stream, monkeypatch: pytest.MonkeyPatch
) -> None:
    pauses: list[float] = []

    def ring_meanwhile(seconds: float) -> None:
        pauses.append(seconds)
        streams.hub.publish([InboxSignal(AGENT_ID, PROJECT_ID, head) for head in range(3, 100)])

    clock = SimpleNamespace(monotonic=lambda: 100.0, sleep=ring_meanwhile)
    monkeypatch.setattr("blueprints.agents.stream.time", clock)
    frames = FrameIterator(streams, stream, b"first")
    next(frames)
    streams.hub.publish([InboxSignal(AGENT_ID, PROJECT_ID, 1)])
    assert next(frames) == notification_frame(1)
    streams.hub.publish([InboxSignal(AGENT_ID, PROJECT_ID, 2)])
    assert next(frames) == notification_frame(99)
    assert pauses == [pytest.approx(NOTIFICATION_GAP_SECONDS)]
    assert not stream.notified


def test_discarded_iterator_closes_its_stream(streams: OpenStreams, stream: Stream) -> None:
    frames = FrameIterator(streams, stream, b"first")
    assert len(streams) == 1
    del frames
    assert len(streams) == 0
    assert streams.hub.is_empty


def test_socket_detects_a_closed_peer() -> None:
    here, current = socket.socketpair()
    with here, current:
        line = ClientSocket(here)
        assert not line.is_gone()
        current.send(b"x")
        assert not line.is_gone()
        assert here.recv(1) == b"x"
        current.close()
        assert line.is_gone()
        line.hang_up()


@pytest.mark.parametrize(("events", "seconds"), [(0, 60), (1, 1)])
def test_new_stream_is_swept_soon_only_if_events_are_waiting(
    world: World, alice: Caller, clock: FakeClock, events: int, seconds: int
) -> None:
    world.state.streams.clock = clock
    for _ in range(events):
        alice.publish(alice)
    with alice.get("A/subscribe"):
        (stream,) = world.state.streams.all()
        assert 0.9 * seconds <= stream.sweep_at - clock.now <= seconds
