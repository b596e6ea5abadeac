"""Saving steps in a worker: every calling context, faults, sleeps and stops."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event
from typing import Any

import anyio
import pytest

from restante_agent import AsyncAgent, AsyncClient, Client, Delivery, Release
from restante_agent.types import Renew, Settlement, StopReason, Summary
from restante_agent.worker.renewer import LeaseRenewer
from tests.sdk.python.agents import make_agent, run_agent, running
from tests.sdk.python.fake_inbox import FakeInbox, request_bodies
from tests.sdk.python.fake_responses import AGENT, SECRET, Reply, problem
from tests.sdk.python.fake_server import FakeServer
from tests.sdk.python.faults import fail_first
from tests.support.waiting import wait_until

pytestmark = pytest.mark.quick

HOUR = 3600
Run = Callable[..., Summary]


@pytest.fixture(params=["blocking", "async"])
def run(request: pytest.FixtureRequest, server: FakeServer, tmp_path: Path) -> Run:
    """Return a function that runs an agent whose handler has one step for each function."""

    def run_steps(*functions: Callable[[], object], **options: Any) -> Summary:
        def handle(delivery: Delivery) -> object:
            return [delivery.step(str(n), function) for n, function in enumerate(functions)]

        async def handle_async(delivery: Any) -> object:
            return [await delivery.step(str(n), function) for n, function in enumerate(functions)]

        handler = handle if request.param == "blocking" else handle_async
        return run_agent(server, handler, tmp_path, **options)

    return run_steps


def list_saves(inbox: FakeInbox) -> list[Any]:
    return [body for body in request_bodies(inbox, "/renew") if "step" in body]


def call_directly(delivery: Delivery) -> list[int]:
    return [delivery.step(name, lambda: 1) for name in "abc"]


def call_in_threads(delivery: Delivery) -> list[int]:
    with ThreadPoolExecutor() as pool:
        return list(pool.map(lambda name: delivery.step(name, lambda: 1), "abc"))


async def gather(delivery: Delivery) -> list[int]:
    return await asyncio.gather(
        *(delivery.step(n, lambda: asyncio.to_thread(int, 1)) for n in "abc")
    )


def gather_in_own_loop(delivery: Delivery) -> list[int]:
    return asyncio.run(gather(delivery))


async def call_in_to_thread(delivery: Delivery) -> list[int]:
    return await asyncio.to_thread(call_directly, delivery)


async def gather_in_second_loop(delivery: Delivery) -> list[int]:
    return await asyncio.to_thread(gather_in_own_loop, delivery)


@pytest.mark.parametrize(
    "handler",
    [
        call_directly,
        call_in_threads,
        gather_in_own_loop,
        gather,
        call_in_to_thread,
        gather_in_second_loop,
    ],
)
def test_each_new_step_costs_at_most_one_request_in_every_context(
    server: FakeServer, tmp_path: Path, handler: Any
) -> None:
    row = server.inbox.rows[server.inbox.publish(steps={"b": 2})]
    run_agent(server, handler, tmp_path, lease_seconds=HOUR)
    assert (row.result, row.event["steps"]) == ([1, 2, 1], {"a": 1, "b": 2, "c": 1})
    assert row.effects in (["renew", "renew", "ack"], ["renew", "ack"])


def test_parallel_steps_share_requests_and_return_only_when_stored(
    server: FakeServer, tmp_path: Path
) -> None:
    row = server.inbox.rows[server.inbox.publish()]

    async def handle(delivery: Any) -> bool:
        async def is_stored(name: str) -> bool:
            await delivery.step(name, lambda: "x" * 1000)
            return name in row.event["steps"]

        return all(await asyncio.gather(*(is_stored(str(number)) for number in range(1000))))

    run_agent(server, handle, tmp_path, lease_seconds=HOUR)
    assert (row.result, row.effects.count("renew")) == (True, 10)


@pytest.mark.parametrize("outcome", [None, Release()])
def test_forgotten_await_fails_the_attempt(
    server: FakeServer, tmp_path: Path, outcome: object
) -> None:
    async def handle(delivery: Delivery) -> object:
        delivery.step("send", int)
        return outcome

    row = server.inbox.rows[server.inbox.publish(max_attempts=1)]
    assert run_agent(server, handle, tmp_path).failed == 1
    assert "('send', ...) was never awaited" in row.last_error["message"]


def test_save_is_repeated_without_the_function(server: FakeServer, run: Run) -> None:
    row, numbers = server.inbox.rows[server.inbox.publish()], iter(range(9))
    fail_first(server.inbox, "/renew", problem(503, "overloaded"))
    run(numbers.__next__, numbers.__next__, lease_seconds=HOUR)
    assert (row.result, len(list_saves(server.inbox))) == ([0, 1], 3)


def test_waiting_handler_outlasts_downtime_that_is_longer_than_the_lease(
    server: FakeServer, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    inbox, checked, check_leases = server.inbox, Event(), LeaseRenewer.check_leases
    row = inbox.rows[inbox.publish()]

    def check(renewer: LeaseRenewer) -> None:
        state = renewer._state
        with state.changed:
            is_cut_off = renewer._failing_since and state.leases.find_expired(
                state.clock.monotonic()
            )
        check_leases(renewer)
        if is_cut_off:
            checked.set()

    def go_down_at_the_first_save(*_: object) -> Reply | None:
        if list_saves(inbox) and not checked.is_set():
            row.deadline = 0
            return problem(503, "overloaded")
        return None

    monkeypatch.setattr(LeaseRenewer, "check_leases", check)
    inbox.before = go_down_at_the_first_save
    summary = run(lambda: "a", lambda: "b", lease_seconds=2)
    assert (summary.claimed, row.result, row.event["attempts"]) == (1, ["a", "b"], 1)
    assert list_saves(inbox)[-1]["claim_generation"] > 1


def test_result_that_arrives_with_a_resumed_lease_wins(server: FakeServer, run: Run) -> None:
    row = server.inbox.rows[server.inbox.publish()]

    def lose_race() -> str:
        row.deadline, row.event["steps"] = 0, {"0": "theirs", "1": "theirs too"}
        return "ours"

    run(lose_race, lambda: "ours too")
    assert row.result == ["theirs", "theirs too"]


def test_cancellation_in_the_response_prevents_the_next_step(server: FakeServer, run: Run) -> None:
    row = server.inbox.rows[server.inbox.publish()]
    run(lambda: row.event.update(cancel_requested=True), lambda: row.event.update(is_late=True))
    assert (row.status, row.event["steps"]) == ("cancelled", {"0": None})
    assert "is_late" not in row.event


def test_shutdown_releases_the_event_between_two_steps(server: FakeServer, tmp_path: Path) -> None:
    row, calls = server.inbox.rows[server.inbox.publish()], list[str]()

    def handle(delivery: Delivery) -> None:
        delivery.step("a", agent.stop)
        delivery.step("b", lambda: calls.append("b"))

    agent = make_agent(server, handle, tmp_path, drain_seconds=HOUR)
    agent.run()
    assert (calls, row.event["steps"], row.effects) == ([], {"a": None}, ["renew", "release"])


def test_step_that_ends_during_a_shutdown_is_saved(
    server: FakeServer, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    row, started = server.inbox.rows[server.inbox.publish()], Event()

    def handle(delivery: Delivery) -> None:
        delivery.step("a", lambda: started.set() or delivery.wait_stopped(30))
        delivery.step("b", int)

    with running(make_agent(server, handle, tmp_path, drain_seconds=0)) as agent:
        assert started.wait(30)
        agent.stop()
    assert (row.event["steps"], row.effects) == ({"a": True}, ["renew", "release"])
    assert "increase drain_seconds" in caplog.text


@pytest.mark.anyio
@pytest.mark.parametrize("cause", ["shutdown", "run is cancelled"])
async def test_cancelled_handler_saves_its_finished_steps_first(
    server: FakeServer, tmp_path: Path, cause: str
) -> None:
    row = server.inbox.rows[server.inbox.publish()]
    fail_first(server.inbox, "/renew", problem(503, "overloaded"))

    async def finish() -> int:
        (agent.stop if cause == "shutdown" else scope.cancel)()
        return 1

    async def handle(delivery: Delivery) -> None:
        await asyncio.gather(delivery.step("a", finish), delivery.step("b", anyio.sleep_forever))

    async with AsyncClient(server.url, AGENT, SECRET) as client:
        agent = AsyncAgent(client, handle, state_dir=tmp_path, drain_seconds=0)
        with anyio.CancelScope() as scope:
            await agent.run()
    assert row.event["steps"] == {"a": 1}


def test_shutdown_does_not_wait_forever_for_a_save(
    server: FakeServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    inbox, ended = server.inbox, []
    monkeypatch.setattr("restante_agent.worker.loop.STOP_GRACE_SECONDS", 0)
    inbox.before = lambda _, path, __: problem(503, "overloaded") if "/renew" in path else None
    inbox.publish()

    def handle(delivery: Delivery) -> None:
        try:
            delivery.step("a", int)
        finally:
            ended.append(delivery.stop_reason)

    with running(make_agent(server, handle, tmp_path, drain_seconds=0)) as agent:
        wait_until(lambda: list_saves(inbox), "the first try")
        agent.stop()
    assert wait_until(lambda: ended, "the handler ends") == [StopReason.SHUTDOWN]


def test_step_that_outlives_a_failed_handler_is_saved_first(
    server: FakeServer, tmp_path: Path
) -> None:
    row = server.inbox.rows[server.inbox.publish(max_attempts=1)]

    async def handle(delivery: Delivery) -> None:
        has_failed = asyncio.Event()

        async def write() -> str:
            await has_failed.wait()
            return await asyncio.to_thread(str, "paid for")

        try:
            await asyncio.gather(delivery.step("slow", write), delivery.step("bad", fail))
        finally:
            has_failed.set()

    async def fail() -> None:
        raise KeyError

    run_agent(server, handle, tmp_path, lease_seconds=HOUR)
    assert (row.event.get("steps"), row.effects) == ({"slow": "paid for"}, ["renew", "release"])


def test_step_that_hangs_does_not_hold_its_event_forever(
    server: FakeServer, tmp_path: Path
) -> None:
    row, started, may_end = server.inbox.rows[server.inbox.publish()], Event(), Event()

    def handle(delivery: Delivery) -> str:
        pool.submit(delivery.step, "hangs", lambda: started.set() or may_end.wait(120))
        assert started.wait(30)
        return "gave up"

    with ThreadPoolExecutor() as pool:
        run_agent(server, handle, tmp_path, lease_seconds=2)
        assert (row.result, row.event.get("steps")) == ("gave up", None)
        may_end.set()


def test_no_step_starts_after_its_handler_has_ended(server: FakeServer, tmp_path: Path) -> None:
    deliveries: list[Delivery] = []
    server.inbox.publish()
    run_agent(server, deliveries.append, tmp_path)
    with pytest.raises(BaseException, match="lease_lost"):
        deliveries[0].step("a", lambda: 1 / 0)


@pytest.mark.parametrize(
    ("reply", "remedy"),
    [
        (problem(422, "validation-error", errors=[{"pointer": "/step/result/private"}]), "JSON"),
        ((413, {"content-type": "text/html"}, b"<html>"), "proxy"),
    ],
    ids=["invalid", "proxy"],
)
def test_refused_step_rejects_the_event_with_a_remedy(
    server: FakeServer, tmp_path: Path, reply: Reply, remedy: str, caplog: pytest.LogCaptureFixture
) -> None:
    inbox, reasons = server.inbox, []

    def refuse(_method: str, path: str, body: Any) -> Reply | None:
        reasons.extend(
            item["reason"] for item in (body or {}).get("reject", [body or {}]) if "reason" in item
        )
        return reply if path.endswith("/renew") else None

    inbox.before = refuse
    inbox.publish()
    run_agent(server, lambda d: d.step("draft", lambda: "private" * 10_000), tmp_path)
    assert "'draft'" in reasons[0]
    assert remedy in reasons[0]
    assert "private" not in reasons[0] + caplog.text


def test_client_saves_steps_singly_and_in_a_batch(inbox: FakeInbox, client: Client) -> None:
    inbox.publish()
    (event,) = client.claim()
    client.renew(event, step={"name": "a", "result": None})
    client.leases.settle([Settlement(event, Renew(step={"name": "b", "result": (1,)}))])
    assert (event.steps, client.leases.list()[0].steps) == (None, {"a": None, "b": [1]})
