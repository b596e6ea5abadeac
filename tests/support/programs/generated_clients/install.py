"""Install the client generators into the test cache."""

from __future__ import annotations

import hashlib
from pathlib import Path

from tests.support.programs import npm
from tests.support.programs.debian import download_lock
from tests.support.programs.pypi import install_environment

HERE = Path(__file__).parent


def install_python_generator() -> Path:
    """Install openapi-python-client and return its environment's Python. Raises Unavailable."""
    return install_environment("openapi-python-client", HERE / "requirements.lock")


def install_typescript_generator() -> Path:
    """Install openapi-typescript, openapi-fetch and tsc, and return `node_modules`.

    Raises Unavailable if the installation fails.
    """
    with download_lock("openapi-typescript"):
        digest = hashlib.sha256((HERE / "package-lock.json").read_bytes()).hexdigest()[:12]
        return npm.installed(HERE, f"openapi-typescript-{digest}") / "node_modules"
