"""`mcp-remote`, and a JavaScript SDK of MCP revision 2025-03-26."""

from __future__ import annotations

import hashlib
from pathlib import Path

from tests.support.programs import npm

HERE = Path(__file__).parent


def install_mcp_remote() -> Path:
    """Install both packages into the test cache, and return `node_modules`. Raises Unavailable."""
    digest = hashlib.sha256((HERE / "package-lock.json").read_bytes()).hexdigest()[:12]
    return npm.installed(HERE, f"mcp-remote-{digest}") / "node_modules"
