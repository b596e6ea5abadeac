"""Install npm packages into the test cache from a lock file."""

from __future__ import annotations

import shutil
import tempfile
from pathlib import Path

from tests.support.programs.debian import cache
from tests.support.programs.unavailable import Unavailable, run


def installed(here: Path, name: str) -> Path:
    """Install the lock file in `here` into the cache directory `name` and return it.

    The directory appears atomically. Raises Unavailable if the installation fails.
    """
    kept = cache() / name
    if kept.exists():
        return kept
    if shutil.which("npm") is None:
        raise Unavailable(f"Cannot download {name}, because npm is not installed.")
    kept.parent.mkdir(parents=True, exist_ok=True)
    draft = Path(tempfile.mkdtemp(prefix=f"{name}-", dir=kept.parent))
    try:
        for file in ("package.json", "package-lock.json"):
            shutil.copy(here / file, draft)
        options = ["--ignore-scripts", "--no-audit", "--no-fund", "--loglevel", "error"]
        run(["npm", "ci", "--prefix", draft, *options], failing=f"installing {name} with npm")
        if not kept.exists():  # another process may have been faster
            draft.rename(kept)
    finally:
        shutil.rmtree(draft, ignore_errors=True)
    return kept


def node() -> str:
    """Return the path of node. Raises Unavailable."""
    found = shutil.which("node")
    if found is None:
        raise Unavailable("Node.js is not installed.")
    return found
