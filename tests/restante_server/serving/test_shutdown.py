"""Test that a worker drains its streams gradually on SIGTERM."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from restante.notifications.hub import Hub
from restante_server.serving import worker
from restante_server.serving.worker import (
    DRAIN_SECONDS,
    LAST_FRAMES_SECONDS,
    MIN_DRAIN_SECONDS,
    SLICE_SECONDS,
    RestanteWorker,
)
from restante_server.streams import EndReason, OpenStreams, Stream

pytestmark = pytest.mark.quick


class DrainingWorker:
    """A worker with open streams and a fake clock. Each sleep writes the final frames."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, count: int, *, stuck: bool = False) -> None:
        self.now, self.stuck = 0.0, stuck
        self.told: list[tuple[float, int]] = []
        """When, and how many streams more had been told to end."""
        self.hung_up: list[bytes] = []
        monkeypatch.setattr(worker, "time", SimpleNamespace(monotonic=lambda: self.now))
        monkeypatch.setattr(worker, "gevent", SimpleNamespace(sleep=self.sleep))
        self.streams: OpenStreams = OpenStreams(
            Hub(), limit=2 * count, heartbeat_seconds=30, clock=lambda: self.now
        )
        for number in range(count):
            made = self.streams.open(
                number.to_bytes(16, "big"), [b"p" * 16], tenant_id=b"tenant", subscriber=None
            )
            assert made is not None
            made.connection = SimpleNamespace(
                hang_up=lambda made=made: self.hung_up.append(made.stream_id)
            )
        self.worker = object.__new__(RestanteWorker)
        self.worker.runtime = SimpleNamespace(
            streams=self.streams, hub=self.streams.hub, state=SimpleNamespace(sample_process=None)
        )
        self.worker._requests, self.worker.alive = set(), True

    def sleep(self, seconds: float) -> None:
        ending = [stream for stream in self.streams.all() if stream.ending is not None]
        before = sum(number for _, number in self.told) if self.stuck else 0
        if len(ending) > before:
            self.told.append((self.now, len(ending) - before))
        for stream in ending:
            self.write(stream)
        self.now += seconds

    def write(self, stream: Stream) -> None:
        assert stream.ending is not None
        assert stream.ending.reason is EndReason.SHUTDOWN
        if not self.stuck:
            self.streams.close(stream)


def test_streams_close_in_batches_over_ten_seconds(monkeypatch: pytest.MonkeyPatch) -> None:
    leaving = DrainingWorker(monkeypatch, 80)
    leaving.worker._drain()
    assert [number for _, number in leaving.told] == [2] * round(DRAIN_SECONDS / SLICE_SECONDS)
    last = leaving.told[-1][0]
    assert DRAIN_SECONDS / 2 - SLICE_SECONDS < last < DRAIN_SECONDS
    assert not leaving.hung_up
    assert leaving.worker.alive is False
    assert leaving.streams.hub.draining


def test_stuck_streams_are_disconnected(monkeypatch: pytest.MonkeyPatch) -> None:
    leaving = DrainingWorker(monkeypatch, 40, stuck=True)
    leaving.worker._drain()
    assert len(leaving.hung_up) == 40
    assert leaving.now < DRAIN_SECONDS + LAST_FRAMES_SECONDS + 0.1


def test_drain_without_streams_lasts_the_minimum_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    leaving = DrainingWorker(monkeypatch, 0)
    leaving.worker._drain()
    assert MIN_DRAIN_SECONDS <= leaving.now < MIN_DRAIN_SECONDS + 0.1
