"""Leases, tokens and pauses across a suspend of the machine and across steps of the wall clock."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from threading import Event, Thread
from typing import Any

import anyio
import pytest

from restante_agent import AsyncAgent, AsyncClient, Client, Delivery
from restante_agent._internal import clock
from restante_agent.types import StopReason
from restante_agent.worker.agent import _runs
from restante_agent.worker.state import WorkerState
from tests.sdk.python.agents import make_agent, noop_handler, running
from tests.sdk.python.fake_inbox import FakeInbox
from tests.sdk.python.fake_responses import AGENT, SECRET
from tests.sdk.python.fake_server import FakeServer, served
from tests.support.waiting import wait_until

HOUR = 3600


class SuspendableMachine:
    """Moves this process's wall clock and the server's clock, but never `time.monotonic`."""

    def __init__(self) -> None:
        self.wall_offset = self.server_offset = 0.0
        self.inbox = FakeInbox(lambda: time.monotonic() + self.server_offset)

    def suspend(self, seconds: float) -> None:
        self.server_offset += seconds
        self.wall_offset += seconds


@pytest.fixture
def machine(monkeypatch: pytest.MonkeyPatch) -> SuspendableMachine:
    machine, real_time = SuspendableMachine(), time.time
    monkeypatch.setattr(time, "time", lambda: real_time() + machine.wall_offset)
    # Restored afterwards, so that other tests do not see the wall clock step back.
    monkeypatch.setattr(clock, "_drift", clock._drift)
    return machine


@pytest.fixture
def server(machine: SuspendableMachine) -> Iterator[FakeServer]:
    with served(machine.inbox) as fake:
        yield fake


@contextmanager
def blocking_handler(server: FakeServer, path: Path) -> Iterator[list[Delivery]]:
    held: list[Delivery] = []

    def handle(delivery: Delivery) -> None:
        held.append(delivery)
        delivery.wait_stopped()

    with running(make_agent(server, handle, path, lease_seconds=HOUR)):
        yield held


@contextmanager
def async_handler(server: FakeServer, path: Path) -> Iterator[list[Delivery]]:
    held: list[Delivery] = []
    finished = Event()

    async def handle(delivery: Delivery) -> None:
        held.append(delivery)
        await anyio.sleep_forever()

    async def run() -> None:
        async with (
            AsyncClient(server.url, AGENT, SECRET) as client,
            anyio.create_task_group() as group,
        ):
            agent = AsyncAgent(client, handle, state_dir=path, lease_seconds=HOUR, drain_seconds=0)
            group.start_soon(agent.run)
            await anyio.to_thread.run_sync(finished.wait)
            agent.stop()

    thread = Thread(target=anyio.run, args=(run,))
    thread.start()
    try:
        yield held
    finally:
        finished.set()
        thread.join(30)


@pytest.fixture(params=[blocking_handler, async_handler])
def delivery(
    request: pytest.FixtureRequest, server: FakeServer, tmp_path: Path
) -> Iterator[Delivery]:
    """A delivery whose handler runs until it is told to stop."""
    start: Callable[..., Any] = request.param
    server.inbox.publish()
    with start(server, tmp_path) as held:
        yield wait_until(lambda: held, "the handler starts")[0]


def test_handler_goes_on_under_a_resumed_lease(
    machine: SuspendableMachine, delivery: Delivery
) -> None:
    machine.suspend(2 * HOUR)
    wait_until(lambda: delivery.generation == 2, "the lease is resumed")
    assert delivery.stop_reason is None


def test_claim_that_a_sleep_interrupts_returns_the_event_to_its_handler(
    machine: SuspendableMachine, server: FakeServer, tmp_path: Path
) -> None:
    inbox, held, may_finish = machine.inbox, [], Event()

    def sleep_before_a_claim(_method: str, path: str, _body: object) -> None:
        if held and path.endswith("/claim") and not machine.server_offset:
            machine.suspend(2 * HOUR)

    def handle(delivery: Delivery) -> None:
        held.append(delivery)
        may_finish.wait()

    inbox.before, row = sleep_before_a_claim, inbox.rows[inbox.publish()]
    with running(make_agent(server, handle, tmp_path, lease_seconds=HOUR, concurrency=2)):
        wait_until(lambda: held and held[0].generation == 2, "the handler has its event again")
        may_finish.set()
        wait_until(lambda: (row.status, row.event["attempts"]) == ("completed", 1), "the ack")
        assert [delivery.stop_reason for delivery in held] == [None]


@pytest.mark.slow
def test_handler_stops_after_suspend_while_the_renewal_hangs(
    machine: SuspendableMachine, delivery: Delivery
) -> None:
    with machine.inbox.lock:  # The server accepts requests and answers none.
        machine.suspend(2 * HOUR)
        wait_until(lambda: delivery.stop_reason, "the handler is told to stop")
    assert delivery.stop_reason in (StopReason.LEASE_EXPIRED, StopReason.LEASE_LOST)


@pytest.mark.parametrize("step", [2 * HOUR, -2 * HOUR, 60])
def test_wall_clock_step_renews_the_lease_and_keeps_it(
    machine: SuspendableMachine, delivery: Delivery, step: int
) -> None:
    machine.wall_offset += step
    inbox = machine.inbox
    wait_until(lambda: inbox.count("/renew") or inbox.count("/claim") > 1, "the server is asked")
    wait_until(lambda: delivery.lease_remaining_ms > (HOUR - 50) * 1000, "the lease is extended")
    assert delivery.stop_reason is None


def test_handler_that_is_stopped_while_offline_uses_no_attempt(
    machine: SuspendableMachine, delivery: Delivery
) -> None:
    inbox = machine.inbox
    inbox.before = lambda _, path, __: None if path == "/oauth/token" else (502, {}, b"<html>")
    machine.suspend(2 * HOUR)
    assert wait_until(lambda: delivery.stop_reason, "the stop") is StopReason.LEASE_EXPIRED
    inbox.before = lambda *_: None
    (row,) = inbox.rows.values()
    wait_until(lambda: (row.generation, row.status) == (3, "claimed"), "it is claimed again")
    assert row.event["attempts"] == 1


def test_wait_reads_the_result_again_after_a_sleep(
    machine: SuspendableMachine, server: FakeServer
) -> None:
    receipts = [{"status": "pending"}, None, {"status": "completed", "result": 42}]

    def respond(_method: str, path: str, _body: object) -> Any:
        if "/events/" not in path:
            return None
        if (receipt := receipts.pop(0)) is None:  # The network is not back yet.
            return 502, {}, b"<html>"
        machine.suspend(HOUR)
        return 200, {}, {"event_id": "evt_1", **receipt}

    machine.inbox.before = respond
    with Client(server.url, AGENT, SECRET) as client:
        assert client.wait_for_result("evt_1", timeout=600, project="demo") == 42


def test_wait_reads_the_result_again_after_its_process_was_paused(
    inbox: FakeInbox, client: Client, clock: Any
) -> None:
    def respond(_method: str, path: str, _body: object) -> Any:
        if "/events/" not in path:
            return None
        if inbox.count("/evt_1") > 1:
            return 200, {}, {"event_id": "evt_1", "status": "completed", "result": 42}
        clock.now += 32
        return 502, {}, b"<html>"

    inbox.before = respond
    assert client.wait_for_result("evt_1", timeout=25, project="demo") == 42


def test_token_that_expired_during_suspend_is_not_sent(
    machine: SuspendableMachine, server: FakeServer
) -> None:
    with Client(server.url, AGENT, SECRET) as client:
        client.inbox.stats()
        machine.suspend(HOUR)
        client.inbox.stats()
    assert machine.inbox.tokens_issued == 2


def get_states(agent: object) -> list[WorkerState]:
    return [run.state for (_, owner), run in list(_runs.items()) if owner is agent]


@pytest.mark.usefixtures("polls_are_rare")
def test_poll_pause_counts_the_suspend(
    machine: SuspendableMachine, server: FakeServer, tmp_path: Path
) -> None:
    machine.inbox.next_poll_ms = 300_000
    with running(make_agent(server, noop_handler, tmp_path, stream=False)) as run:
        wait_until(
            lambda: any(s.has_claimed for s in get_states(run.agent)), "the first claim ends"
        )
        machine.inbox.publish()
        machine.suspend(HOUR)
        wait_until(machine.inbox.all_completed, "the event is handled")


def test_stream_is_reopened_after_suspend(
    machine: SuspendableMachine, server: FakeServer, tmp_path: Path
) -> None:
    with running(make_agent(server, noop_handler, tmp_path)) as run:
        wait_until(
            lambda: any(s.schedule.is_streaming for s in get_states(run.agent)), "the stream opens"
        )
        machine.suspend(HOUR)
        wait_until(lambda: server.streams_opened == 2, "the stream opens again")


def test_sleep_counts_the_suspend(
    machine: SuspendableMachine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(time, "sleep", lambda _: machine.suspend(HOUR))
    clock.sleep(2.5 * HOUR)
    assert machine.wall_offset == 3 * HOUR
