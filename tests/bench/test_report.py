"""The documentation's performance tables and chart come from the release's result file."""

from __future__ import annotations

import pytest

from bench.report import RELEASE_RESULTS, build_files, format_callbacks
from bench.results import Results, load

pytestmark = pytest.mark.quick


@pytest.fixture
def results() -> Results:
    return load(RELEASE_RESULTS)


def test_pages_and_chart_match_the_result_file(results: Results) -> None:
    for path, text in build_files(results).items():
        assert path.read_text(encoding="utf-8") == text, "Run `python -m bench.report`."


def test_new_rate_reaches_every_page_and_the_chart(results: Results) -> None:
    results["worker"]["results"]["rows"][0]["rate"] = 987_654
    changed = [path.name for path, text in build_files(results).items() if "987,654" in text]
    assert changed == ["README.md", "performance.md", "performance.svg"]


@pytest.mark.parametrize("condition", ["commit", "machine"])
def test_results_of_different_runs_are_rejected(results: Results, condition: str) -> None:
    results["idle"][condition] = "another"
    with pytest.raises(ValueError, match=f"idle and worker differ in their {condition}"):
        build_files(results)


def test_callback_scenarios_share_one_table() -> None:
    table = format_callbacks(
        [
            {"kind": "sqlite", "callback_wake_ms": 12},
            {"kind": "mariadb", "callback_wake_ms": 34},
            {"kind": "mariadb", "callbacks": 500, "idle_cpu_cores": 0.056},
        ]
    )
    assert "| Time to wake a callback | 12.0 ms | 34.0 ms |" in table
    assert "| CPU, 500 idle callbacks | - | 5.6% |" in table


def test_missing_scenario_is_rejected(results: Results) -> None:
    del results["idle"]
    with pytest.raises(ValueError, match="--scenarios idle"):
        build_files(results)
