"""A server with an agent that has A2A turned on, and helpers to call that agent."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.sdk.python.command_line import client_variables
from tests.support.deployment import Deployment
from tests.support.processes import Process
from tests.support.programs.a2a_clients.clients import Json, OfficialClient
from tests.support.programs.a2a_clients.install import HERE
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.serving import LiveServer
from tests.support.waiting import wait_until
from tests.support.world import Caller


def turn_on_a2a(deployment: Deployment) -> None:
    """Make the deployment's agent an A2A agent."""
    changes = {"a2a": True, "description": "Shouts.", "capabilities": ["shout"]}
    deployment.add_service().call_json("PATCH", f"admin/agents/{deployment.agent.id}", **changes)


@contextmanager
def serve_a2a(folder: Path) -> Iterator[Deployment]:
    """Run a server on SQLite whose agent has A2A turned on."""
    with LiveServer.in_folder(folder) as served:
        deployment = Deployment(served)
        turn_on_a2a(deployment)
        yield deployment


def start_agent(deployment: Deployment, folder: Path, *, lease_seconds: int) -> Process:
    """Start the agent's process, with its state and log in `folder`."""
    agent = deployment.agent
    variables = client_variables(deployment.served.url, agent.id, agent.secret, folder / "state")
    command = [sys.executable, "-u", str(HERE / "agent.py"), str(lease_seconds)]
    return Process(command, log=folder / "agent.log", env=variables)


def connect(
    kind: type[OfficialClient], deployment: Deployment, caller: Caller, folder: Path
) -> OfficialClient:
    """Return a client that calls the deployment's agent as `caller`."""
    url = f"{deployment.served.url}/a2a/{deployment.agent.id}"
    return skip_if_unavailable(lambda: kind(url, caller.id, caller.secret, folder))


def submit(client: OfficialClient, message: Json) -> Json:
    """Send a message and return the task without waiting for the agent."""
    return client.call("SendMessage", message=message, configuration={"returnImmediately": True})


def wait_for_output(agent: Process, text: str) -> None:
    """Wait until the agent has printed the text."""
    wait_until(lambda: text in agent.log.read_text(), f"the agent to print {text!r}")
