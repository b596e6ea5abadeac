r"""LangChain's MCP adapters for Python and JavaScript.

The Python adapters need an older `mcp` than `mcp_clients` has. To upgrade, run in this folder:

    npm install --package-lock-only --omit-lockfile-registry-resolved --save-exact PACKAGE@VERSION
    uv pip compile requirements.in --upgrade --universal --python-version 3.11 --generate-hashes \
        --no-header -o requirements.lock
"""

from __future__ import annotations

import hashlib
from pathlib import Path

from tests.support.programs import npm
from tests.support.programs.pypi import install_environment

HERE = Path(__file__).parent


def install_python() -> Path:
    """Install the Python adapters and return their environment's Python. Raises Unavailable."""
    return install_environment("langchain-mcp-adapters", HERE / "requirements.lock")


def install_javascript() -> Path:
    """Install LangChain.js and return `node_modules`. Raises Unavailable."""
    digest = hashlib.sha256((HERE / "package-lock.json").read_bytes()).hexdigest()[:12]
    return npm.installed(HERE, f"langchain-js-{digest}") / "node_modules"
