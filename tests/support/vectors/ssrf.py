"""Load the URLs that the egress rules must allow or reject."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

FILE = Path(__file__).with_suffix(".json")
CASES: list[dict[str, Any]] = json.loads(FILE.read_text())["cases"]
# Restante bans IP literals, which is stricter than the vectors' own policy
LITERALS = [case for case in CASES if case.get("policy") == "ip-literal"]
OTHERS = [case for case in CASES if case.get("policy") != "ip-literal"]


def verdicts(case: dict[str, Any]) -> set[str]:
    """Return the acceptable verdicts for a case."""
    return {case["verdict"], case.get("also_acceptable", case["verdict"])}
