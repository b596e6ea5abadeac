"""Run `restante-agent` in a subprocess."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from tests.sdk.python.fake_responses import AGENT, SECRET
from tests.sdk.python.fake_server import FakeServer
from tests.support.processes import Process
from tests.support.serving import inherit_environment

COMMAND = [sys.executable, "-m", "restante_agent"]


class AgentCommand:
    """Runs `restante-agent …` with a complete environment."""

    def __init__(self, environment: dict[str, str], command: Sequence[str] = COMMAND) -> None:
        self.environment, self.command = environment, command

    def run(
        self, *args: str, stdin: str = "", **variables: str
    ) -> subprocess.CompletedProcess[str]:
        """Run a command and return the result, whatever its exit code."""
        return subprocess.run(
            [*self.command, *args],
            input=stdin,
            capture_output=True,
            text=True,
            check=False,
            timeout=90,
            env=self.environment | variables,
        )

    def json(self, *args: str, stdin: str = "", code: int = 0) -> Any:
        """Run a command with `--json`, check its exit code and return the parsed output."""
        process = self.run(*args, "--json", stdin=stdin)
        assert process.returncode == code, process.stdout + process.stderr
        return json.loads(process.stdout)  # Fails unless stdout is exactly one value.

    def start(self, *args: str, log: Path) -> Process:
        return Process([*self.command, *args], log=log, env=self.environment)


class Cli(AgentCommand):
    """Runs the commands as the agent of a fake server."""

    def __init__(self, server: FakeServer, state: Path) -> None:
        super().__init__(inherit_environment() | client_variables(server.url, AGENT, SECRET, state))
        self.server = server


def client_variables(url: str, client_id: str, secret: str, state: Path) -> dict[str, str]:
    """Return the environment variables that connect an SDK to a server."""
    return {
        "RESTANTE_URL": url,
        "RESTANTE_CLIENT_ID": client_id,
        "RESTANTE_CLIENT_SECRET": secret,
        "RESTANTE_STATE_DIR": str(state),
    }
