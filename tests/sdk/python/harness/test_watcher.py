"""When a wake is due, with a real server and a manual wall clock."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, patch

import anyio
import pytest

from restante_agent import AsyncClient, Client, Publication
from restante_agent._internal import clock as agent_clock
from restante_agent._internal.http import Request
from restante_agent.errors import IntermediaryError
from restante_agent.resources.base import Call
from restante_agent.runner.interactive import watcher as watcher_module
from restante_agent.runner.interactive.watcher import WakePauses, WakeWatcher
from tests.sdk.python.real_server import PROJECT, SdkServer
from tests.support.clock import FakeClock

pytestmark = [pytest.mark.slow, pytest.mark.anyio]


@dataclass
class WatchedInbox:
    client: Client
    async_client: AsyncClient
    directory: Path
    clock: FakeClock

    def publish(self, count: int = 1, **options: Any) -> str:
        note = Publication(
            recipients=[self.client.agent_id], project=PROJECT, payload={"type": "a"}, **options
        )
        return [self.client.publish(note).events[0].event_id for _ in range(count)][-1]

    def complete(self, count: int = 1) -> None:
        for event in self.client.claim(limit=count).events:
            self.client.ack(event.event_id, event.claim_generation)

    async def start(self, *projects: str) -> WakeWatcher:
        watcher = WakeWatcher(
            self.async_client, self.directory, projects=projects, wall=self.clock.monotonic
        )
        await watcher.take_over()
        return watcher

    async def restart_and_check(self) -> int:
        return await (await self.start()).check()


@pytest.fixture
async def inbox(
    real_server: SdkServer, tmp_path: Path, clock: FakeClock
) -> AsyncIterator[WatchedInbox]:
    account = real_server.agent()
    with account.client() as client:
        async with account.async_client() as async_client:
            yield WatchedInbox(client, async_client, tmp_path, clock)


@pytest.fixture
def admin(real_server: SdkServer) -> Iterator[Client]:
    with real_server.service("tenant:agents:write").client() as client:
        yield client


async def test_burst_causes_one_wake_and_claims_nothing(inbox: WatchedInbox) -> None:
    watcher = await inbox.start()
    assert await watcher.check() == 0
    first = inbox.publish()
    assert await watcher.check() == 1
    for _ in range(7):
        inbox.publish(7)
        assert await watcher.check() == 0
    assert inbox.client.inbox.stats().claimable == 50
    assert inbox.client.receipts.get(first).raw["stage"] == "available"
    for _ in range(5):  # The harness works through the burst.
        inbox.complete(10)
        assert await watcher.check() == 0
    inbox.publish()
    assert await watcher.check() == 1


async def test_pauses_double_to_an_hour_across_restarts(inbox: WatchedInbox) -> None:
    inbox.publish()
    assert await inbox.restart_and_check() == 1
    for pause in (30, 60, 120, 240, 480, 960, 1920, 3600, 3600):
        inbox.clock.sleep(pause - 1)
        assert await inbox.restart_and_check() == 0
        inbox.clock.sleep(1)
        assert await inbox.restart_and_check() == 1
    inbox.complete()  # No watcher sees the empty inbox.
    inbox.publish()
    assert await inbox.restart_and_check() == 1
    inbox.clock.sleep(30)
    assert await inbox.restart_and_check() == 1


async def test_only_a_claim_ends_the_pause(inbox: WatchedInbox) -> None:
    inbox.publish(3, supersedes_key="a")
    assert await inbox.restart_and_check() == 1
    for options in ({"supersedes_key": "a"}, {"supersedes_key": "a", "delay_seconds": 600}, {}):
        inbox.publish(**options)  # After the second one, nothing is claimable.
        assert await inbox.restart_and_check() == 0
    for wakes in (1, 0):  # Claiming and releasing the same event again is no progress.
        (event,) = inbox.client.claim().events
        inbox.client.release(event.event_id, event.claim_generation)
        assert await inbox.restart_and_check() == wakes
    (event,) = inbox.client.claim().events
    inbox.client.reject(event.event_id, event.claim_generation, reason="no")
    inbox.publish()
    assert await inbox.restart_and_check() == 1


async def test_retried_event_causes_a_wake(inbox: WatchedInbox) -> None:
    watcher = await inbox.start()
    inbox.publish()
    assert await watcher.check() == 1
    (event,) = inbox.client.claim().events
    assert await watcher.check() == 0
    inbox.client.release(event.event_id, event.claim_generation)
    assert await watcher.check() == 1


async def test_events_left_behind_cause_another_wake(
    inbox: WatchedInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    watcher = await inbox.start()
    inbox.publish(3)
    assert await watcher.check() == 3
    inbox.complete()
    assert await watcher.check() == 0
    monkeypatch.setattr(watcher_module, "QUIET_SECONDS", 0)
    assert await watcher.check() == 2


async def test_held_lease_delays_the_next_wake_for_a_limited_time(
    inbox: WatchedInbox, monkeypatch: pytest.MonkeyPatch, clock: FakeClock
) -> None:
    monkeypatch.setattr(agent_clock, "elapsed_seconds", clock.monotonic)
    watcher = await inbox.start()
    inbox.publish(2)
    assert await watcher.check() == 2
    inbox.client.claim(limit=1, lease_seconds=600)
    for _ in range(2):
        assert await watcher.check() == 0
        clock.sleep(watcher_module.STALLED_SECONDS / 2)
    assert await watcher.check() == 1


async def test_paused_or_throttled_agent_is_not_woken(inbox: WatchedInbox, admin: Client) -> None:
    def call(method: str, action: str, **body: object) -> None:
        path = f"/api/v1/admin/agents/{inbox.client.agent_id}{action}"
        admin.perform(Call(Request(method=method, path=path, body=body), lambda _: None))

    watcher = await inbox.start()
    inbox.publish(2)
    call("POST", "/pause")
    assert await watcher.check() == 0
    call("POST", "/resume")
    call("PATCH", "", max_claims_per_hour=1)
    inbox.complete()
    assert await watcher.check() == 0
    call("PATCH", "", max_claims_per_hour=None)
    assert await watcher.check() == 1


async def test_replaced_watcher_does_not_wake(inbox: WatchedInbox) -> None:
    first, second = await inbox.start(), await inbox.start(PROJECT)
    inbox.publish()
    assert (first.is_replaced(), await first.check()) == (True, 0)
    assert (second.is_replaced(), await second.check()) == (False, 1)


async def test_suspend_replaces_the_stream_and_the_token(
    inbox: WatchedInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in (
        "POLL_SECONDS",
        "STREAMING_POLL_SECONDS",
    ):  # Only the notification stream can cause a wake.
        monkeypatch.setattr(watcher_module, name, 1e9)
    opened, subscribe = anyio.Semaphore(0), AsyncClient.subscribe

    def count_streams(client: AsyncClient, **options: Any) -> Any:
        opened.release()
        return subscribe(client, **options)

    monkeypatch.setattr(AsyncClient, "subscribe", count_streams)
    watcher, tokens = await inbox.start(), inbox.async_client.session.shared.tokens
    async with anyio.create_task_group() as group:
        group.start_soon(watcher.listen)
        inbox.publish()
        assert await watcher.wait() == 1
        await opened.acquire()
        before = dict(tokens)
        # The wall clock gains an hour on the monotonic clock.
        drift = agent_clock._drift
        offset = drift.wall_minus_monotonic - 3600
        monkeypatch.setattr(agent_clock, "_drift", drift._replace(wall_minus_monotonic=offset))
        await opened.acquire()
        inbox.complete()
        group.start_soon(anyio.to_thread.run_sync, inbox.publish)
        assert await watcher.wait() == 1
        group.cancel_scope.cancel()
    assert tokens != before


def test_clock_set_back_or_damaged_file_does_not_extend_a_pause(
    tmp_path: Path, clock: FakeClock
) -> None:
    pauses = WakePauses(tmp_path / "wake.json", clock.monotonic)
    pauses.record_wake(0.0)
    clock.now -= 86_400
    assert pauses.seconds_left() == 30
    clock.sleep(30)
    assert pauses.seconds_left() == 0
    (tmp_path / "wake.json").write_text("[")
    assert pauses.seconds_left() == 0


async def test_gate_that_closes_later_is_reported_once(inbox: WatchedInbox) -> None:
    reported: list[Exception] = []
    watcher = WakeWatcher(inbox.async_client, inbox.directory, on_outage=reported.append)
    await watcher.take_over()
    await watcher.check()
    error = IntermediaryError("Log in.", status=302)
    check = AsyncMock(side_effect=[*[error] * 130, 1])
    with patch.object(watcher, "check", check), patch.object(agent_clock, "sleep_async"):
        assert (await watcher.wait(), reported) == (1, [error])
