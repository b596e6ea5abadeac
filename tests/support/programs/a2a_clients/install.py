"""Install the JavaScript client into the test cache."""

from __future__ import annotations

import hashlib
from pathlib import Path

from tests.support.programs import npm
from tests.support.programs.debian import download_lock

HERE = Path(__file__).parent


def install_javascript_client() -> Path:
    """Return the `node_modules` folder that contains `@a2a-js/sdk`. Raises Unavailable."""
    with download_lock("a2a-clients"):
        digest = hashlib.sha256((HERE / "package-lock.json").read_bytes()).hexdigest()[:12]
        return npm.installed(HERE, f"a2a-clients-{digest}") / "node_modules"
