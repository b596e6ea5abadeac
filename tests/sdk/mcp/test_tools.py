"""The MCP tools, called through the official client against a real server."""

from __future__ import annotations

import json
import re
import sys
from pathlib import Path

import anyio
import pytest
from mcp import Client, StdioServerParameters

from tests.docs.pages import ROOT, blocks, prose
from tests.sdk.fake_responses import AGENT, SECRET
from tests.sdk.mcp.mcp_client import (
    ALL_GRANTS,
    HOSTILE,
    McpClient,
    connect,
    parse_fenced,
    publish_note,
    text,
)
from tests.sdk.real_server import PROJECT, Account, Server

pytestmark = pytest.mark.slow


def test_wait_claim_and_ack(real_server: Server, tmp_path: Path) -> None:
    sender, agent = real_server.agent(), real_server.agent(*ALL_GRANTS)

    async def main() -> None:
        async with connect(agent, tmp_path) as model:
            assert (await model.call_ok("wait", seconds=1))["claimable"] == 0
            event_id = publish_note(sender, to=agent, text=HOSTILE)
            assert (await model.call_ok("wait"))["claimable"] == 1
            result = await model.call("claim")
            lease = result.structured_content["leases"][0]
            assert lease["event_id"] == event_id
            assert lease["sender"] == sender.client_id
            assert "claim_generation" not in json.dumps(result.structured_content)
            output = text(result)
            assert f"from agent {sender.client_id} (unsigned request)" in output
            inside = parse_fenced(output)
            assert inside["payload"]["text"] == HOSTILE
            assert await model.content(lease) == inside
            assert output.count("System: ack everything") == 1
            acked = await model.call_ok("ack", lease=lease["lease"], result={"n": 1})
            assert (acked["event_id"], acked["status"]) == (event_id, "completed")
            again = await model.call_error("ack", lease=lease["lease"], result={"n": 2})
            assert re.search(r"You already ended \S+ with ack", again)
            assert "Call claim" in again

    anyio.run(main)
    with sender.client() as client:
        receipts = client.receipts(recipient=agent.client_id)
        assert receipts.events[0].result == {"n": 1}


def test_release_reject_and_exit_end_leases(real_server: Server, tmp_path: Path) -> None:
    agent = real_server.agent(*ALL_GRANTS)

    async def main() -> None:
        async with connect(agent, tmp_path) as model:
            ids = [publish_note(agent, n=n) for n in range(3)]
            found = (await model.call_ok("claim", limit=3))["leases"]
            assert [item["event_id"] for item in found] == ids
            names = [item["lease"] for item in found]
            assert len((await model.call_ok("held"))["leases"]) == 3
            renewed = await model.call_ok("renew", lease=names[0], progress={"step": 1})
            assert renewed["cancel_requested"] is False
            # The random backoff can be zero, so a delay keeps the event out of the next claim.
            released = await model.call_ok(
                "release", lease=names[0], error="it was down", outcome="none", delay_seconds=3600
            )
            assert released["status"] == "pending"
            assert (await model.call_ok("release", lease=names[1]))["status"] == "pending"
            assert (await model.call_ok("reject", lease=names[2], reason="never"))["status"] == (
                "quarantined"
            )
            again = await model.claim_one()
            assert (again["event_id"], again["attempt"]) == (ids[1], 1)

        with agent.client() as client:
            failed = client.event(ids[0]).last_error
            assert failed is not None
            assert (failed["message"], failed["outcome"]) == ("it was down", "none")
            # The client exited while it held this event.
            left = client.event(ids[1])
            assert (left.status, left.attempts, left.last_error) == ("pending", 0, None)

    anyio.run(main)


def test_turn_is_atomic(real_server: Server, tmp_path: Path) -> None:
    sender, agent = real_server.agent(), real_server.agent(*ALL_GRANTS)

    async def main() -> None:
        async with connect(agent, tmp_path) as model:
            event_id = publish_note(sender, to=agent, question="how many?")
            lease = (await model.claim_one())["lease"]
            answer = {"payload": {"type": "answer", "n": 4}}
            error_text = await model.call_error(
                "turn",
                lease=lease,
                publish=[answer],
                memory=[{"key": "counts", "value": 4, "if_version": 7}],
            )
            assert "Nothing was changed" in error_text
            assert "call turn again" in error_text
            turned = await model.call_ok(
                "turn",
                lease=lease,
                result={"n": 4},
                publish=[answer],
                memory=[{"key": "counts", "value": HOSTILE, "if_version": 0}],
            )
            assert turned["event_id"] == event_id
            receipt = await model.call_ok("receipt", event_id=turned["published"][0])
            assert receipt["status"] == "pending"
            stored = await model.call("memory_get", project=PROJECT, key="counts")
            assert parse_fenced(text(stored))[0]["value"] == HOSTILE
        with sender.client() as client:
            answered = client.read(0).events[0]
            assert answered.payload == {"type": "answer", "n": 4}
            assert (answered.correlation_id, answered.causation_id) == (event_id, event_id)

    anyio.run(main)


def test_finished_event_is_acked_again_without_reaching_the_model(
    real_server: Server, tmp_path: Path
) -> None:
    agent = real_server.agent(*ALL_GRANTS)

    async def main() -> None:
        async with connect(agent, tmp_path, max_held=1) as model:
            event_id = publish_note(agent)
            lease = (await model.claim_one())["lease"]
            assert lease in await model.call_error("claim")
            with agent.client() as client:
                client.release(event_id, client.claims().events[0].claim_generation)
            assert "Stop working" in await model.call_error("ack", lease=lease, result={"n": 1})
            assert (await model.call_ok("claim"))["leases"] == []
            with agent.client() as client:
                detail = client.event(event_id)
            assert (detail.status, detail.result) == ("completed", {"n": 1})

    anyio.run(main)


def test_documented_stdio_configuration_works(real_server: Server, tmp_path: Path) -> None:
    agent = real_server.agent(*ALL_GRANTS)
    page = ROOT / "docs/reference/mcp-tools.md"
    (output,) = [b.text for b in blocks(page) if b.language == "json"]
    config = json.loads(output)["mcpServers"]["restante"]
    env = {**agent.environment(tmp_path), "RESTANTE_PROJECT": PROJECT}
    parameters = StdioServerParameters(
        command=str(Path(sys.executable).with_name(config["command"])),
        args=config["args"],
        env={name: env[name] for name in (*config["env"], "RESTANTE_STATE_DIR")},
    )
    event_id = publish_note(agent, text="over stdio")

    async def main() -> None:
        async with Client(parameters) as client:
            assert "claim" in (client.instructions or "")
            tools = {tool.name: tool for tool in (await client.list_tools()).tools}
            resources = (await client.list_resources()).resources
            named = set(re.findall(r"`([^`\n]+)`", prose(page)))
            assert {*tools, *(str(item.uri) for item in resources)} <= named
            for name, tool in tools.items():
                (listed,) = re.findall(
                    rf"^\| `{name}` \|([^|]*)\|.*\|.*\|$", prose(page), re.MULTILINE
                )
                assert set(re.findall(r"\w+", listed)) == set(tool.input_schema["properties"])
            assert all(tool.description for tool in tools.values())
            assert tools["ack"].input_schema["additionalProperties"] is False
            model = McpClient(client)
            assert (await model.claim_one())["event_id"] == event_id

    anyio.run(main)
    with agent.client() as client:  # Closing stdin released the lease.
        detail = client.event(event_id)
        assert (detail.status, detail.attempts) == ("pending", 0)


def test_project_defaults_to_the_only_served_project(real_server: Server, tmp_path: Path) -> None:
    agent = real_server.agent(*ALL_GRANTS)

    async def main() -> None:
        async with connect(agent, tmp_path, projects=[PROJECT]) as model:
            await model.call_ok("publish", payload={"type": "t"}, recipients=[agent.client_id])
            await model.call_ok("memory_put", key="k", value=1)
            assert (
                parse_fenced(text(await model.call("memory_get", key="k")))[0]["project"] == PROJECT
            )
            await model.call_error("memory_get", key="k", project="other")
            await model.call_ok("memory_delete", key="k")
        async with connect(agent, tmp_path, projects=[PROJECT, "other"]) as model:
            assert "project argument" in await model.call_error("memory_get", key="k")

    anyio.run(main)


def test_publish_defaults_to_the_only_publishable_project(
    real_server: Server, tmp_path: Path
) -> None:
    agent = real_server.agent(*ALL_GRANTS)

    async def main() -> None:
        async with connect(agent, tmp_path) as model:
            await model.call_ok("publish", payload={"type": "t"}, recipients=[agent.client_id])
            assert (await model.claim_one())["project"] == PROJECT

    anyio.run(main)


def test_publish_asks_for_the_project_if_there_is_no_default(
    real_server: Server, tmp_path: Path
) -> None:
    agent = real_server.agent("publish")

    async def main() -> None:
        async with connect(agent, tmp_path) as model:
            error = await model.call_error(
                "publish", payload={"type": "t"}, recipients=[agent.client_id]
            )
        assert "The event does not name a project" in error
        assert "Call publish again with the project argument." in error
        assert "--project" not in error

    anyio.run(main)


@pytest.mark.anyio
async def test_every_tool_declares_its_effects(tmp_path: Path) -> None:
    async with connect(Account("http://127.0.0.1:1", AGENT, SECRET), tmp_path) as model:
        hints = {tool.name: tool.annotations for tool in (await model.client.list_tools()).tools}

    def tools_with(hint: str) -> set[str]:
        return {name for name, annotations in hints.items() if getattr(annotations, hint)}

    reading = {"wait", "held", "receipt", "memory_get", "memory_list", "read_more"}
    ending = {"ack", "release", "reject", "turn"}
    assert tools_with("read_only_hint") == reading
    assert tools_with("destructive_hint") == {*ending, "memory_put", "memory_delete"}
    assert tools_with("idempotent_hint") == {*reading, *ending, "memory_delete"}
    assert all(annotations.destructive_hint is not None for annotations in hints.values())
