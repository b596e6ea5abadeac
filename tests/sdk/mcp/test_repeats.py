"""Tool calls that are repeated because the MCP client timed out before it got the result."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.sdk.mcp.mcp_client import ALL_GRANTS, connect, publish_note
from tests.sdk.real_server import PROJECT, Server

pytestmark = [pytest.mark.slow, pytest.mark.anyio]


async def test_publish_with_an_idempotency_key_takes_effect_once(
    real_server: Server, tmp_path: Path
) -> None:
    agent = real_server.agent(*ALL_GRANTS)
    message = {"payload": {"type": "t"}, "recipients": [agent.client_id], "project": PROJECT}
    async with connect(agent, tmp_path) as model:
        first = await model.call_ok("publish", **message, idempotency_key="order-1")
    async with connect(agent, tmp_path) as model:
        again = await model.call_ok("publish", **message, idempotency_key="order-1")
        assert again["events"] == first["events"]
        assert "already published" in again["next"]
        error_text = await model.call_error(
            "publish", **message, priority=1, idempotency_key="order-1"
        )
        assert "order-1" in error_text
        assert "new idempotency_key" in error_text
        for invalid in ("", "a b", "é", "a\n", "k" * 129):
            assert "idempotency_key" in await model.call_error(
                "publish", **message, idempotency_key=invalid
            )
        assert (await model.call_ok("wait"))["claimable"] == 1
        await model.call_ok("publish", **message)
        await model.call_ok("publish", **message)
        assert (await model.call_ok("wait"))["claimable"] == 3


async def test_repeating_the_call_that_ended_a_lease_returns_the_same_result(
    real_server: Server, tmp_path: Path
) -> None:
    agent, sender = real_server.agent(*ALL_GRANTS), real_server.agent()
    calls: list[tuple[str, dict[str, Any], dict[str, Any]]] = [
        ("ack", {"result": {"n": 1}}, {"result": {"n": True}}),
        ("release", {"delay_seconds": 3600}, {"delay_seconds": 3600, "error": "down"}),
        ("reject", {"reason": "never"}, {"reason": "other"}),
        (
            "turn",
            {"publish": [{"payload": {"type": "t"}}], "memory": [{"key": "k", "value": 1}]},
            {},
        ),
    ]
    async with connect(agent, tmp_path) as model:
        for tool, arguments, different in calls:
            publish_note(sender, to=agent)
            lease = (await model.claim_one())["lease"]
            first = await model.call_ok(tool, lease=lease, **arguments)
            assert await model.call_ok(tool, lease=lease, **arguments) == first
            assert f"ended {lease} with {tool}" in await model.call_error(
                tool, lease=lease, **different
            )
    with sender.client() as client:
        assert len(client.read(0).events) == 1


async def test_only_the_latest_results_are_kept(
    real_server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("restante_agent.mcp.leases.MAX_REMEMBERED", 1)
    agent = real_server.agent(*ALL_GRANTS)
    publish_note(agent)
    publish_note(agent)
    async with connect(agent, tmp_path) as model:
        old, new = (item["lease"] for item in (await model.call_ok("claim", limit=2))["leases"])
        for lease in (old, new, new):
            await model.call_ok("ack", lease=lease)
        assert "You hold no lease named" in await model.call_error("ack", lease=old)
