r"""The frameworks and runtimes that host the JavaScript SDK in tests.

To upgrade, run in `small` or `large`:

    npm install --package-lock-only --omit-lockfile-registry-resolved --save-exact PACKAGE@VERSION
"""

from __future__ import annotations

import hashlib
from pathlib import Path

from tests.support.programs import npm


def install_small() -> Path:
    """Install Express, Functions Framework and Jest, and return `node_modules`."""
    return _install("small")


def install_large() -> Path:
    """Install Next.js and Wrangler with workerd, and return `node_modules`."""
    return _install("large")


def _install(name: str) -> Path:
    folder = Path(__file__).with_name(name)
    digest = hashlib.sha256((folder / "package-lock.json").read_bytes()).hexdigest()[:12]
    return npm.installed(folder, f"javascript-hosts-{digest}") / "node_modules"
