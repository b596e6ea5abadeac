"""Run an example, or a program from a guide, as an agent of a real server."""

from __future__ import annotations

import os
import sys
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from restante_agent import Publication
from tests.docs.frameworks import openai_variables
from tests.sdk.python.real_server import PROJECT, Account
from tests.support.paths import ROOT
from tests.support.processes import Process
from tests.support.programs.mcp_clients import launch
from tests.support.programs.unavailable import run, skip_if_unavailable
from tests.support.scripted_model import Model
from tests.support.waiting import wait_until

FRAMEWORKS = {
    "langgraph_agent.py": "openai:scripted",
    "openai_agent.py": "scripted",
    "pydantic_ai_agent.py": "openai:scripted",
}
COMMANDS = {
    "forward.py": [sys.executable, "forward.py"],
    "forward.mjs": ["node", "forward.mjs"],
    "forward.sh": [launch.SERVER, "listen", "--exec", "sh forward.sh"],
}
RUN_WITH_SHORT_WAITS = """
import runpy, sys
from restante_agent.worker import outage
outage.FIRST_WAIT_SECONDS = outage.MAX_DOUBLED_SECONDS = 0.01
runpy.run_path(sys.argv[1], run_name="__main__")
"""


@dataclass
class GuideAgent:
    """An agent that runs an example, or a program from a guide."""

    account: Account
    folder: Path
    process: Process = field(init=False)

    def start(self, name: str, url: str, *, setup: str = "") -> None:
        if name in COMMANDS:
            argv = COMMANDS[name]
            for program in {"forward.mjs": ["node"], "forward.sh": ["jq", "curl"]}.get(name, []):
                skip_if_unavailable(
                    partial(run, [program, "--version"], failing=f"The page needs {program}")
                )
        else:
            path = name if (self.folder / name).exists() else str(ROOT / "examples" / name)
            argv = [
                str(skip_if_unavailable(launch.install_frameworks)),
                "-c",
                setup + RUN_WITH_SHORT_WAITS,
                path,
            ]
        env = {
            **self.account.environment(self.folder / "state"),
            "PYTHONPATH": os.pathsep.join([str(ROOT / "sdk/python"), str(ROOT)]),
            "SERVICE_URL": f"{url}/v1/responses",
            "MODEL": FRAMEWORKS.get(name, "openai:scripted"),
            "OPENAI_API_KEY": "scripted",
            **openai_variables(Model(url=url)),
        }
        self.process = Process(argv, log=self.folder / "log", env=env, cwd=self.folder)

    def publish(self, **fields: str) -> str:
        """Publish an event that moves to quarantine if a single attempt fails."""
        request = {"text": "Hello", "model": "scripted", "input": []}
        payload = {"type": "question", **(fields or request)}
        event = Publication(
            recipients=self.account.client_id, project=PROJECT, payload=payload, max_attempts=1
        )
        with self.account.client() as client:
            return client.publish(event).events[0].event_id

    def expect(self, status: str, event_id: str | None = None) -> Any:
        """Check the final status of an event, by default a new one, and return its result."""
        event_id = event_id or self.publish()
        with self.account.client() as client:

            def has_ended() -> bool:
                assert self.process.is_running(), self.process.tail()
                return client.receipts.get(event_id, wait_seconds=1).status not in (
                    "pending",
                    "claimed",
                )

            wait_until(has_ended, "the event to end", timeout_seconds=120)
            receipt = client.receipts.get(event_id)
        assert receipt.status == status, self.process.tail()
        return receipt.result

    def expect_outage(self) -> None:
        self.publish()
        log = self.process.log
        wait_until(lambda: "An outage began" in log.read_text(), "an outage", timeout_seconds=120)
