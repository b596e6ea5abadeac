"""Test what the `restante` command does before it imports the server."""

from __future__ import annotations

import os
import subprocess
import sys

FORK_SAFETY = "OBJC_DISABLE_INITIALIZE_FORK_SAFETY"
# Only the entry point sees macOS, because other modules would import its system libraries.
START_ON_MACOS = f"""
import os, sys, types
from restante_server.cli import __main__ as entry_point
print(os.environ.get("{FORK_SAFETY}"), flush=True)
entry_point.sys = types.SimpleNamespace(**vars(sys) | dict(platform="darwin"))
entry_point.main()
"""


def test_serve_restarts_once_on_macos_with_the_same_arguments() -> None:
    argv = [sys.executable, "-c", START_ON_MACOS, "serve", "--help"]
    env = os.environ | {FORK_SAFETY: "NO"}
    first, second, usage, *_ = subprocess.check_output(argv, env=env, text=True).splitlines()
    assert (first, second) == ("NO", "YES")
    assert usage.startswith("Usage:")
    assert "serve" in usage
