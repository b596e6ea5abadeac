"""Test chart scales, gaps, latency buckets and number formats."""

from __future__ import annotations

import pytest

from blueprints.console.charts import HEIGHT, TOP_MARGIN, build_chart, line_path, sparkline
from blueprints.console.overview import UNKNOWN, format_bucket, format_rate, format_seconds
from restante.instrumentation import EngineMetric, Measurement
from restante.stats.series import percentile_ms
from restante.stats.tenant_history import LATENCY_BUCKETS_MS, ActivityCounts, CounterBuffer
from restante.storage.tables.stats import DELIVERED_CLASSES


@pytest.mark.parametrize(
    ("most", "ticks"),
    [
        (0, [0, 1]),
        (0.7, [0, 0.2, 0.4, 0.6, 0.8]),
        (912, [0, 200, 400, 600, 800, 1000]),
        (1204, [0, 500, 1000, 1500]),
        (6140, [0, 2000, 4000, 6000, 8000]),
    ],
)
def test_scale_starts_at_zero_with_round_steps(most: float, ticks: list[float]) -> None:
    chart = build_chart((("one", [0, most, None]),))
    assert [pytest.approx(tick.value) for tick in chart.ticks] == ticks
    assert chart.ticks[0].y == HEIGHT
    assert chart.ticks[-1].y == TOP_MARGIN
    assert chart.lines[0].last == most


def test_a_logarithmic_scale_has_whole_decades() -> None:
    chart = build_chart((("p50", [0.2, 1.8]), ("p99", [None, 192])), logarithmic=True)
    assert [round(tick.value, 3) for tick in chart.ticks] == [0.1, 1, 10, 100, 1000]
    assert not chart.empty
    assert build_chart((("p50", [None, None]),), logarithmic=True).empty


def test_missing_values_are_drawn_as_gaps() -> None:
    assert (
        line_path([1, 2, None, 3, 4], lambda value: value) == "M0 1.0h0L250 2.0M750 3.0h0L1000 4.0"
    )
    assert line_path([None, None], lambda value: value) == ""


def test_rare_events_are_drawn_in_a_separate_lane() -> None:
    chart = build_chart((("one", [1, 1]),), lane=[0, 55])
    assert chart.lane_max == 55
    assert chart.lane.count("z") == 1
    assert build_chart((("one", [1]),), lane=[0]).lane == ""
    assert sparkline([0, 0], bars=True) == ""


def test_latency_percentiles_come_from_buckets() -> None:
    tally = CounterBuffer()
    lengths = [5.0] * 50 + [2_000.0] * 45 + [10**9] * 5
    tally.observe([Measurement(EngineMetric.DELIVERED_MS, durations=lengths, recipient_id=b"r")])
    tally.observe([Measurement(EngineMetric.DELIVERED_MS, durations=[1.0])])  # No recipient.
    counts = tally.drain()[b"r"]
    assert len(LATENCY_BUCKETS_MS) + 1 == len(counts.delivered) == DELIVERED_CLASSES
    shares = [percentile_ms(counts.delivered, share) or 0 for share in (0.5, 0.95, 0.99)]
    assert shares == [10, 3_000, 2 * 10**8]
    assert [format_bucket(ms / 1000).replace("\N{NO-BREAK SPACE}", " ") for ms in shares] == [
        "\N{LESS-THAN OR EQUAL TO} 10 ms",
        "\N{LESS-THAN OR EQUAL TO} 3 s",
        "> 28 h",
    ]
    assert percentile_ms(ActivityCounts().delivered, 0.5) is None
    assert format_bucket(None) == UNKNOWN
    assert tally.drain() == {}


def test_restored_counts_are_included_in_the_next_drain() -> None:
    tally = CounterBuffer()
    seen = Measurement(EngineMetric.LEASE_EXPIRED, recipient_id=b"r")
    tally.observe([seen])
    taken = tally.drain()
    tally.observe([seen])
    tally.restore(taken)
    assert tally.drain()[b"r"].lease_expirations == 2


def test_durations_and_rates_are_formatted_compactly() -> None:
    assert [format_seconds(s) for s in (None, 0.041, 1.84, 41.2, 192, 9_000, 400_000)] == [
        "\u2013",
        "41\u00a0ms",
        "1.8\u00a0s",
        "41\u00a0s",
        "3.2\u00a0min",
        "2.5\u00a0h",
        "4.6\u00a0d",
    ]
    assert [format_rate(n) for n in (None, 0, 0.25, 912.4)] == ["\u2013", "0", "0.2", "912"]
