"""A handler cannot undo an interruption, whatever it catches and returns."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from unittest.mock import Mock

import anyio
import pytest

from restante_agent import Ack, AsyncAgent, AsyncClient, Reject, Release, Turn
from restante_agent.types import RunReport
from tests.sdk.python.agents import make_agent, run_agent
from tests.sdk.python.fake_inbox import request_bodies
from tests.sdk.python.fake_responses import AGENT, SECRET

pytestmark = pytest.mark.quick

HOUR = 3600


@pytest.fixture
def row(server):
    return server.inbox.rows[server.inbox.publish(max_attempts=1)]


def end_with(outcome):
    if isinstance(outcome, BaseException):
        raise outcome
    return outcome


@pytest.mark.parametrize("outcome", [{"sent": 3}, Ack(), Turn(ack=1), Reject(), KeyError()])
def test_shutdown_releases_a_job_that_catches_every_error(server, tmp_path, row, outcome):
    def handle(delivery):
        for number in range(10):
            with suppress(BaseException):
                delivery.step(f"mail-{number}", agent.stop if number == 2 else int)
        return end_with(outcome)

    agent = make_agent(server, handle, tmp_path, drain_seconds=HOUR)
    agent.run()
    assert (row.status, row.event["attempts"], len(row.event["steps"])) == ("pending", 0, 3)


def test_shutdown_releases_a_job_that_gathers_exceptions(server, tmp_path, row):
    async def send_all(delivery):
        for pair in ("ab", "cd", "ef"):
            steps = [delivery.step(name, agent.stop if name == "b" else int) for name in pair]
            await asyncio.gather(*steps, return_exceptions=True)
        return "done"

    agent = make_agent(server, lambda d: asyncio.run(send_all(d)), tmp_path, drain_seconds=HOUR)
    agent.run()
    assert (row.status, sorted(row.event["steps"])) == ("pending", ["a", "b"])


def test_job_whose_last_step_has_finished_completes_during_a_shutdown(server, tmp_path, row):
    agent = make_agent(server, lambda d: [d.step("last", agent.stop)], tmp_path)
    agent.run()
    assert (row.status, row.result) == ("completed", [None])


@pytest.mark.anyio
@pytest.mark.parametrize("catcher", ["handler", "step"])
async def test_cancelled_last_step_is_neither_saved_nor_skipped(server, tmp_path, row, catcher):
    async def work():
        agent.stop()
        with suppress(*[BaseException] * (catcher == "step")):
            await anyio.sleep_forever()
        return "half done"

    async def handle(delivery):
        with suppress(BaseException):
            await delivery.step("last", work)
        return "done"

    async with AsyncClient(server.url, AGENT, SECRET) as client:
        agent = AsyncAgent(client, handle, state_dir=tmp_path, drain_seconds=0)
        await agent.run()
    assert (row.status, row.event.get("steps")) == ("pending", None)


def test_step_that_catches_its_stop_saves_nothing(server, tmp_path, row):
    def handle(delivery):
        def work():
            agent.stop()
            delivery.wait_stopped(30)
            with suppress(BaseException):
                delivery.raise_if_stopped()
            return "half done"

        return delivery.step("last", work)

    agent = make_agent(server, handle, tmp_path, drain_seconds=0)
    agent.run()
    assert (row.status, row.event.get("steps")) == ("pending", None)


REFUSED_CALLS = {
    "limit": lambda delivery: [delivery.step(f"row-{n}", int) for n in range(2)],
    "result": lambda delivery: delivery.step("a", set),
    "reused name": lambda delivery: [delivery.step("0", int) for _ in range(2)],
    "invalid name": lambda delivery: delivery.step("x" * 101, int),
    "no function": lambda delivery: delivery.step("a", None),
    "invalid question": lambda delivery: delivery.ask("a", "approvals", "Deploy?"),
}


@pytest.mark.parametrize("outcome", ["done", Ack(), Release()])
@pytest.mark.parametrize("refusal", REFUSED_CALLS)
def test_caught_refusal_ends_the_job(server, tmp_path, refusal, outcome):
    saved, later = dict.fromkeys(map(str, range(999 if refusal == "limit" else 1))), Mock()

    def handle(delivery):
        with suppress(BaseException):
            REFUSED_CALLS[refusal](delivery)
        with suppress(BaseException):
            delivery.step("later", later)
        return end_with(outcome)

    row = server.inbox.rows[server.inbox.publish(max_attempts=1, steps=saved)]
    run_agent(server, handle, tmp_path)
    assert (row.status, row.generation, later.called) == ("quarantined", 1, False)


def test_step_that_catches_an_inner_refusal_saves_nothing(server, tmp_path, row):
    def handle(delivery):
        def outer():
            with suppress(BaseException):
                delivery.step("inner", set)

        delivery.step("outer", outer)

    run_agent(server, handle, tmp_path)
    assert (row.status, row.event.get("steps")) == ("quarantined", None)


def test_error_of_a_step_can_still_be_caught(server, tmp_path, row):
    def handle(delivery):
        with suppress(KeyError, Reject):
            delivery.step("a", Mock(side_effect=KeyError))
        with suppress(Reject):
            delivery.step("b", Mock(side_effect=Reject))
        return delivery.step("c", int)

    run_agent(server, handle, tmp_path)
    assert (row.status, row.result) == ("completed", 0)


def test_step_carries_the_run_report(server, tmp_path, row):
    def handle(delivery):
        delivery.step("paid", lambda: setattr(delivery, "run", RunReport(cost_usd=1.0)))

    run_agent(server, handle, tmp_path, lease_seconds=HOUR)
    assert [body.get("run") for body in request_bodies(server.inbox, "/renew")] == [{"cost_usd": 1}]
