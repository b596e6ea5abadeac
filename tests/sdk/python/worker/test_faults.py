"""Every operation takes effect once, whichever requests or responses are lost."""

from __future__ import annotations

import time
from pathlib import Path
from random import Random
from threading import Condition
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from restante_agent import Agent, Client, Delivery, Publication
from restante_agent.types import RetryPolicy
from tests.end_to_end.acceptance.seeds import new_seed
from tests.sdk.python.fake_inbox import FakeInbox
from tests.sdk.python.fake_responses import AGENT, SECRET, Reply, problem
from tests.sdk.python.fake_server import ConnectionBroken, make_client, served
from tests.support.clock import FakeClock

pytestmark = pytest.mark.slow

FAULTS = ("lost before", "lost after", "outcome unknown", "overloaded", "limited", "bad gateway")


class Faults:
    """Injects faults from a list that has one fault, or None, for each request."""

    def __init__(self, inbox: FakeInbox, plan: list[str | None]) -> None:
        self.plan, self.struck = plan, 0
        self.after: str | None = None
        inbox.before, inbox.after = self._before, self._after

    def _before(self, method: str, path: str, body: Any) -> Reply | None:
        fault = self.plan.pop(0) if self.plan else None
        self.struck += fault is not None
        self.after = None
        match fault:
            case "lost before":
                raise ConnectionBroken
            case "lost after" | "outcome unknown":
                self.after = fault
            case "overloaded":
                return problem(503, "overloaded")
            case "limited":
                return problem(429, "rate-limited", retry_after=2)
            case "bad gateway":
                return 502, {"content-type": "text/html"}, b"<html>"
        return None

    def _after(self, method: str, path: str, reply: Reply) -> Reply | None:
        if self.after == "lost after":
            raise ConnectionBroken
        return problem(503, "outcome-unknown") if self.after == "outcome unknown" else None


@given(st.lists(st.none() | st.sampled_from(FAULTS), max_size=60))
def test_publish_claim_and_ack_take_effect_once(plan: list[str | None]) -> None:
    clock = FakeClock()
    inbox = FakeInbox(clock.monotonic)
    client = make_client(
        inbox, clock, max_retries=RetryPolicy(attempts=100, budget_seconds=1e6, cap_seconds=0.001)
    )
    Faults(inbox, plan)
    for number in range(3):
        client.publish(
            Publication(recipients=[AGENT], project="demo", type="t", payload={"n": number})
        )
    assert len(inbox.rows) == 3
    claimed = []
    while claim := client.claim(limit=2, consumer="c", lease_seconds=43_200).events:
        claimed += claim
    assert sorted(event.payload["n"] for event in claimed) == [0, 1, 2]
    client.ack(claimed[0].event_id, 1, result={"n": 1})
    client.release(claimed[1].event_id, 1, delay_seconds=1e9)
    client.reject(claimed[2].event_id, 1, reason="never")
    rows = [inbox.rows[event.event_id] for event in claimed]
    assert [row.status for row in rows] == ["completed", "pending", "quarantined"]
    assert [row.generation for row in rows] == [1, 1, 1]
    assert [row.effects for row in rows] == [["ack"], ["release"], ["reject"]]


def no_wait(seconds: float) -> None:
    """Skip the wait between the client's retries."""


class FastClock:
    """A clock that runs ten times as fast, shared by the worker, the client and the server."""

    def monotonic(self) -> float:
        return time.monotonic() * 10

    def wait(self, condition: Condition, seconds: float | None) -> None:
        condition.wait(None if seconds is None else seconds / 10)


def test_agent_handles_each_event_once_despite_faults(tmp_path: Path) -> None:
    clock = FastClock()
    inbox, seed = FakeInbox(clock.monotonic), new_seed()
    random = Random(seed)
    for number in range(40):
        inbox.publish({"n": number}, ordering_key=f"k{number % 4}")
    # A token and the ten events of a key need eleven good responses. So with any seed, the agent
    # gets past the first round and meets every kind of fault.
    one_round = [*FAULTS, *[None] * 10]
    plan = [fault for _ in range(13) for fault in random.sample(one_round, len(one_round))]
    faults = Faults(inbox, plan)
    seen: list[int] = []

    def handle(delivery: Delivery) -> dict[str, int]:
        seen.append(delivery.event.payload["n"])
        return {"n": seen[-1]}

    with (
        served(inbox) as server,
        Client(server.url, AGENT, SECRET, _monotonic=clock.monotonic, _sleep=no_wait) as client,
    ):
        agent = Agent(
            client, handle, state_dir=tmp_path, concurrency=4, _clock=clock, _random=Random(seed)
        )
        while not inbox.all_completed():
            # Some fault lists fail enough claims in a row to exceed the default timeout.
            agent.run(until_empty=True, give_up_seconds=None, handle_signals=False)
    assert faults.struck > 5
    assert sorted(seen) == list(range(40))
    for key in range(4):
        assert [n for n in seen if n % 4 == key] == sorted(n for n in seen if n % 4 == key)
    assert all(row.effects.count("ack") == 1 for row in inbox.rows.values())
