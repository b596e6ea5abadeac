"""The MCP server across a suspend of the machine and across steps of the wall clock."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import anyio
import pytest

from restante_agent.mcp.server import PENDING_URI
from tests.sdk.fake_responses import AGENT, SECRET
from tests.sdk.fake_server import FakeServer
from tests.sdk.mcp.mcp_client import McpClient, connect
from tests.sdk.real_server import Account
from tests.sdk.worker.test_suspend import HOUR, Machine, machine, server
from tests.support.waiting import wait_until

__all__ = ["machine", "server"]  # fixtures
pytestmark = pytest.mark.anyio


@pytest.fixture
async def model(server: FakeServer, tmp_path: Path) -> AsyncIterator[McpClient]:
    async with connect(Account(server.url, AGENT, SECRET), tmp_path, lease_seconds=HOUR) as client:
        yield client


async def until(condition: Callable[[], Any], what: str) -> None:
    await anyio.to_thread.run_sync(wait_until, condition, what)


async def test_lease_that_expired_during_suspend_is_not_reported_as_held(
    machine: Machine, model: McpClient
) -> None:
    machine.inbox.publish()
    lease = (await model.claim_one())["lease"]
    machine.suspend(2 * HOUR)
    assert (await model.call_ok("held"))["leases"] == []
    assert "Stop working" in await model.call_error("publish", payload={}, in_reply_to=lease)


@pytest.mark.parametrize("step", [2 * HOUR, -2 * HOUR])
async def test_wall_clock_step_renews_the_lease_and_is_not_idle_time(
    machine: Machine, model: McpClient, step: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("restante_agent.worker.leases.CONFIRM_SECONDS", 30.0)
    machine.inbox.publish()
    lease = (await model.claim_one())["lease"]
    machine.wall_offset += step
    await until(lambda: machine.inbox.count("/renew"), "a renewal is sent")
    assert [item["lease"] for item in (await model.call_ok("held"))["leases"]] == [lease]
    assert (await model.call_ok("ack", lease=lease))["status"] == "completed"


async def test_wait_counts_the_suspend(machine: Machine, model: McpClient) -> None:
    async with anyio.create_task_group() as group:
        group.start_soon(lambda: model.call_ok("wait", seconds=55))
        await until(lambda: machine.inbox.count("/stats"), "the wait has begun")
        machine.suspend(HOUR)
    assert machine.inbox.count("/stats") < 30, "it polls once a second"


async def test_subscription_stream_is_reopened_after_suspend(
    machine: Machine, server: FakeServer, model: McpClient
) -> None:
    async with model.client.listen(resource_subscriptions=[PENDING_URI]):
        await until(lambda: machine.inbox.count("/stats"), "the stream's first frame is handled")
        machine.suspend(HOUR)
        await until(lambda: server.streams_opened == 2, "the stream opens again")
