"""Saving the results of several runs in one file, and comparing two files."""

from __future__ import annotations

from pathlib import Path

import pytest

from bench import results
from bench.harness.scenario import Outcome, Target


def release(*targets: Target) -> results.Results:
    return {"scenario": {"targets": [target.to_dict() for target in targets]}}


@pytest.mark.parametrize(
    ("before", "now", "at_least", "label"),
    [
        (0.60, 0.55, True, None),
        (0.80, 0.70, True, "worse"),
        (0.51, 0.49, True, "missed"),
        (0.40, 0.30, True, "worse"),
        (0.40, 0.90, True, None),
        (0.20, 0.21, False, None),
        (0.20, 0.30, False, "worse"),
        (0.49, 0.51, False, "missed"),
        (0.30, 0.10, False, None),
        (0.0, 1.0, False, "missed"),
    ],
)
def test_regression_is_a_newly_missed_target_or_a_loss_over_ten_percent(
    before: float, now: float, *, at_least: bool, label: str | None
) -> None:
    older, newer = (release(Target("it", value, 0.5, at_least)) for value in (before, now))
    lines = list(results.find_regressions(older, newer))
    assert [line.split()[0] for line in lines] == ([label] if label else [])


def test_dropped_target_is_reported_and_new_target_is_not() -> None:
    older, newer = release(Target("old", 1, 1)), release(Target("new", 1, 1))
    assert list(results.find_regressions(older, newer)) == ["not measured  old"]


def test_saving_replaces_one_scenario_and_keeps_the_others(tmp_path: Path) -> None:
    path = tmp_path / "new-folder" / "results.json"
    results.save(path, "worker", Outcome("first", [Target("old", 1, 1)]), {"short": True})
    results.save(path, "throughput", Outcome("second", []), {"short": True})
    results.save(path, "worker", Outcome("third", [Target("new", 2, 1)]), {"short": False})
    saved = results.load(path)
    assert {name: (entry["results"], entry["short"]) for name, entry in saved.items()} == {
        "worker": ("third", False),
        "throughput": ("second", True),
    }
    assert [(t["name"], t["met"]) for t in saved["worker"]["targets"]] == [("new", False)]
