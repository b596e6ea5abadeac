"""Test the estimates of the time to drain and of latency percentiles."""

from __future__ import annotations

from datetime import datetime, timedelta

import pytest

from restante.instrumentation import EngineMetric, Measurement, MetricSource
from restante.models.stats import LATENCY_COLUMNS
from restante.reporting.stats.counters import LATENCY_BUCKETS_MS, ActivityCounts, CounterBuffer
from restante.reporting.stats.depths import Depth
from restante.reporting.stats.drain import DrainEstimate, Trend, estimate_drain
from restante.reporting.stats.tenant_history import MAX_SAMPLE_AGE, DepthSample, HistorySlot

NOW = datetime(2026, 11, 30, 12)


def build_slots(backlogs: list[int], *, wait: int = 600, completed: int = 0) -> list[HistorySlot]:
    """Return one slot per minute that ends now. The oldest event has waited `wait` seconds."""
    slots = []
    for number, backlog in enumerate(backlogs, start=1 - len(backlogs)):
        at = NOW + timedelta(minutes=number)
        sample = DepthSample(at, Depth(backlog, oldest_at=at - timedelta(seconds=wait)))
        slots.append(HistorySlot(at, sample, ActivityCounts(completed=completed)))
    return slots


@pytest.mark.parametrize(
    ("backlogs", "expected"),
    [
        ([], DrainEstimate(Trend.UNKNOWN)),
        ([50], DrainEstimate(Trend.UNKNOWN)),
        ([50, 0], DrainEstimate(Trend.EMPTY)),
        ([50, 50, 50], DrainEstimate(Trend.NOT_DRAINING)),
        ([0, 0, 50, 50, 50], DrainEstimate(Trend.NOT_DRAINING)),
        ([10, 30, 50], DrainEstimate(Trend.GROWING, 20)),
        ([100, 130, 110, 160, 170, 150], DrainEstimate(Trend.GROWING, 10)),
        ([500, 400], DrainEstimate(Trend.DRAINING, 100, timedelta(minutes=4))),
        ([0, 0, 1_000, 900, 800], DrainEstimate(Trend.DRAINING, 100, timedelta(minutes=8))),
    ],
)
def test_drain_estimate_follows_the_backlog(backlogs: list[int], expected: DrainEstimate) -> None:
    assert estimate_drain(build_slots(backlogs, completed=100), NOW) == expected


@pytest.mark.parametrize("backlogs", [[0, 0, 50], [0, 0, 50, 50], [0, 0, 50, 40]])
def test_one_burst_does_not_count_as_growth(backlogs: list[int]) -> None:
    assert estimate_drain(build_slots(backlogs), NOW) == DrainEstimate(Trend.UNKNOWN)


def test_cancelled_events_do_not_count_as_draining() -> None:
    assert estimate_drain(build_slots([15, 3, 3]), NOW) == DrainEstimate(Trend.NOT_DRAINING)
    partly_cancelled = estimate_drain(build_slots([900, 500, 300], completed=2), NOW)
    assert partly_cancelled == DrainEstimate(Trend.DRAINING, 3, timedelta(minutes=100))


def test_small_backlog_of_a_busy_agent_is_keeping_up() -> None:
    busy = build_slots([2, 3, 5], wait=1, completed=100)
    assert estimate_drain(busy, NOW).trend is Trend.KEEPING_UP
    assert estimate_drain(build_slots([5, 5, 5], completed=100), NOW).trend is Trend.NOT_DRAINING


def test_old_samples_give_no_estimate() -> None:
    assert estimate_drain(build_slots([500, 400]), NOW + MAX_SAMPLE_AGE).trend is Trend.UNKNOWN


def count_latencies(milliseconds: list[float]) -> ActivityCounts:
    counters, source = CounterBuffer(), MetricSource(b"inbox", b"project", NOW)
    counters.observe(
        [
            Measurement(
                EngineMetric.END_TO_END_SECONDS,
                durations=[ms / 1000 for ms in milliseconds],
                source=source,
            )
        ]
    )
    (counts,) = counters.drain().values()
    return counts


def test_percentiles_are_interpolated_within_their_bucket() -> None:
    latencies = [100 * 1.005**number for number in range(1_000)]
    counts = count_latencies(latencies)
    for share in (0.1, 0.5, 0.75, 0.9):
        actual = latencies[round(share * len(latencies))] / 1000
        assert counts.latency_seconds(share) == pytest.approx(actual, rel=0.02)


def test_percentiles_of_no_events_and_of_the_last_bucket() -> None:
    assert len(LATENCY_BUCKETS_MS) + 1 == len(LATENCY_COLUMNS)
    assert ActivityCounts().latency_seconds(0.5) is None
    assert count_latencies([10**12]).latency_seconds(0.5) == LATENCY_BUCKETS_MS[-1] / 1000
