"""Run `restante-agent` in a subprocess."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

from tests.sdk.python.fake_responses import AGENT, SECRET
from tests.sdk.python.fake_server import FakeServer
from tests.support.processes import Process

COMMAND = [sys.executable, "-m", "restante_agent"]


def environment(server: FakeServer, state: Path, **extra: str) -> dict[str, str]:
    inherited = {k: v for k, v in os.environ.items() if not k.startswith("RESTANTE_")}
    return {
        **inherited,
        "RESTANTE_URL": server.url,
        "RESTANTE_CLIENT_ID": AGENT,
        "RESTANTE_CLIENT_SECRET": SECRET,
        "RESTANTE_STATE_DIR": str(state),
        **extra,
    }


class Cli:
    def __init__(self, server: FakeServer, state: Path) -> None:
        self.server, self.state = server, state

    def run(self, *args: str, stdin: str = "", **extra: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [*COMMAND, *args],
            input=stdin,
            capture_output=True,
            text=True,
            check=False,
            timeout=60,
            env=environment(self.server, self.state, **extra),
        )

    def json(self, *args: str, stdin: str = "", code: int = 0) -> Any:
        process = self.run(*args, "--json", stdin=stdin)
        assert process.returncode == code, process.stdout + process.stderr
        return json.loads(process.stdout)  # Fails unless stdout is exactly one value.

    def start(self, *args: str, log: Path) -> Process:
        return Process([*COMMAND, *args], log=log, env=environment(self.server, self.state))
