"""`AsyncAgent`: tasks, cancellation and error propagation."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from pathlib import Path
from typing import Any

import anyio
import pytest

from restante_agent import AsyncAgent, AsyncClient, Delivery, Reject
from restante_agent._internal.state_directory import state_directory
from restante_agent.errors import InvalidClient
from restante_agent.types import StopReason
from restante_agent.worker.journal import Journal, Position
from tests.sdk.python.agents import LONG_LEASE_SECONDS
from tests.sdk.python.fake_responses import AGENT, SECRET, Reply
from tests.sdk.python.fake_server import FakeServer


async def until(condition: Callable[[], Any]) -> None:
    with anyio.fail_after(20):
        while not condition():  # noqa: ASYNC110 - what is waited for happens in the server's threads
            await anyio.sleep(0.005)


def run(
    server: FakeServer,
    handler: Callable[[Delivery], Coroutine[Any, Any, Any]],
    path: Path,
    scenario: Callable[[AsyncAgent], Coroutine[Any, Any, None]] | None = None,
    secret: str = SECRET,
    **options: Any,
) -> Any:
    """Run an agent until its inbox is empty, or alongside a scenario that stops it."""

    async def main() -> Any:
        async with AsyncClient(server.url, AGENT, secret) as client:
            agent = AsyncAgent(client, handler, state_dir=path, **options)
            if scenario is None:
                return await agent.run(until_empty=True)
            async with anyio.create_task_group() as group:
                group.start_soon(scenario, agent)
                return await agent.run()

    return anyio.run(main)


async def noop_handler(delivery: Delivery) -> None:
    """Acknowledge the event without a result."""


def test_concurrent_events_are_handled_in_key_order(server: FakeServer, tmp_path: Path) -> None:
    inbox, seen, most = server.inbox, [], [0, 0]
    for number in range(30):
        inbox.publish({"n": number}, ordering_key=f"k{number % 5}")

    async def handle(delivery: Delivery) -> dict[str, int]:
        most[0] += 1
        most[1] = max(most)
        await anyio.lowlevel.checkpoint()
        seen.append(delivery.event.payload["n"])
        most[0] -= 1
        return {"n": seen[-1]}

    summary = run(server, handle, tmp_path, concurrency=5)
    assert summary.acked == 30
    assert inbox.all_completed()
    assert most[1] <= 5
    for key in range(5):
        mine = [n for n in seen if n % 5 == key]
        assert mine == sorted(mine)


@pytest.mark.usefixtures("renewals_start_early")
@pytest.mark.usefixtures("polls_are_rare")
def test_async_agent_wakes_renews_and_stops(server: FakeServer, tmp_path: Path) -> None:
    inbox = server.inbox

    async def handle(delivery: Delivery) -> None:
        event_id = delivery.event.event_id
        await until(lambda: inbox.rows[event_id].effects.count("renew") >= 3)

    async def scenario(agent: AsyncAgent) -> None:
        await until(lambda: server.streams_open == 1)
        await until(lambda: inbox.count("/claim") >= 1)
        inbox.publish()
        inbox.publish()
        await until(inbox.all_completed)
        agent.stop()

    summary = run(
        server, handle, tmp_path, scenario, lease_seconds=LONG_LEASE_SECONDS, concurrency=2
    )
    assert summary.acked == 2
    assert [row.generation for row in inbox.rows.values()] == [1, 1]


@pytest.mark.usefixtures("renewals_start_early")
def test_lost_lease_cancels_the_handler_and_settles_nothing(
    server: FakeServer, tmp_path: Path
) -> None:
    inbox, ends = server.inbox, []
    event_id = inbox.publish()

    def before(method: str, path: str, body: Any) -> Reply | None:
        if path.endswith("/renew"):
            inbox.rows[event_id].generation += 1
        return None

    inbox.before = before

    async def handle(delivery: Delivery) -> None:
        try:
            await anyio.sleep_forever()
        finally:
            ends.append(delivery.stop_reason)

    async def scenario(agent: AsyncAgent) -> None:
        await until(lambda: ends)
        agent.stop()

    summary = run(server, handle, tmp_path, scenario, lease_seconds=LONG_LEASE_SECONDS)
    assert ends[0] is StopReason.LEASE_LOST
    assert summary.stopped >= 1
    assert "ack" not in inbox.rows[event_id].effects


def test_second_stop_cancels_handlers_and_releases_events(
    server: FakeServer, tmp_path: Path
) -> None:
    inbox, started = server.inbox, []
    event_id = inbox.publish()

    async def handle(delivery: Delivery) -> None:
        started.append(1)
        await anyio.sleep_forever()

    async def scenario(agent: AsyncAgent) -> None:
        await until(lambda: started)
        agent.stop()
        agent.stop()

    run(server, handle, tmp_path, scenario, drain_seconds=600)
    row = inbox.rows[event_id]
    assert (row.status, row.event["attempts"], row.last_error) == ("pending", 0, None)


def test_async_handler_outcomes_reach_the_server(server: FakeServer, tmp_path: Path) -> None:
    inbox, worked = server.inbox, []
    bad, never, fine = inbox.publish(max_attempts=1), inbox.publish(), inbox.publish()

    async def handle(delivery: Delivery) -> Any:
        worked.append(delivery.event.event_id)
        if delivery.event.event_id == bad:
            raise ValueError("odd")
        return Reject("never") if delivery.event.event_id == never else {"n": 1}

    first = run(server, handle, tmp_path)
    assert (first.failed, first.rejected, first.acked) == (1, 1, 1)
    assert inbox.rows[bad].last_error["code"] == "ValueError"
    inbox.rows[fine].status = "pending"  # Simulate a lost ack.
    assert run(server, handle, tmp_path).known == 1
    assert worked.count(fine) == 1


def test_awaiting_a_cancelled_task_fails_only_that_attempt(
    server: FakeServer, tmp_path: Path
) -> None:
    for number in range(3):
        server.inbox.publish({"n": number}, max_attempts=1)

    async def handle(delivery: Delivery) -> None:
        if delivery.event.payload["n"] == 0:
            task = asyncio.create_task(asyncio.Event().wait())
            task.cancel()
            await task

    summary = run(server, handle, tmp_path)
    assert (summary.claimed, summary.acked) == (3, 2)


def test_handler_that_cancels_its_own_task_raises_an_error(
    server: FakeServer, tmp_path: Path
) -> None:
    server.inbox.publish({})

    async def handle(delivery: Delivery) -> None:
        asyncio.current_task().cancel()
        await asyncio.Event().wait()

    with pytest.raises(RuntimeError, match="was cancelled"):
        run(server, handle, tmp_path)


def test_errors_are_raised_without_an_exception_group(server: FakeServer, tmp_path: Path) -> None:
    with pytest.raises(InvalidClient):
        run(server, noop_handler, tmp_path, secret="wrong")

    def hook(*_: object) -> None:
        raise ZeroDivisionError

    record = Journal(state_directory(server.url, AGENT, tmp_path) / "record.sqlite3")
    record.advance(Position(0, "ep_0"))
    record.close()
    with pytest.raises(ZeroDivisionError):
        run(server, noop_handler, tmp_path, recovery=hook)


def test_async_stream_reopens_after_reconnect_frame_and_after_silence(
    server: FakeServer, tmp_path: Path
) -> None:
    server.heartbeat_seconds = 0.2

    async def scenario(agent: AsyncAgent) -> None:
        await until(lambda: server.streams_open == 1)
        server.say("reconnect", reason="shutdown", retry_after_ms=10)
        await until(lambda: server.streams_opened == 2)
        server.silent = True
        await until(lambda: server.streams_opened >= 3)
        agent.stop()

    run(server, noop_handler, tmp_path, partial(scenario))
