"""Test stream limits, expiry and sweep intervals."""

from __future__ import annotations

import pytest

from restante.notifications.hub import Hub
from restante.notifications.notify import InboxSignal
from restante.notifications.registry import MAX_STREAMS_PER_AGENT
from restante_server.streams import (
    MAX_SWEEP_SECONDS,
    RECONNECT_DELAYS,
    EndReason,
    OpenStreams,
    Stream,
)
from tests.support.clock import FakeClock

pytestmark = pytest.mark.quick

P = b"p" * 16


def agent(number: int) -> bytes:
    return number.to_bytes(16)


@pytest.fixture
def streams(clock: FakeClock) -> OpenStreams:
    return OpenStreams(Hub(), limit=30, heartbeat_seconds=30, clock=clock)


def opened(streams: OpenStreams, number: int = 1) -> Stream:
    stream = streams.open(agent(number), [P], tenant_id=b"tenant", subscriber="token")
    assert stream is not None
    return stream


def test_stream_beyond_the_agents_limit_closes_its_oldest(
    streams: OpenStreams, clock: FakeClock
) -> None:
    mine, streams.limit = [], 1_000
    for _ in range(MAX_STREAMS_PER_AGENT + 2):
        mine.append(opened(streams))
        clock.now += 1
    opened(streams, 2)
    ends = [None if s.ending is None else s.ending.reason for s in mine]
    assert ends == [EndReason.REPLACED, EndReason.REPLACED] + [None] * MAX_STREAMS_PER_AGENT


def test_each_tenant_leaves_streams_for_the_next(streams: OpenStreams) -> None:
    def take_all(tenant: bytes) -> int:
        tries = (streams.open(agent(n), [P], tenant_id=tenant, subscriber="t") for n in range(30))
        return sum(stream is not None for stream in tries)

    assert [take_all(tenant) for tenant in (b"a", b"b", b"c", b"d")] == [24, 5, 1, 0]
    for stream in streams.all():
        streams.close(stream)
    assert take_all(b"a") == 24


def test_a_draining_process_opens_none(streams: OpenStreams) -> None:
    streams.hub.drain()
    assert streams.open(agent(1), [P], tenant_id=b"tenant", subscriber="token") is None


def test_a_stream_ends_before_its_token(streams: OpenStreams, clock: FakeClock) -> None:
    stream = opened(streams)
    assert stream.expiry_reason is EndReason.LIFETIME
    streams.limit_to_token(stream, 600)
    assert clock.now + 590 <= stream.ends_at < clock.now + 600
    assert stream.expiry_reason is EndReason.TOKEN_EXPIRED
    short = opened(streams)
    streams.limit_to_token(short, 1)
    assert clock.now < short.ends_at < clock.now + 1


def test_long_lived_token_does_not_extend_stream(streams: OpenStreams) -> None:
    stream = opened(streams)
    end = stream.ends_at
    streams.limit_to_token(stream, 100_000)
    assert (stream.ends_at, stream.expiry_reason) == (end, EndReason.LIFETIME)


def test_first_end_reason_wins(streams: OpenStreams) -> None:
    stream = opened(streams)
    stream.end(EndReason.REVOKED)
    stream.end(EndReason.SHUTDOWN)
    assert stream.ending is not None
    assert stream.ending.reason is EndReason.REVOKED


def test_reconnect_delays_are_jittered(streams: OpenStreams) -> None:
    waits = set()
    for number in range(20):
        stream = opened(streams, number)
        stream.end(EndReason.SHUTDOWN)
        assert stream.ending is not None
        waits.add(stream.ending.retry_after_ms)
    low, high = RECONNECT_DELAYS[EndReason.SHUTDOWN]
    assert all(low * 1000 <= wait <= high * 1000 for wait in waits)
    assert max(waits) - min(waits) > 2000


def test_sweep_backs_off_until_notified(streams: OpenStreams, clock: FakeClock) -> None:
    stream = opened(streams)
    pauses = []
    for _ in range(10):
        clock.now = stream.sweep_at
        stream.back_off(clock.now)
        pauses.append(stream.sweep_at - clock.now)
    assert all(
        0.8 * p <= pauses[i] <= p for i, p in enumerate([1, 2, 4, 8, 16, 32, 60, 60, 60, 60])
    )
    assert max(pauses) <= MAX_SWEEP_SECONDS
    streams.hub.publish([InboxSignal(agent(1), P, 1)])
    assert stream.sweep_at - clock.now <= 1


def test_closing_a_stream_twice_frees_one_place(streams: OpenStreams) -> None:
    first, second = opened(streams), opened(streams)
    streams.close(first)
    streams.close(first)
    assert streams.all() == [second]
    assert streams._by_tenant.total() == 1
