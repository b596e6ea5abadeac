"""Test the estimates of latency percentiles."""

from __future__ import annotations

from datetime import datetime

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


def test_percentile_is_in_the_bucket_of_the_event_with_its_rank() -> None:
    counts = count_latencies([10] * 50 + [11] * 45 + [200] * 4 + [2_000])
    buckets = [counts.find_latency_bucket(percent) for percent in (50, 51, 95, 96, 99, 100)]
    assert buckets == [0, 1, 1, 3, 3, 5]


def test_percentiles_of_no_events_and_of_the_last_bucket() -> None:
    assert len(LATENCY_BUCKETS_MS) + 1 == len(LATENCY_COLUMNS)
    assert ActivityCounts().find_latency_bucket(50) is None
    assert count_latencies([10**12]).find_latency_bucket(50) == len(LATENCY_BUCKETS_MS)
