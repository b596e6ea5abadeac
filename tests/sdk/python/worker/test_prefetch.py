"""Prefetching: the limit of each claim, and the events that wait for a handler."""

from __future__ import annotations

import subprocess
import sys
from contextvars import ContextVar
from pathlib import Path
from threading import Barrier, Event
from typing import Any

import anyio
import pytest
from click.testing import CliRunner

from restante.context import Limits
from restante_agent import Agent, AsyncAgent, AsyncClient, Client, Delivery, Publication
from restante_agent.cli.main import main
from restante_agent.worker.delivery import WorkerDelivery
from restante_agent.worker.loop import Worker
from restante_agent.worker.prefetch import Prefetcher, make_untried_release
from tests.sdk.python.agents import claim_requests, make_agent, noop_handler, running
from tests.sdk.python.fake_inbox import FakeInbox
from tests.sdk.python.fake_responses import AGENT, SECRET, Reply
from tests.sdk.python.fake_server import ConnectionBroken, FakeServer
from tests.sdk.python.real_server import PROJECT, SdkServer
from tests.support.clock import FakeClock
from tests.support.waiting import wait_until


def make_timed_agent(
    server: FakeServer, handler: Any, path: Path, clock: FakeClock, **options: Any
) -> Agent:
    client = Client(server.url, AGENT, SECRET, _monotonic=clock.monotonic)
    return Agent(client, handler, state_dir=path, _clock=clock, **options)


def claim_limits(prefetcher: Prefetcher, claims: int, seconds: float, free: int = 1) -> list[int]:
    """Return the limits of claims that are all full, with a handler that takes `seconds`."""
    limits = []
    for _ in range(claims):
        limits.append(free + prefetcher.count_extra(free))
        prefetcher.record_claim(limits[-1], 0.0)
        for _ in range(limits[-1]):
            prefetcher.record_handled(seconds)
    return limits


def publish(inbox: FakeInbox, count: int) -> list[str]:
    return [inbox.publish() for _ in range(count)]


@pytest.mark.parametrize(
    ("seconds", "free", "expected"),
    [
        (0.0, 1, [1, 2, 4, 8, 16, 32, 64, 128, 250, 250]),
        (0.01, 1, [1, 2, 4, 7, 7]),
        (0.01, 3, [3, 6, 12, 22, 22]),
        (0.05, 1, [1, 1, 1]),
        (5.0, 4, [4, 4, 4]),
        (0.0, 300, [300, 300]),
    ],
)
def test_limit_doubles_up_to_the_handler_speed(
    seconds: float, free: int, expected: list[int]
) -> None:
    assert claim_limits(Prefetcher(enabled=True), len(expected), seconds, free) == expected


@pytest.mark.usefixtures("handlers_count_as_fast")
@pytest.mark.parametrize("flag", [[], ["--no-prefetch"]])
def test_listen_prefetches_unless_told_not_to(
    server: FakeServer, tmp_path: Path, flag: list[str]
) -> None:
    publish(server.inbox, 3)
    where = ["--url", server.url, "--client-id", AGENT, "--state-dir", str(tmp_path)]
    arguments = ["listen", "--print", "--until-empty", *flag, *where]
    result = CliRunner().invoke(main, arguments, env={"RESTANTE_CLIENT_SECRET": SECRET})
    assert (result.exit_code, server.inbox.all_completed()) == (0, True)
    assert all("prefetch" not in body for body in claim_requests(server.inbox)) is bool(flag)


def test_acks_travel_with_the_next_claim(server: FakeServer, tmp_path: Path) -> None:
    inbox, seen = server.inbox, []
    ids = publish(inbox, 15)
    agent = make_timed_agent(
        server, lambda d: seen.append(d.event.event_id), tmp_path, FakeClock(0), stream=False
    )
    assert agent.run(until_empty=True).acked == 15
    assert seen == ids
    sizes = [(len(body.get("ack", ())), body.get("prefetch", 0)) for body in claim_requests(inbox)]
    assert sizes == [(0, 0), (1, 1), (2, 3), (4, 7), (8, 15), (0, 0)]
    assert {body["limit"] for body in claim_requests(inbox)} == {1}
    assert inbox.count("/ack") == inbox.count("/settle") == 0


@pytest.mark.parametrize("cause", ["time passes", "stop"])
def test_blocked_handler_holds_no_other_event(
    server: FakeServer, tmp_path: Path, cause: str
) -> None:
    inbox, clock, blocked, proceed = server.inbox, FakeClock(0), Event(), Event()
    ids = publish(inbox, 7)  # The third claim gets the last four.

    def handle(delivery: Delivery) -> None:
        if delivery.event.event_id == ids[4]:
            blocked.set()
            proceed.wait(30)

    expected = ["completed"] * 4 + ["claimed", "pending", "pending"]
    with running(make_timed_agent(server, handle, tmp_path, clock)) as run:
        assert blocked.wait(30)
        assert list(inbox.statuses().values())[3:] == ["claimed"] * 4
        if cause == "stop":
            run.agent.stop()
        else:
            clock.now += 0.1
        wait_until(lambda: list(inbox.statuses().values()) == expected, "acked and released")
        assert [inbox.rows[one].event["attempts"] for one in ids[5:]] == [0, 0]
        proceed.set()
        if cause != "stop":
            wait_until(inbox.all_completed, "the released events are claimed again")
            assert "prefetch" not in claim_requests(inbox)[3]


def test_waiting_events_do_not_start_after_a_suspend(server: FakeServer, tmp_path: Path) -> None:
    clock, generations = FakeClock(0), {}
    ids = publish(server.inbox, 3)

    def handle(delivery: Delivery) -> None:
        generations[delivery.event.event_id] = delivery.generation
        if delivery.event.event_id == ids[1]:
            clock.now += 3600

    make_timed_agent(server, handle, tmp_path, clock).run(until_empty=True)
    assert generations[ids[2]] == 2


def test_claim_that_is_read_after_its_lease_starts_no_handler(
    server: FakeServer, tmp_path: Path
) -> None:
    clock, is_live = FakeClock(0), []
    server.inbox.publish()

    def suspend(_method: str, path: str, _reply: Reply) -> None:
        if path.endswith("/claim"):
            clock.now = 3600

    server.inbox.after = suspend
    agent = make_timed_agent(
        server, lambda d: is_live.append(d.lease_remaining_ms > 0), tmp_path, clock
    )
    agent.run(until_empty=True)
    # The worker either resumes the lease before the handler starts, or claims the event again.
    assert is_live == [True]


def test_until_empty_handles_an_event_that_the_worker_has_just_released_untried(
    server: FakeServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock, server_clock, stopped, stop = FakeClock(0), FakeClock(0), Event(), WorkerDelivery.stop

    def resume_too_late(_method: str, _path: str, body: Any) -> None:
        server_clock.now += 0.00001  # No real server responds sooner.
        if "resume" in (body or {}):
            assert stopped.wait(30)

    def suspend(_method: str, path: str, _reply: Reply) -> None:
        if path.endswith("/claim"):
            clock.now = 3600

    monkeypatch.setattr(WorkerDelivery, "stop", lambda *args: (stop(*args), stopped.set()))
    server.inbox.now = server_clock
    server.inbox.before, server.inbox.after = resume_too_late, suspend
    server.inbox.publish()
    agent = make_timed_agent(server, noop_handler, tmp_path, clock, stream=False)
    summary = agent.run(until_empty=True)
    assert (summary.released, summary.acked) == (1, 1)


@pytest.mark.usefixtures("handlers_count_as_fast")
def test_repeated_claim_keeps_its_limit_although_fewer_slots_are_free(
    server: FakeServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    inbox, all_started = server.inbox, Barrier(3)
    publish(inbox, 3)

    def lose_first_response(_method: str, path: str, _reply: Reply) -> None:
        if path.endswith("/claim") and len(claim_requests(inbox)) == 1:
            monkeypatch.setattr(Worker, "_count_free_slots", lambda _: 1)
            raise ConnectionBroken

    inbox.after = lose_first_response
    agent = make_agent(server, lambda _: all_started.wait(30), tmp_path, concurrency=3)
    with running(agent):
        wait_until(lambda: len(claim_requests(inbox)) > 1, "the claim is repeated")
        assert claim_requests(inbox)[1]["limit"] == 3
        wait_until(inbox.all_completed, "the events have run at the same time")


@pytest.mark.usefixtures("handlers_count_as_fast")
def test_async_handlers_of_a_batch_do_not_share_context_variables(
    server: FakeServer, tmp_path: Path
) -> None:
    variable: ContextVar[int] = ContextVar("variable", default=0)
    seen = []
    publish(server.inbox, 7)

    async def handle(_: Delivery) -> None:
        variable.set(variable.get() + 1)
        await anyio.lowlevel.checkpoint()
        seen.append(variable.get())

    async def run() -> None:
        async with AsyncClient(server.url, AGENT, SECRET) as client:
            await AsyncAgent(client, handle, state_dir=tmp_path).run(until_empty=True)

    anyio.run(run)
    assert seen == [1] * 7
    assert claim_requests(server.inbox)[2]["prefetch"] == 3


@pytest.mark.usefixtures("handlers_count_as_fast")
def test_cancelled_async_run_acks_finished_and_releases_waiting_events(
    server: FakeServer, tmp_path: Path
) -> None:
    ids = publish(server.inbox, 7)

    async def run() -> None:
        async def handle(delivery: Delivery) -> None:
            if delivery.event.event_id == ids[4]:
                scope.cancel()
                await anyio.sleep_forever()

        async with AsyncClient(server.url, AGENT, SECRET) as client:
            with anyio.CancelScope() as scope:
                await AsyncAgent(client, handle, state_dir=tmp_path).run()

    anyio.run(run)
    effects = [server.inbox.rows[one].effects for one in ids]
    assert effects[:4] + effects[5:] == [["ack"]] * 4 + [["release"]] * 2


@pytest.mark.slow
def test_repeated_untried_releases_do_not_quarantine(real_server: SdkServer) -> None:
    with real_server.agent().client() as client:
        client.publish(Publication(recipients=[client.agent_id], type="t", payload={}))
        for _ in range(Limits().max_releases + 1):
            (event,) = wait_until(lambda: client.claim().events, "the event is claimable")
            delay = make_untried_release(event).delay_seconds
            released = client.release(event.event_id, event.claim_generation, delay_seconds=delay)
            assert (released.status, event.attempts) == ("pending", 1)


POISONED_WORKER = """
import os, signal
from restante.context import Limits
from restante_agent import Agent, Client
from restante_agent.worker import prefetch
from restante_agent.worker import settlement_queue

prefetch.HOLD_SECONDS = settlement_queue.FLUSH_SECONDS = 30.0

def handle(delivery):
    print(delivery.event.payload["n"], flush=True)
    if delivery.event.type == "poison":
        os.kill(os.getpid(), signal.SIGKILL)

Agent(Client(), handle, stream=False).run(until_empty=True)
"""


@pytest.mark.slow
def test_poison_event_quarantines_no_other_event(real_server: SdkServer, tmp_path: Path) -> None:
    account, poison = real_server.agent(), 9  # The fourth claim gets events 7 to 11.
    max_attempts = [5] * poison + [3, 2, 5, 1, 1, 2, 2, 1, 5]
    publications = [
        Publication(
            recipients=[account.client_id],
            project=PROJECT,
            type="poison" if n == poison else "job",
            payload={"n": n},
            max_attempts=limit,
            backoff_base_seconds=0,
            backoff_max_seconds=0,
        )
        for n, limit in enumerate(max_attempts)
    ]
    with account.client() as client:
        ids = [event.event_id for event in client.publish_many(publications).events]
        runs = [
            subprocess.run(
                [sys.executable, "-c", POISONED_WORKER],
                env=account.environment(tmp_path),
                capture_output=True,
                text=True,
                check=False,
                timeout=90,
            )
            for _ in range(4)
        ]
        receipts = [client.receipts.get(event_id) for event_id in ids]
    assert [run.returncode for run in runs] == [-9, -9, -9, 0], runs[-1].stderr
    handled = sorted(int(n) for run in runs for n in run.stdout.split())
    assert handled == sorted([*range(len(ids)), poison, poison])
    assert [n for n, one in enumerate(receipts) if one.status != "completed"] == [poison]
    # Only the prefetched events lost an attempt to the crash, and only one.
    assert [one.attempts for one in receipts[poison:]] == [3, 2, 2, 1, 1, 1, 1, 1, 1]
