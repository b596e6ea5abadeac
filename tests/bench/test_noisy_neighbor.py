"""The quiet tenant's measurements, their targets and their table."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from bench.harness.scenario import Result, percentile
from bench.report import format_noisy_neighbor
from bench.scenarios import quiet_tenant
from bench.scenarios.noisy_neighbor import check
from bench.scenarios.quiet_tenant import Timings, probe

STEADY = [10.0] * 200


def build_result(new: Timings) -> Result:
    flood = {
        "open": Timings(reconnects=False, latencies=STEADY).summarize(),
        "new": new.summarize(),
    }
    return {"kind": "mariadb", "quiet": flood, "floods": {"costly": flood}, "peak_rss_mib": 1}


@pytest.mark.parametrize(("percent", "samples"), [(50, 20), (95, 200), (99, 1_000)])
def test_percentile_needs_ten_samples_in_its_tail(percent: int, samples: int) -> None:
    assert percentile(range(samples), percent) == samples - 10
    assert percentile(range(samples - 1), percent) is None


def test_table_has_no_percentile_of_six_requests() -> None:
    table = format_noisy_neighbor([build_result(Timings(reconnects=True, latencies=STEADY[:6]))])
    assert "| MariaDB, costly | new | 6 | - | - | 10.0 ms | 0 |" in table


@pytest.mark.parametrize(
    ("latencies", "errors", "missed"),
    [
        (STEADY, [], []),
        (STEADY, ["Timeout"], ["errors"]),
        (STEADY[1:], [], ["requests"]),
        ([*STEADY, 9_000.0], [], ["slowest"]),
        ([30.0] * 200, [], ["median", "slowest"]),
    ],
)
def test_new_connections_must_be_served_like_open_ones(
    latencies: list[float], errors: list[str], missed: list[str]
) -> None:
    targets = check(build_result(Timings(reconnects=True, latencies=latencies, errors=errors)))
    assert [target.name.split()[1] for target in targets if not target.met] == missed


def test_probe_collects_enough_requests_and_counts_failures(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(quiet_tenant, "CYCLE_SECONDS", 0)
    kept, new = Mock(), Mock(ack=Mock(side_effect=TimeoutError))
    result = probe([kept, new], seconds=0, requests=30)
    assert min(result["open"]["requests"], result["new"]["requests"]) >= 30
    assert (result["open"]["errors"], result["new"]["errors"]) == (0, new.ack.call_count)
    assert kept.close.call_count == 0
    assert new.close.call_count >= result["new"]["requests"]
