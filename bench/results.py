"""Compare two result files, and exit with status 1 on a regression.

A result file is a JSON object with one entry per scenario. Each entry comes from a single run.
"""

from __future__ import annotations

import argparse
import json
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from bench.harness.scenario import Outcome, Result

TOLERANCE = 0.1
"""A value may be worse by this fraction before it counts as a regression and not as noise."""

Results = dict[str, Result]


def load(path: Path) -> Results:
    return json.loads(path.read_text())


def save(path: Path, scenario: str, outcome: Outcome, conditions: Mapping[str, Any]) -> None:
    """Add or replace one scenario in a result file, and keep the others."""
    results = load(path) if path.exists() else {}
    results[scenario] = {
        "measured_at": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
        **conditions,
        "results": outcome.results,
        "targets": [target.to_dict() for target in outcome.targets],
    }
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(results, indent=1) + "\n")


def find_regressions(older: Results, newer: Results) -> Iterator[str]:
    """Yield a line for each target that is newly missed, over 10% worse, or no longer measured."""
    before, after = _targets_by_name(older), _targets_by_name(newer)
    for name, old in before.items():
        if name not in after:
            yield f"not measured  {name}"
            continue
        new = after[name]
        change = old["value"] - new["value"]
        loss = change if old["at_least"] else -change
        missed = old["met"] and not new["met"]
        if missed or loss > TOLERANCE * abs(old["value"]):
            label = "missed" if missed else "worse"
            yield f"{label:<12}  {name}: {old['value']:.2f}, now {new['value']:.2f}"


def _targets_by_name(results: Results) -> dict[str, Result]:
    return {target["name"]: target for entry in results.values() for target in entry["targets"]}


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.results", description=__doc__)
    parser.add_argument("older", type=Path)
    parser.add_argument("newer", type=Path)
    args = parser.parse_args()
    older, newer = load(args.older), load(args.newer)
    for scenario in sorted(older.keys() & newer.keys()):
        for condition in ("machine", "servers", "short"):
            if older[scenario][condition] != newer[scenario][condition]:
                print(f"Warning: the two runs of {scenario} differ in `{condition}`.")
    lines = list(find_regressions(older, newer))
    print(*lines or ["no regressions"], sep="\n")
    raise SystemExit(bool(lines))


if __name__ == "__main__":
    main()
