"""Both SDKs leave the project to the server, also for an agent that has several."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from restante_agent import Agent, Delivery, NotFound, Turn
from restante_agent.errors import InsufficientScope, InvalidScope, RecipientRefused
from restante_agent.types import MemoryWrite
from tests.sdk.js.node_tests import run_node
from tests.sdk.python.real_server import PROJECT, Account, SdkServer, start_sdk_server

pytestmark = pytest.mark.slow

ACTIONS = ("read", "claim", "publish", "memory")


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SdkServer]:
    started = start_sdk_server(tmp_path_factory.mktemp("served"))
    started.administer("POST", "projects", slug="another")
    yield started
    started.served.stop()


def count_in_python(account: Account, _folder: Path) -> None:
    def handle(delivery: Delivery) -> Turn:
        entry = client.memory.get("count", default=0)
        return Turn(memory=[entry.with_value(entry.value + 1), MemoryWrite("seen", 1)])

    with account.client() as client:
        for project in (None, "another"):
            client.schedules.put("daily", "0 9 29 2 *", {"to": account.client_id, "payload": {}})
            client.publish(account.client_id, {}, project=project)
        client.schedules.pause("daily")
        Agent(client, handle).run(until_empty=True)


def count_in_node(account: Account, folder: Path) -> None:
    program = """
        const [client, to] = [new Client(), process.env.RESTANTE_CLIENT_ID];
        for (const project of [undefined, "another"]) {
          await client.schedules.put("daily", "0 9 29 2 *", { to, payload: {} });
          await client.publish(to, {}, { project });
        }
        await client.schedules.pause("daily");
        await new Agent(client, async () => {
          const entry = await client.memory.get("count", { default: 0 });
          return new Turn({ memory: [{ ...entry, value: entry.value + 1 }, { key: "seen", value: 1 }] });
        }).run({ untilEmpty: true });
    """
    run_node(account, folder, program)


@pytest.mark.parametrize("language", ["python", "node"])
def test_calls_use_the_default_project_and_a_handler_uses_its_events(
    server: SdkServer, tmp_path: Path, language: str
) -> None:
    account = server.named_agent(language, *ACTIONS, project="*")
    (count_in_python if language == "python" else count_in_node)(account, tmp_path)
    with account.client() as client:
        stored = {(e.project, e.key): e.value for e in client.memory.list().entries}
        assert stored == {
            (project, key): 1 for project in (PROJECT, "another") for key in ("count", "seen")
        }
        assert [(s.project, s.paused) for s in client.schedules.list()] == [(PROJECT, True)]


def test_default_value_hides_only_a_missing_key(server: SdkServer) -> None:
    account = server.agent(*ACTIONS)
    with account.client() as client:
        client.memory.put("null", None)
        assert client.memory.get("null", default=1).value is None
        with pytest.raises(InsufficientScope, match="Name a project in which this"):
            client.memory.get("key", default=1, project="misspelled")
    with account.client(agent_id=server.agent().client_id) as client, pytest.raises(NotFound):
        client.memory.get("key", default=1)


def test_running_service_follows_the_command_in_its_error(
    server: SdkServer, tmp_path: Path
) -> None:
    to, scope = (
        server.named_agent("packer", *ACTIONS, project="*").client_id,
        "agent:another:publish",
    )
    account = server.service(f"agent:{PROJECT}:publish")
    remedy = f"restante service grant {account.client_id} {scope}"
    arguments = ("--tenant", server.tenant, account.client_id, scope)
    program = f"""
        const error = await new Client().publish("packer", {{}}, {{ project: "another" }}).catch((e) => e);
        if (!error.message.includes("{remedy}")) throw error;
    """
    run_node(account, tmp_path, program)
    with account.client() as client:
        with pytest.raises(InsufficientScope, match=remedy):
            client.publish(to, {}, project="another")
        server.command.text("service", "grant", *arguments)
        client.publish(to, {}, project="another")
        server.command.text("service", "revoke", *arguments)
        with pytest.raises(InsufficientScope):
            client.publish(to, {}, project="another")


def test_publish_command_names_its_recipients(server: SdkServer, tmp_path: Path) -> None:
    sender, _ = (server.named_agent(name, *ACTIONS) for name in ("first", "second"))
    output = sender.run("publish", "--to", "second", "--to", "first", "Hello", state=tmp_path)
    assert [line.split()[2] for line in output.stdout.splitlines()[1:]] == ["second", "first"]


def test_agent_that_may_only_publish_needs_no_project(server: SdkServer) -> None:
    to = server.agent().client_id
    with server.agent("publish").client() as client:
        client.events.cancel(client.publish(to, {}).event_id, reason="A test")
        client.schedules.put("daily", "0 9 29 2 *", {"to": to, "payload": {}})


def test_granting_the_scope_that_an_error_names_fixes_a_running_client(server: SdkServer) -> None:
    account = server.agent("read")
    with account.client() as client:
        with pytest.raises(InvalidScope) as caught:
            client.memory.put("key", 1)
        scopes = re.findall(rf"`restante agent grant {account.client_id} (\S+)`", str(caught.value))
        server.administer("PUT", f"agents/{account.client_id}/grants", grants=scopes)
        assert client.memory.put("key", 1).version == 1


def test_moved_agent_works_after_its_default_is_changed(server: SdkServer) -> None:
    account = server.agent("memory")
    update = ("agent", "update", account.client_id, "--default-project", "another")
    assert "has no scope" in server.command.run(*update).stderr
    server.administer("PUT", f"agents/{account.client_id}/grants", grants=["agent:another:memory"])
    with account.client() as client:
        with pytest.raises(InvalidScope, match="--default-project"):
            client.memory.put("key", 1)
        server.command.run(*update)
        assert client.memory.put("key", 1).project == "another"


def test_error_for_a_members_address_names_question_inboxes(server: SdkServer) -> None:
    with server.agent().client() as client, pytest.raises(RecipientRefused, match="question inbox"):
        client.ask("admin@example.com", {"text": "Deploy?"})
