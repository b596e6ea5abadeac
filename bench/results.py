"""Read and write result files.

A result file is a JSON object with one entry per scenario. Each entry comes from a single run.
"""

from __future__ import annotations

import json
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from bench.harness.scenario import Outcome, Result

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
