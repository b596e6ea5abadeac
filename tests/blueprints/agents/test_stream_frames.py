"""Tests for the exact SSE frames that a stream sends."""

from __future__ import annotations

import json
import socket
from functools import partial
from itertools import islice
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from blueprints.agents.stream import (
    FrameIterator,
    final_frame,
    notification_frame,
    ready_frame,
)
from restante.notifications.hub import Hub
from restante.notifications.notify import InboxSignal
from restante_server.client_socket import ClientSocket
from restante_server.streams import (
    NOTIFICATION_GAP_SECONDS,
    EndReason,
    FinalFrame,
    OpenStreams,
    Stream,
)
from tests.support.clock import FakeClock
from tests.support.simulated_time import SimulatedThreads
from tests.support.world import Caller, World

AGENT_ID, PROJECT_ID = b"m" * 16, b"p" * 16
SUMMARY = Mock(epoch=b"\xab", head=1045, claimable=lambda: 3)
Received = list[tuple[float, bytes]]
"""The frames of one stream, each with its time."""


def parse_frame(frame: bytes) -> tuple[str, dict[str, object]]:
    """Return a frame's event and data, asserting that it is complete and has no id."""
    assert frame.endswith(b"\n\n")
    fields = dict(line.split(": ", 1) for line in frame.decode().strip().splitlines())
    assert "id" not in fields
    return fields["event"], json.loads(fields["data"])


@pytest.fixture
def streams() -> OpenStreams:
    return OpenStreams(Hub(), limit=500, heartbeat_seconds=30)


@pytest.fixture
def stream(streams: OpenStreams) -> Stream:
    found = streams.open(AGENT_ID, [PROJECT_ID], tenant_id=b"tenant", subscriber=None)
    assert found is not None
    return found


class Replicas:
    """Clients that read their streams on a simulated clock."""

    def __init__(self, streams: OpenStreams) -> None:
        self._streams, self.threads = streams, SimulatedThreads()

    def connect(
        self, count: int, agent_id: bytes = AGENT_ID, project_id: bytes = PROJECT_ID
    ) -> list[Received]:
        """Open streams, and return the lists that their frames are added to."""
        everyone: list[Received] = [[] for _ in range(count)]
        for received in everyone:
            stream = self._streams.open(agent_id, [project_id], tenant_id=b"t", subscriber=None)
            self.threads.start("stream", partial(self._read, stream, received))
        return everyone

    def notify(self, head: int, *, then_seconds: float) -> None:
        self._streams.hub.publish([InboxSignal(AGENT_ID, PROJECT_ID, head)])
        self.threads.run(then_seconds)

    def _read(self, stream: Stream, received: Received) -> None:
        stream._woken.wait = partial(self.threads.wait, stream._woken)
        frames = islice(FrameIterator(self._streams, stream, b"first"), 1, None)
        received.extend((self.threads.now, frame) for frame in frames)


@pytest.fixture
def replicas(streams: OpenStreams, monkeypatch: pytest.MonkeyPatch) -> Replicas:
    made = Replicas(streams)
    clock = SimpleNamespace(monotonic=lambda: made.threads.now)
    monkeypatch.setattr("blueprints.agents.stream.time", clock)
    return made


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
    streams: OpenStreams, replicas: Replicas
) -> None:
    (received,) = replicas.connect(1)
    for head in range(1, 100):
        replicas.notify(head, then_seconds=0.0001)
    replicas.threads.run(1)
    assert received == [
        (0, notification_frame(1)),
        (pytest.approx(NOTIFICATION_GAP_SECONDS), notification_frame(99)),
    ]
    assert not streams.all()[0].notified


def test_fifty_replicas_are_notified_in_turn_within_a_second(replicas: Replicas) -> None:
    everyone = replicas.connect(50)
    replicas.notify(1, then_seconds=5)
    times, frames = zip(*sorted(only for (only,) in everyone), strict=True)
    assert set(frames) == {notification_frame(1)}
    assert times == pytest.approx([number / 50 for number in range(50)])


@pytest.mark.parametrize("count", [8, 50])
def test_more_replicas_cause_no_more_notifications(replicas: Replicas, count: int) -> None:
    everyone = replicas.connect(count)
    for head in range(1, 31):
        replicas.notify(head, then_seconds=0.1)
    assert sum(map(len, everyone)) in (150, 151)
    replicas.threads.run(1)
    assert {received[-1][1] for received in everyone} == {notification_frame(30)}


def test_frozen_replicas_and_other_projects_and_agents_delay_nobody(
    streams: OpenStreams, replicas: Replicas
) -> None:
    for _ in range(20):  # Nothing reads these streams.
        streams.open(AGENT_ID, [PROJECT_ID], tenant_id=b"tenant", subscriber=None)
    elsewhere = replicas.connect(20, project_id=b"q" * 16)
    replicas.connect(20, agent_id=b"n" * 16)
    (received,) = replicas.connect(1)
    streams.hub.publish([InboxSignal(b"n" * 16, PROJECT_ID, 1)])
    replicas.notify(1, then_seconds=1)
    assert received == [(0, notification_frame(1))]
    assert not any(elsewhere)


def test_stream_ends_without_waiting_for_its_turn(streams: OpenStreams, replicas: Replicas) -> None:
    everyone = replicas.connect(50)
    replicas.notify(1, then_seconds=0.01)
    for stream in streams.all():
        stream.end(EndReason.REVOKED)
    replicas.threads.run(0.001)
    assert {parse_frame(received[-1][1])[0] for received in everyone} == {"revoked"}


def test_turns_of_closed_streams_do_not_pile_up(streams: OpenStreams, replicas: Replicas) -> None:
    replicas.connect(1)
    for head in range(50):
        (received,) = replicas.connect(1)
        replicas.notify(head, then_seconds=0)
        streams.all()[0].end(EndReason.REVOKED)
    replicas.threads.run(0.1)
    assert [frame for _, frame in received] == [notification_frame(49)]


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
