"""A running worker with a client secret gets the events of a project that it is granted later."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from tests.sdk.js.node_tests import with_package
from tests.sdk.python.real_server import SdkServer
from tests.support.processes import Process
from tests.support.programs.npm import node
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.serving import LiveServer
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

PROGRAMS = {
    "worker.py": """
from restante_agent import Agent, Client
Agent(Client(), lambda delivery: delivery.event.project).run()
""",
    "worker.mjs": """
import { Agent, Client } from "restante-agent";
await new Agent(new Client(), ({ event }) => event.project).run();
""",
}


@pytest.mark.parametrize("name", PROGRAMS)
def test_worker_needs_no_new_token_for_a_new_project(name: str, tmp_path: Path) -> None:
    interpreter = sys.executable if name.endswith(".py") else skip_if_unavailable(node)
    (with_package(tmp_path) / name).write_text(PROGRAMS[name])
    with LiveServer.in_folder(tmp_path) as served:
        server = SdkServer(served, require_signatures=True)
        agent = server.agent()
        variables = agent.environment(tmp_path / "state")
        worker = Process([interpreter, name], log=tmp_path / "log", env=variables, cwd=tmp_path)
        try:
            with agent.client() as client:
                wait_until(lambda: client.inbox.stats().streams, "the worker's stream")
                server.command.create_project(server.tenant, "code")
                added = [f"agent:code:{action}" for action in ("read", "claim", "publish")]
                grant = ["agent", "grant", "--tenant", server.tenant, agent.client_id, *added]
                server.command.text(*grant)
                # The worker would replace its token only after nine minutes.
                assert client.ask(agent.client_id, {}, project="code", timeout=120) == "code"
        finally:
            worker.kill_group()
