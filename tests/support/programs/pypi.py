"""Python packages whose dependencies conflict with the development lock, each in its own environment."""

from __future__ import annotations

import hashlib
import sys
from pathlib import Path

from tests.support.programs.debian import cache, download_lock
from tests.support.programs.unavailable import run


def install_environment(name: str, lock: Path) -> Path:
    """Install a lock file into a virtual environment in the test cache, and return its Python.

    The environment is reused until the lock changes. Raises Unavailable if the installation fails.
    """
    version = f"{sys.version_info.major}.{sys.version_info.minor}"
    folder = cache() / f"{name}-{version}-{hashlib.sha256(lock.read_bytes()).hexdigest()[:12]}"
    python, complete = folder / "bin" / "python", folder / "complete"
    with download_lock(name):
        if not (complete.exists() and python.exists()):
            failing = f"installing {name}"
            run([sys.executable, "-m", "venv", "--clear", "--without-pip", folder], failing=failing)
            pip: list[str | Path] = [sys.executable, "-m", "pip", "--python", python, "install"]
            run([*pip, "--quiet", "--no-deps", "-r", lock], failing=failing)
            complete.touch()
    return python
