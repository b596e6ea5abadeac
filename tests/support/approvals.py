"""Build the body of a request that approves or resumes a callback."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any


def build_approval(callback: Mapping[str, Any]) -> dict[str, Any]:
    """Return an approval of a callback as the API has described it."""
    expected = {name: callback[name] for name in ("url", "mode", "projects")}
    return {"reason": "agreed", "expected": expected}
