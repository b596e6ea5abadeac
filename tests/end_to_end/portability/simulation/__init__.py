"""Make Python processes resemble those of another operating system."""

from __future__ import annotations

import os
from pathlib import Path


def simulate(system: str) -> dict[str, str]:
    """Return the environment variables that simulate "macos" or "windows", except on Windows."""
    if os.name == "nt":
        return {}
    return {"PYTHONPATH": str(Path(__file__).parent), "SIMULATED_SYSTEM": system}
