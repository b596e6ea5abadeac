"""An agent that has only `restante-agent` and a shell, on a server whose clock the test advances."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from threading import Thread
from typing import Any

from click.testing import CliRunner, Result
from werkzeug.serving import make_server

from restante_agent.cli.main import main
from tests.sdk.python.command_line import client_variables
from tests.support.serving import inherit_environment
from tests.support.world import Caller, World

HOUR, WEEK = 3600, 7 * 86_400
_BLOCK = re.compile(
    r"^----- begin untrusted (\w+) -----\n(.*?)\n----- end untrusted \1 -----$",
    re.MULTILINE | re.DOTALL,
)


class ShellAgent:
    """Runs commands as the agent of `caller`."""

    def __init__(self, url: str, caller: Caller, folder: Path) -> None:
        self.url, self.caller = url, caller
        self.variables = client_variables(url, caller.id, caller.secret, folder / "state")

    def run(self, *words: str, code: int = 0) -> Result:
        """Run a command in this process, and check its exit code."""
        done = CliRunner().invoke(main, words, env=self.variables, catch_exceptions=False)
        assert done.exit_code == code, done.output
        return done

    def run_line(self, line: str, *, code: int = 0) -> str:
        """Run a line in a shell, check its exit code and return its output."""
        path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
        done = subprocess.run(
            ["sh", "-c", line],
            env=inherit_environment() | self.variables | {"PATH": path},
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    def take(self, **fields: Any) -> str:
        """Publish an event to the agent, claim it and return its lease."""
        self.publish(**fields)
        return find_lease(self.run("claim").stdout)

    def publish(self, **fields: Any) -> str:
        return str(self.caller.publish(self.caller, **fields)[0]["event_id"])

    def read(self, lease: str) -> dict[str, Any]:
        """Return the event of a lease or an ID, as the API shows it."""
        return dict(self.caller.call_json("GET", f"A/inbox/{lease.partition(':')[0]}"))


@contextmanager
def serve_world(world: World) -> Iterator[str]:
    """Serve the application over HTTP, and yield its URL."""
    with make_server("127.0.0.1", 0, world.app, threaded=True) as http:
        thread = Thread(target=http.serve_forever, kwargs={"poll_interval": 0.02}, daemon=True)
        thread.start()
        try:
            yield f"http://127.0.0.1:{http.server_port}"
        finally:
            http.shutdown()
            thread.join()


def list_ack_commands(output: str) -> list[str]:
    return re.findall(r"^restante-agent ack .*", output, re.MULTILINE)


def find_lease(output: str) -> str:
    """Return the lease of the only ack command in a command's output."""
    (command,) = list_ack_commands(output)
    _, _, event_id, _, generation, *_ = command.split()
    return f"{event_id}:{generation}"


def split_untrusted(output: str) -> tuple[str, str]:
    """Return the text outside the untrusted markers, and the text between them."""
    return _BLOCK.sub("", output), "\n".join(match[2] for match in _BLOCK.finditer(output))
