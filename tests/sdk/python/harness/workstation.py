"""A home directory with the real Claude Code and Codex, whose settings name a scripted model."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from uuid import uuid4

import psutil
import pytest

from restante_agent import Client, Publication
from restante_agent.types import Receipt
from tests.sdk.python.command_line import COMMAND
from tests.sdk.python.real_server import PROJECT, Account, SdkServer
from tests.support.processes import Process
from tests.support.programs.mcp_clients import launch
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.scripted_model import Json, Model, Reply, ToolCall, serve_model
from tests.support.waiting import wait_until

PROVIDER_KEY = "PROVIDER-KEY-AS-LONG-AS-A-REAL-ONE"
PROMPT = "Answer the question."
both_harnesses = pytest.mark.parametrize("harness", ["claude", "codex"])


@dataclass
class Workstation:
    home: Path
    agent: Account
    client: Client
    model: Model
    stack: ExitStack

    @property
    def folder(self) -> Path:
        return self.home / "work"

    @property
    def latest_request(self) -> str:
        return json.dumps(self.model.requests[-1])

    def write(self, name: str, text: str) -> None:
        (self.home / name).parent.mkdir(parents=True, exist_ok=True)
        (self.home / name).write_text(text)

    def configure(self, url: str, *, claude: Json | None = None, codex: str = "") -> None:
        """Put the provider and its key into the settings files, and nowhere else."""
        env = launch.claude_code_variables(url) | {"CLAUDE_CODE_MAX_RETRIES": "0"}
        del env["ANTHROPIC_AUTH_TOKEN"]
        settings = {"env": env, "apiKeyHelper": f"echo {PROVIDER_KEY}", **(claude or {})}
        self.write(".claude/settings.json", json.dumps(settings))
        provider = (
            f'model_providers.scripted.experimental_bearer_token = "{PROVIDER_KEY}"\n'
            "model_providers.scripted.request_max_retries = 0\n"
            "model_providers.scripted.stream_max_retries = 0\n"
        )
        self.write(".codex/config.toml", launch.CODEX_CONFIG.format(url=url) + provider + codex)

    def build_environment(self) -> dict[str, str]:
        programs = (
            skip_if_unavailable(launch.install_claude_code),
            skip_if_unavailable(launch.install_codex),
        )
        path = os.pathsep.join([*(str(program.parent) for program in programs), os.environ["PATH"]])
        variables = self.agent.environment(self.home / "state")
        own = {name: value for name, value in variables.items() if name.startswith("RESTANTE_")}
        return launch.Session(self.home, "", {}).environment(**own, PATH=path)

    def listen(self, harness: str, *options: str, **variables: str) -> Process:
        argv = [*COMMAND, "listen", "--harness", harness, "--prompt", PROMPT, "--drain=0", *options]
        env = self.build_environment() | variables
        process = Process(argv, log=self.home / f"{uuid4()}.log", env=env, cwd=self.home)
        self.stack.callback(lambda: print(process.tail()))  # noqa: T201 - shown if the test fails
        self.stack.callback(process.stop)
        return process

    def publish(self, text: str = "Hello.", sender: Client | None = None, **fields: Any) -> str:
        payload = {"type": "question", "text": text}
        event = Publication(
            recipients=self.agent.client_id,
            project=PROJECT,
            payload=payload,
            backoff_base_seconds=1,
            backoff_max_seconds=1,
            **fields,
        )
        return (sender or self.client).publish(event).events[0].event_id

    def wait(self, event_id: str, sender: Client | None = None) -> Receipt:
        def find_ended() -> Receipt | None:
            receipt = (sender or self.client).receipts.get(event_id, wait_seconds=1)
            return receipt if receipt.status in ("completed", "quarantined", "cancelled") else None

        return wait_until(find_ended, "the event to end")

    def ask(self, text: str = "Hello.", sender: Client | None = None, **fields: Any) -> Receipt:
        return self.wait(self.publish(text, sender, max_attempts=1, **fields), sender)

    def call_tools(self, *calls: ToolCall) -> None:
        """Let the model make these calls in each conversation, and answer with their outputs."""

        def respond(_: Json, outputs: list[str]) -> Reply:
            return calls[len(outputs)] if len(outputs) < len(calls) else json.dumps(outputs)

        self.model.respond = respond


def list_descendants(process: Process) -> dict[int, str]:
    """Return the command lines of a process's descendants, by their IDs."""
    found = {}
    for child in psutil.Process(process.pid).children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            found[child.pid] = " ".join(child.cmdline())
    return found


@contextmanager
def open_workstation(server: SdkServer, home: Path) -> Iterator[Workstation]:
    agent = server.named_agent(f"laptop-{uuid4().hex}")
    with serve_model(Model()) as model, agent.client() as client, ExitStack() as stack:
        station = Workstation(home, agent, client, model, stack)
        station.folder.mkdir(parents=True)
        station.configure(model.url)
        yield station
