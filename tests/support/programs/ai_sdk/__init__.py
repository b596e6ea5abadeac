r"""Vercel's AI SDK, for the tests of its adapter.

To upgrade, run in this folder:

    npm install --package-lock-only --omit-lockfile-registry-resolved --save-exact PACKAGE@VERSION
"""

from __future__ import annotations

import hashlib
from pathlib import Path

from tests.support.programs import npm


def install() -> Path:
    """Install the AI SDK, its providers for OpenAI and Anthropic, and Zod, and return `node_modules`."""
    here = Path(__file__).parent
    digest = hashlib.sha256((here / "package-lock.json").read_bytes()).hexdigest()[:12]
    return npm.installed(here, f"ai-sdk-{digest}") / "node_modules"
