"""Running agents that lose access keep retrying, resume, and can still be stopped."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable
from pathlib import Path
from threading import Event
from typing import Any

import anyio
import pytest

from restante_agent import AsyncAgent, AsyncClient, Delivery
from tests.sdk.python.agents import is_streaming, make_agent, noop_handler, running
from tests.sdk.python.fake_responses import AGENT, SECRET, Reply, problem
from tests.sdk.python.fake_server import FakeServer
from tests.sdk.python.faults import AccessDenial, pass_through
from tests.support.waiting import wait_until


@pytest.fixture
def short_backoff(monkeypatch: pytest.MonkeyPatch) -> None:
    """Limit every backoff to a tenth of a second."""
    monkeypatch.setattr("restante_agent.worker.backoff.MAX_BACKOFF_SECONDS", 0.1)


@pytest.mark.usefixtures("short_backoff")
def test_agent_resumes_when_access_is_restored(
    server: FakeServer,
    tmp_path: Path,
    deny_access: AccessDenial,
) -> None:
    inbox = server.inbox
    with running(make_agent(server, noop_handler, tmp_path)) as run:
        inbox.publish()
        wait_until(lambda: is_streaming(server) and inbox.all_completed(), "the event is handled")
        server.refuse_streams = problem(401, "unauthenticated")
        inbox.before = deny_access
        server.say("revoked")
        request_count = len(inbox.requests)
        wait_until(lambda: len(inbox.requests) > request_count + 10, "the agent keeps retrying")
        assert run.thread.is_alive()
        server.refuse_streams, inbox.before = None, pass_through
        wait_until(lambda: is_streaming(server), "the stream reopens")
        inbox.publish()
        wait_until(inbox.all_completed, "the second event is handled")
        assert run.stop().acked == 2
    assert run.error is None


@pytest.mark.slow
@pytest.mark.usefixtures("short_backoff")
def test_async_agent_resumes_when_access_is_restored(
    server: FakeServer,
    tmp_path: Path,
    deny_access: AccessDenial,
) -> None:
    inbox = server.inbox

    async def handle(_: Delivery) -> None:
        await anyio.lowlevel.checkpoint()

    async def until(condition: Callable[[], object]) -> None:
        await anyio.to_thread.run_sync(lambda: wait_until(condition, "the agent's next step"))

    async def scenario(agent: AsyncAgent) -> None:
        inbox.publish()
        await until(lambda: is_streaming(server) and inbox.all_completed())
        server.refuse_streams = problem(401, "unauthenticated")
        inbox.before = deny_access
        server.say("revoked")
        request_count = len(inbox.requests)
        await until(lambda: len(inbox.requests) > request_count + 10)
        server.refuse_streams, inbox.before = None, pass_through
        inbox.publish()
        await until(inbox.all_completed)
        agent.stop()

    async def main() -> None:
        async with (
            AsyncClient(server.url, AGENT, SECRET) as client,
            anyio.create_task_group() as group,
        ):
            agent = AsyncAgent(client, handle, state_dir=tmp_path)
            group.start_soon(scenario, agent)
            summary = await agent.run(handle_signals=False)
            assert summary.acked == 2

    anyio.run(main)


@pytest.mark.slow
@pytest.mark.usefixtures("short_backoff")
def test_result_is_acked_when_access_is_restored(
    server: FakeServer, tmp_path: Path, deny_access: AccessDenial
) -> None:
    inbox, started, proceed = server.inbox, Event(), Event()
    inbox.publish()

    def handle(_: Delivery) -> None:
        started.set()
        assert proceed.wait(30)

    with running(make_agent(server, handle, tmp_path)) as run:
        assert started.wait(30)
        inbox.before = deny_access
        proceed.set()
        wait_until(lambda: inbox.count("/ack") or inbox.count("/token") > 1, "an ack is refused")
        inbox.before = pass_through
        wait_until(inbox.all_completed, "acked")
        assert run.stop().acked == 1
    assert [row.generation for row in inbox.rows.values()] == [1]


@pytest.mark.slow
def test_sigterm_stops_an_agent_without_access(
    server: FakeServer, tmp_path: Path, deny_access: AccessDenial
) -> None:
    """The agent runs in the main thread, as it does under `restante-agent listen`."""
    inbox = server.inbox
    inbox.publish()
    denied: list[str] = []

    def deny_and_terminate(method: str, path: str, body: Any) -> Reply | None:
        reply = deny_access(method, path, body) if inbox.all_completed() else None
        if reply is not None:
            denied.append(path)
            if len(denied) == 3:
                os.kill(os.getpid(), signal.SIGTERM)
        return reply

    inbox.before = deny_and_terminate
    assert make_agent(server, noop_handler, tmp_path).run().acked == 1
    assert len(denied) >= 3
