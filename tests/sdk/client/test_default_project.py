"""Test publishing by name and without a project, in both SDKs, against a real server."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from restante_agent import Agent, ConfigurationError, Publication, Turn
from testkit.unavailable import skip_if_unavailable
from tests.docs.pages import ROOT
from tests.sdk.real_server import PROJECT, Account, Server
from tests.sdk_js.node_tests import node

pytestmark = pytest.mark.slow

PUBLISH_IN_NODE = f"""
import {{ Client }} from "{(ROOT / "sdk/js/node.js").as_uri()}";
const client = new Client();
const {{ events }} = await client.publish({{ recipients: [process.argv[1]], type: "t", payload: {{}} }});
console.log(events[0].status);
"""


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    server = Server(tmp_path)
    yield server
    server.served.stop()


def note(recipient: Account) -> Publication:
    return Publication(payload={"type": "note"}, recipients=[recipient.client_id])


def publish_in_node(sender: Account, recipient: Account, state: Path) -> str:
    argv = [
        skip_if_unavailable(node),
        "--input-type=module",
        "-e",
        PUBLISH_IN_NODE,
        recipient.client_id,
    ]
    done = subprocess.run(
        argv, env=sender.environment(state), capture_output=True, text=True, check=False
    )
    return done.stdout + done.stderr


def test_only_project_is_the_default_until_both_sides_have_a_second(
    server: Server, tmp_path: Path
) -> None:
    agent, service = server.agent(), server.service("tenant:events:publish")
    for sender in (agent, service):
        with sender.client() as client:
            client.publish(note(agent))
        assert publish_in_node(sender, agent, tmp_path) == "pending\n"

    server.served.command.text("project", "create", "--tenant", server.tenant, "second")
    with service.client() as client:  # The recipient still has one project.
        client.publish(note(agent))
        with pytest.raises(TimeoutError):
            client.ask(agent.client_id, {}, timeout=0)
    assert publish_in_node(service, agent, tmp_path) == "pending\n"

    grant = ("--tenant", server.tenant, agent.client_id, "agent:second:claim")
    server.served.command.text("agent", "grant", *grant)
    expected = f"is allowed to publish in several projects: {PROJECT}, second"
    with service.client() as client, pytest.raises(ConfigurationError, match=expected):
        client.publish(note(agent))
    assert expected in publish_in_node(service, agent, tmp_path)
    with agent.client() as client:  # Its grants still cover one project.
        client.publish_many([note(agent)])
        client.leases.turn(publish=[note(agent)])
        assert [event.project for event in client.events.list().events] == [PROJECT] * 9


def test_error_names_the_missing_scope(server: Server) -> None:
    for actions, expected in (
        (("read",), "may not publish in any project"),
        (("publish",), "has no read or claim scope"),
    ):
        agent = server.agent(*actions)
        with agent.client() as client, pytest.raises(ConfigurationError, match=expected):
            client.publish(note(agent))


def test_turn_of_a_handler_publishes_in_the_project_of_the_event(
    server: Server, tmp_path: Path
) -> None:
    first, second = server.agent(), server.agent()
    with first.client() as client:
        client.publish(note(first))
        agent = Agent(client, lambda _: Turn(publish=[note(second)]), state_dir=tmp_path)
        agent.run(until_empty=True)
    with second.client() as client:
        assert [event.project for event in client.events.list().events] == [PROJECT]
