"""Saving the results of several runs in one file."""

from __future__ import annotations

from pathlib import Path

import pytest

from bench import results
from bench.harness.scenario import Outcome, Target

pytestmark = pytest.mark.quick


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
