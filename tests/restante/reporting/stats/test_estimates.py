"""Test the estimates of latency percentiles."""

from __future__ import annotations

from datetime import datetime

import pytest

from restante.instrumentation import EngineMetric, Measurement, MetricSource
from restante.models.stats import LATENCY_COLUMNS
from restante.reporting.stats.counters import LATENCY_BUCKETS_MS, ActivityCounts, CounterBuffer

NOW = datetime(2026, 11, 30, 12)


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
