"""Run `restante-agent mcp` and call its tools over standard input."""

from __future__ import annotations

import json
import os
import signal
import subprocess
from contextlib import suppress
from typing import Any

from tests.sdk.python.command_line import COMMAND


class StdioServer:
    """The real command, with a lease long enough that expiry cannot pass a test."""

    def __init__(self, env: dict[str, str], *options: str, wrapped: bool = False) -> None:
        # With `wrapped`, the parent is a shell that can be killed while the pipes stay open.
        launcher = ["sh", "-c", '"$@"; exit', "sh"] if wrapped else []
        self.process = subprocess.Popen(
            [*launcher, *COMMAND, "mcp", "--lease", "3600", *options],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env=env,
            start_new_session=True,
            bufsize=0,
        )
        client = {"name": "test", "version": "1"}
        self.send("initialize", protocolVersion="2025-06-18", capabilities={}, clientInfo=client)
        self.process.stdout.readline()
        self.process.stdin.write(b'{"jsonrpc": "2.0", "method": "notifications/initialized"}\n')

    def send(self, method: str, **params: Any) -> None:
        message = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        self.process.stdin.write(json.dumps(message).encode() + b"\n")

    def call(self, name: str, **arguments: Any) -> dict[str, Any]:
        self.send("tools/call", name=name, arguments=arguments)
        return json.loads(self.process.stdout.readline())["result"]["structuredContent"]

    def signal(self, *numbers: int) -> None:
        for number in numbers:
            os.kill(self.process.pid, number)

    def kill_group(self) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)

    def close_stdin_during_wait(self) -> None:
        self.send("tools/call", name="claim", arguments={"seconds": 55})
        assert self.call("held")["leases"]  # Meanwhile, the claim reaches the server.
        self.process.stdin.close()

    def close_stdout_during_call(self) -> None:
        self.process.stdout.close()
        self.send("tools/call", name="held", arguments={})
