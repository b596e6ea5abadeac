"""Errors that the model sees name the value at fault and the remedy."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.sdk.mcp_harness import ALL, harness, mail
from tests.sdk.real_server import PROJECT, Account, Server

pytestmark = pytest.mark.anyio


@pytest.fixture
def agent(real_server: Server) -> Account:
    return real_server.agent(*ALL)


async def test_not_found_names_the_key_or_event(agent: Account, tmp_path: Path) -> None:
    async with harness(agent, tmp_path, projects=[PROJECT]) as model:
        for tool in ("memory_get", "memory_delete"):
            refused = await model.refused(tool, key="colour")
            assert f"no key 'colour' in project '{PROJECT}'" in refused
        event_id = f"evt_{1:032x}"
        assert f"no event '{event_id}'" in await model.refused("receipt", event_id=event_id)


async def test_conflicts_name_the_part_and_the_versions(agent: Account, tmp_path: Path) -> None:
    mail(agent)
    async with harness(agent, tmp_path, projects=[PROJECT]) as model:
        version = (await model.done("memory_put", key="n", value=1))["version"]
        conflict = f"key 'n' has version {version}, but if_version is 70"
        assert conflict in await model.refused("memory_put", key="n", value=2, if_version=70)
        assert conflict in await model.refused("memory_delete", key="n", if_version=70)
        lease = (await model.claimed())["lease"]
        writes = [{"key": key, "value": 2, "if_version": 70} for key in ("absent", "n")]
        refused = await model.refused("turn", lease=lease, memory=writes)
        assert "No part of the turn was applied" in refused
        assert "memory[0]: The key 'absent' does not exist, but if_version is 70" in refused
        assert f"memory[1]: The {conflict}" in refused
        unknown = f"agt_{1:032x}"
        message = {"payload": {"type": "t"}, "recipients": [unknown]}
        refused = await model.refused("turn", lease=lease, publish=[message])
        assert f"publish[0]: These recipients are unknown or lack access: {unknown}" in refused
        await model.done("ack", lease=lease)


async def test_large_progress_gives_its_size_and_the_limit(agent: Account, tmp_path: Path) -> None:
    mail(agent)
    async with harness(agent, tmp_path) as model:
        lease = (await model.claimed())["lease"]
        await model.done("renew", lease=lease, progress={"p": "é" * 2044})
        refused = await model.refused("renew", lease=lease, progress={"p": "é" * 2044 + "x"})
        assert "progress is 4097 bytes as JSON, and the limit is 4096" in refused
        await model.done("ack", lease=lease)


async def test_reply_to_a_service_points_to_the_result(
    real_server: Server, agent: Account, tmp_path: Path
) -> None:
    mail(real_server.service(f"agent:{PROJECT}:publish"), to=agent)
    async with harness(agent, tmp_path) as model:
        lease = (await model.claimed())["lease"]
        for refused in (
            await model.refused("publish", payload={"type": "t"}, in_reply_to=lease),
            await model.refused("turn", lease=lease, publish=[{"payload": {"type": "t"}}]),
        ):
            assert "is a service, which has no inbox" in refused
            assert "result of ack" in refused
        await model.done("ack", lease=lease)


@pytest.mark.parametrize("tool", ["ack", "renew", "turn"])
async def test_lost_lease_is_explained(agent: Account, tmp_path: Path, tool: str) -> None:
    event_id = mail(agent)
    async with harness(agent, tmp_path) as model:
        lease = (await model.claimed())["lease"]
        with agent.client() as client:
            client.reject(event_id, 1, reason="taken away")
        first = await model.refused(tool, lease=lease)
        assert "The lease has ended (quarantined)" in first
        assert "Stop working" in first
        assert "it expired, or the event was" in await model.refused(tool, lease=lease)
