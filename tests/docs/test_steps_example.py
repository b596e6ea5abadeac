"""Kill examples/reviewed_reply.py at each point of its work, with the real llama.cpp and a real model."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from restante.models.members import Role
from tests.blueprints.console.support.browser import signed_in
from tests.blueprints.console.support.questions import reply
from tests.blueprints.support.administration import administrator, change
from tests.end_to_end.browser.seeded_server import TENANT, seeded_server
from tests.support.paths import ROOT
from tests.support.programs.local_model import LocalModel
from tests.support.programs.mcp_clients import launch
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.world import verbs

pytestmark = [
    pytest.mark.large_download(reason="needs llama.cpp and a model"),
    pytest.mark.timeout(900),
]

# The worker kills itself when the model has replied in the named step, or when the handler ends.
RUN_UNTIL_KILLED = """
import os, signal, sys
from examples import reviewed_reply as example

def kill_at(point, value):
    if point.startswith(sys.argv[1]):
        os.kill(os.getpid(), signal.SIGKILL)
    return value

write = example.write
example.write = lambda instructions, text: kill_at(instructions, write(instructions, text))

def handle(delivery):
    try:
        return example.handle(delivery)
    finally:
        kill_at("return", None)

example.Agent(example.Client(), handle).run(until_empty=True)
"""


@pytest.fixture
def model(tmp_path: Path) -> Iterator[LocalModel]:
    started = LocalModel(tmp_path)
    yield started
    started.process.kill()


def test_example_survives_a_kill_at_each_point(model: LocalModel, tmp_path: Path) -> None:
    python = skip_if_unavailable(launch.install_frameworks)
    with seeded_server(f"sqlite:///{tmp_path}/restante.db", tmp_path, full=False) as server:
        world, member = server.world, server.members[Role.OPERATOR]
        agent, inbox = (world.agent(TENANT, n, verbs("billing")) for n in ("writer", "approvals"))
        change(administrator(world, TENANT), inbox, answered_by=[member.email])

        def run(killed_at: str) -> list[str]:
            """Start the worker. Return the first word of each request to the model."""
            variables = {
                "PYTHONPATH": os.pathsep.join([str(ROOT / "sdk/python"), str(ROOT)]),
                "OPENAI_BASE_URL": f"{model.url}/v1",
                "RESTANTE_URL": server.served.url,
                "RESTANTE_CLIENT_ID": agent.id,
                "RESTANTE_CLIENT_SECRET": agent.secret,
                "RESTANTE_STATE_DIR": str(tmp_path / "state"),
            }
            argv = [python, "-c", RUN_UNTIL_KILLED, killed_at]
            done = subprocess.run(argv, env=variables, capture_output=True, text=True, check=False)
            assert done.returncode == (0 if killed_at == "never" else -signal.SIGKILL), done.stderr
            return [line.split()[3] for line in done.stdout.splitlines()]

        (event,) = agent.publish(
            agent,
            project="billing",
            payload={"text": "Where is my order?"},
            backoff={"base_seconds": 0, "max_seconds": 0},
        )
        assert run(killed_at="Reply") == ["Reply"]
        assert run(killed_at="Shorten") == ["Reply", "Shorten"]
        assert run(killed_at="return") == ["Shorten"]
        assert run(killed_at="never") == []
        (question,) = inbox.get("A/inbox").json["events"]
        reply(signed_in(world, member), question["event_id"])
        assert run(killed_at="return") == run(killed_at="never") == []
        result = agent.get(f"events/{event['event_id']}").json["result"]
        assert result == {"reply": question["payload"]["proposal"]}
        assert result["reply"]
