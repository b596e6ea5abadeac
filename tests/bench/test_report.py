"""The documentation's performance tables and chart come from the release's result file."""

from __future__ import annotations

import pytest

from bench.report import BLOCK, PAGES, RELEASE_RESULTS, build_files, format_callbacks
from bench.results import Results, load

pytestmark = pytest.mark.quick


@pytest.fixture
def results() -> Results:
    return load(RELEASE_RESULTS)


def list_files_with(text: str, results: Results) -> list[str]:
    return [path.name for path, content in build_files(results).items() if text in content]


def test_pages_and_chart_match_the_result_file(results: Results) -> None:
    for path, text in build_files(results).items():
        assert path.read_text(encoding="utf-8") == text, "Run `python -m bench.report`."


def test_new_worker_rate_reaches_its_page_and_the_chart(results: Results) -> None:
    results["worker"]["results"]["rows"][0]["rate"] = 987_654
    assert list_files_with("987,654", results) == ["performance.md", "performance.svg"]


def test_new_rate_of_an_alternative_reaches_both_pages(results: Results) -> None:
    results["alternatives"]["results"]["rows"][-1]["backlog"]["rate"] = 987_654
    assert list_files_with("987,654", results) == ["README.md", "performance.md"]


def test_each_table_names_its_own_machine_and_commit(results: Results) -> None:
    results["idle"]["machine"]["processor"] = "Another processor"
    results["idle"]["commit"] = "0123abcd"
    files = build_files(results)
    blocks = {match[2]: match[0] for page in PAGES for match in BLOCK.finditer(files[page])}
    for text in ("Another processor", "0123abcd"):
        assert [name for name, block in blocks.items() if text in block] == ["idle", "conditions"]


def test_table_that_mixes_machines_is_rejected(results: Results) -> None:
    results["callback_idle"]["machine"]["processor"] = "Another processor"
    with pytest.raises(ValueError, match="--scenarios callback_wake,callback_idle,"):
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
