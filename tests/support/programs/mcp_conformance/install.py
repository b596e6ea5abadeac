"""Install the packages into the test cache."""

from __future__ import annotations

import hashlib
from pathlib import Path

from tests.support.programs import npm
from tests.support.programs.debian import download_lock
from tests.support.programs.unavailable import Unavailable

HERE = Path(__file__).parent


def install_conformance_suite() -> tuple[Path, Path]:
    """Return the paths of `node` and of `node_modules`. Raises Unavailable."""
    with download_lock("mcp-conformance"):
        digest = hashlib.sha256((HERE / "package-lock.json").read_bytes()).hexdigest()[:12]
        modules = npm.installed(HERE, f"mcp-conformance-{digest}") / "node_modules"
    node = next(modules.glob("node-*/bin/node"), None)
    if node is None:
        raise Unavailable("The lock file has no Node.js 22 for this platform.")
    return node, modules
