"""Saving the results of a release, and comparing two releases."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from bench import history

RESULTS: dict[str, Any] = {
    "machine": {
        "processors": 2,
        "memory_gib": 8.0,
        "python": "3.11.7",
        "began": "2026-11-30T10:00:00Z",
    },
    "arguments": {"short": False, "folder": "/somewhere/private"},
    "servers": {"mysql": {"version": "9.7.0", "datadir": "/somewhere/private"}},
    "throughput": [{"kind": "mysql"}],
    "promises": [
        {
            "what": "a ratio",
            "figure": 0.512345,
            "bound": 0.5,
            "at_least": True,
            "kept": True,
            "detail": "",
        }
    ],
}


def release(version: str, *targets: tuple[str, float, float, bool]) -> dict[str, Any]:
    """Build a release from (name, value, bound, at_least) tuples."""
    promises = [
        {
            "what": what,
            "figure": figure,
            "bound": bound,
            "at_least": at_least,
            "kept": figure >= bound if at_least else figure <= bound,
        }
        for what, figure, bound, at_least in targets
    ]
    return history.summarize(version, {**RESULTS, "promises": promises})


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
    older = release("1.0", ("it", before, 0.5, at_least))
    lines = list(history.find_regressions(older, release("1.1", ("it", now, 0.5, at_least))))
    assert [line.split()[0] for line in lines] == ([label] if label else [])


def test_dropped_target_is_reported_and_new_target_is_not() -> None:
    older, newer = release("1.0", ("old", 1, 1, True)), release("1.1", ("new", 1, 1, True))
    assert list(history.find_regressions(older, newer)) == ["not measured  old"]


def test_saved_release_omits_local_paths(tmp_path: Path) -> None:
    folder = tmp_path / "history"
    file = history.save("1.2.0", RESULTS, folder)
    assert file == folder / "1.2.0.json"
    assert "private" not in file.read_text()
    (saved,) = history.load_releases(folder)
    assert saved == json.loads(file.read_text())
    assert saved["servers"] == {"mysql": "9.7.0"}
    assert saved["promises"]["a ratio"]["figure"] == 0.5123


@pytest.mark.parametrize("version", ["", "../1.0", "1/0", "."])
def test_invalid_version_is_rejected(tmp_path: Path, version: str) -> None:
    with pytest.raises(ValueError, match="is not a valid version"):
        history.save(version, RESULTS, tmp_path)
    assert not list(tmp_path.iterdir())


def test_releases_are_sorted_by_measurement_time(tmp_path: Path) -> None:
    for version, year in (("1.10", 2027), ("1.9", 2026)):
        machine = {**RESULTS["machine"], "began": f"{year}-01-01T00:00:00Z"}
        history.save(version, {**RESULTS, "machine": machine}, tmp_path)
    assert [saved["version"] for saved in history.load_releases(tmp_path)] == ["1.9", "1.10"]
