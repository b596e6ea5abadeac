"""Tool calls that are repeated because the MCP client timed out before it got the result."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.sdk.mcp_harness import ALL, harness, mail
from tests.sdk.real_server import PROJECT, Server

pytestmark = pytest.mark.anyio


async def test_publish_with_an_idempotency_key_takes_effect_once(
    real_server: Server, tmp_path: Path
) -> None:
    agent = real_server.agent(*ALL)
    message = {"payload": {"type": "t"}, "recipients": [agent.client_id], "project": PROJECT}
    async with harness(agent, tmp_path) as model:
        first = await model.done("publish", **message, idempotency_key="order-1")
    async with harness(agent, tmp_path) as model:
        again = await model.done("publish", **message, idempotency_key="order-1")
        assert again["events"] == first["events"]
        assert "already published" in again["next"]
        refused = await model.refused("publish", **message, priority=1, idempotency_key="order-1")
        assert "order-1" in refused
        assert "new idempotency_key" in refused
        for invalid in ("", "a b", "é", "a\n", "k" * 129):
            assert "idempotency_key" in await model.refused(
                "publish", **message, idempotency_key=invalid
            )
        assert (await model.done("wait"))["claimable"] == 1
        await model.done("publish", **message)
        await model.done("publish", **message)
        assert (await model.done("wait"))["claimable"] == 3


async def test_repeating_the_call_that_ended_a_lease_returns_the_same_result(
    real_server: Server, tmp_path: Path
) -> None:
    agent, sender = real_server.agent(*ALL), real_server.agent()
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
    async with harness(agent, tmp_path) as model:
        for tool, arguments, different in calls:
            mail(sender, to=agent)
            lease = (await model.claimed())["lease"]
            first = await model.done(tool, lease=lease, **arguments)
            assert await model.done(tool, lease=lease, **arguments) == first
            assert f"ended by your {tool}" in await model.refused(tool, lease=lease, **different)
    with sender.client() as client:
        assert len(client.read(0).events) == 1


async def test_only_the_latest_results_are_kept(
    real_server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("restante_agent.mcp.desk.KNOWN_ENDS", 1)
    agent = real_server.agent(*ALL)
    mail(agent)
    mail(agent)
    async with harness(agent, tmp_path) as model:
        old, new = (one["lease"] for one in (await model.done("claim", limit=2))["leases"])
        for lease in (old, new, new):
            await model.done("ack", lease=lease)
        assert "You hold no lease named" in await model.refused("ack", lease=old)
