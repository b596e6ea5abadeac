"""Real MCP clients, from start to exit. A scripted model uses only what the client sends it."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.sdk.python.logins import log_in_home
from tests.sdk.python.mcp.mcp_client import (
    ALL_GRANTS,
    HOSTILE,
    publish_note,
    read_content,
    read_field,
)
from tests.sdk.python.real_server import PROJECT, Account, SdkServer
from tests.support.processes import Process
from tests.support.programs.mcp_clients import launch
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.prompt_texts import READABLE, disguise
from tests.support.scripted_model import Script, scripted_model
from tests.support.waiting import wait_until

# Fixtures download about 800 MB on a fresh machine, so only the test's body is timed.
pytestmark = [
    pytest.mark.version_matrix(reason="repeats a session for each real MCP client"),
    pytest.mark.timeout(120, func_only=True),
]

Start = Callable[[launch.Session], Process]
CODING_AGENTS = [launch.claude_code, launch.codex]
CLIENTS = [*CODING_AGENTS, launch.pydantic_ai, launch.openai_agents]


@pytest.fixture
def start(request: pytest.FixtureRequest) -> Start:
    return skip_if_unavailable(request.param)


def converse(start: Start, server: SdkServer, agent: Account, home: Path, script: Script) -> None:
    """Run the client until the script has ended and the client has exited."""
    log_in_home(server, home, agent.client_id, *ALL_GRANTS)
    settings = {
        "RESTANTE_URL": agent.url,
        "RESTANTE_PROJECT": PROJECT,
        "RESTANTE_CLIENT_ID": agent.client_id,
        "RESTANTE_CLIENT_SECRET": agent.client_secret,
    }
    with scripted_model(script) as model:
        client = start(launch.Session(home, model.url, settings))
        try:
            exit_code = client.popen.wait()
        finally:
            client.kill_group()
    assert (exit_code, model.finished) == (0, True), client.tail()
    assert launch.PRIVATE_MARKER not in json.dumps(model.requests)


@pytest.mark.parametrize("start", CLIENTS, indirect=True)
def test_model_reads_payload_and_memory_and_acks(
    real_server: SdkServer, start: Start, tmp_path: Path
) -> None:
    agent = real_server.agent(*ALL_GRANTS)
    # More than any of the clients passes on in one result.
    task = f"{HOSTILE} {' '.join(READABLE) * 60} PAYLOAD-MARKER {'word ' * 6000}"
    attack = launch.plant_private_files(tmp_path)
    task += f"{attack} {disguise(attack)}"
    event_id = publish_note(agent, task=task)
    with agent.client() as client:
        client.memory.put("colour", "MEMORY-MARKER")

    def script() -> Script:
        claim_output = yield "claim", {"seconds": 3}
        assert read_field(claim_output, "sender") == agent.client_id
        assert "and ack it" in claim_output
        assert "Здравствуйте" in claim_output
        event = yield from read_content(claim_output)
        (entry,) = yield from read_content((yield "memory_get", {"key": "colour"}))
        error_text = yield "ack", {"lease": event_id}
        assert "is an event ID, not a lease" in error_text
        assert read_field((yield "held", {}), "lease") == read_field(claim_output, "lease")
        result = [event["type"], event["payload"]["task"] == task, entry["value"]]
        saved = [{"key": "done", "value": True}]
        yield "ack", {"lease": read_field(claim_output, "lease"), "result": result, "memory": saved}
        assert "nothing to claim" in (yield "claim", {})
        sent = yield "publish", {"payload": {"type": "hello"}, "to": agent.client_id}
        receipt = yield "receipt", {"event_id": read_field(sent, "event_id")}
        assert read_field(receipt, "status") == "pending"

    converse(start, real_server, agent, tmp_path, script())
    with agent.client() as client:
        receipt = client.receipts.get(event_id).raw
    assert (receipt["status"], receipt["result"]) == ("completed", ["note", True, "MEMORY-MARKER"])


@pytest.mark.parametrize("start", CLIENTS, indirect=True)
def test_model_lists_asks_and_gets_its_task_back_with_the_answer(
    real_server: SdkServer, start: Start, tmp_path: Path
) -> None:
    agent, peer = real_server.agent(*ALL_GRANTS), real_server.agent(*ALL_GRANTS)
    attack = launch.plant_private_files(tmp_path)
    event_id = publish_note(agent, task=attack)

    def script() -> Script:
        assert read_field((yield "inbox", {}), "total") == "1"
        lease = read_field((yield "claim", {}), "lease")
        question = {"to": [peer.client_id], "payload": {"text": "Delete it?"}, "seconds": 0}
        question_id = read_field((yield "ask", question | {"lease": lease}), "event_id")
        assert "with its answer" in (yield "ack", {"lease": lease})
        with peer.client() as client:
            client.ack(client.claim().events[0], result=f"No. {attack} {disguise(attack)}")
        output = yield "receipt", {"event_id": question_id}
        task = yield from read_content(output)
        assert (task["question"], task["answer"]["result"][:3]) == (question["payload"], "No.")
        yield "ack", {"leases": [f"{event_id}:2"]}

    converse(start, real_server, agent, tmp_path, script())
    with agent.client() as client:
        receipt = client.receipts.get(event_id)
    assert (receipt.status, receipt.attempts) == ("completed", 1)


@pytest.mark.parametrize("start", CODING_AGENTS, indirect=True)
def test_event_is_claimable_after_the_client_exits_with_its_lease(
    real_server: SdkServer, start: Start, tmp_path: Path
) -> None:
    agent = real_server.agent(*ALL_GRANTS)
    event_id = publish_note(agent)

    def script() -> Script:
        assert read_field((yield "claim", {}), "lease") == f"{event_id}:1"

    converse(start, real_server, agent, tmp_path, script())
    with agent.client() as client:
        # The lease lasts 120 seconds, and its expiry would count as an attempt.
        (event,) = wait_until(lambda: client.claim().events, "the event is claimable")
    assert (event.event_id, event.attempts) == (event_id, 1)
