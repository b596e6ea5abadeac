"""Test that requests use the scheduler: connections, turns, memory and long polls."""

from __future__ import annotations

import math
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from unittest.mock import Mock

import pytest
from flask import request_finished
from hypothesis import given
from hypothesis import strategies as st

from blueprints.agents import claim
from blueprints.api.admission import LANES
from restante.inbox import json_text
from restante.notifications.polls import MAX_CONCURRENT_ATTEMPTS
from restante.storage.ids import Prefix, decode_id
from restante_server.fairness import scheduler
from restante_server.fairness.cpu import CpuUsage
from restante_server.fairness.lanes import LaneKind
from restante_server.fairness.semaphore import FairSemaphore, Owner
from testkit.waiting import PATIENCE_SECONDS, wait_until
from tests.blueprints.support.world import Caller, World, verbs


@pytest.fixture
def noisy(world: World, monkeypatch: pytest.MonkeyPatch) -> Caller:
    """Return an agent of its own tenant. No request waits, so one that would gets 503."""
    world.tenant("noisy", "main")
    monkeypatch.setattr(scheduler, "MAX_WAIT_SECONDS", 0)
    monkeypatch.setattr(scheduler, "CONNECTION_WAIT_SECONDS", 0)
    return world.agent("noisy", "agent", verbs("main", "read", "claim", "publish"))


def test_paced_tenant_gets_503_but_can_settle(world: World, noisy: Caller, alice: Caller) -> None:
    noisy.publish(noisy)
    (event,) = noisy.claim()
    shared, tenant_id = world.state.scheduler, world.tenants["noisy"]
    lane = shared.get_lane(tenant_id, LaneKind.NORMAL)
    lane.rests_until, lane.is_paced = shared.clock() + 3_600, lambda: True

    refused = noisy.get("A/inbox")
    assert (refused.status_code, refused.json["type"]) == (503, "/problems/overloaded")
    assert int(refused.headers["Retry-After"]) >= 1
    assert alice.get("A/inbox").status_code == 200
    generation = {"claim_generation": event["claim_generation"]}
    assert noisy.post(f"A/inbox/{event['event_id']}/ack", generation).status_code == 200
    assert b'request_queue_timeouts_total{queue="normal"}' in world.state.metrics.render()


def test_stuck_tenant_leaves_connections_for_others(
    world: World, noisy: Caller, alice: Caller
) -> None:
    connections = world.state.scheduler.connections = FairSemaphore(10)
    for member in range(10):
        connections.acquire(Owner(world.tenants["noisy"], member), timeout=0)
    assert noisy.get("A/inbox").status_code == 503
    assert noisy.post("A/inbox/claim", {}).status_code == 503
    alice.publish(alice)
    assert len(alice.claim()) == 1


def test_requests_return_their_turns_and_memory(world: World, noisy: Caller) -> None:
    shared, text = world.state.scheduler, "x" * 200_000
    noisy.publish(noisy, payload={"text": text})
    assert noisy.post("events", {"unknown": text}).status_code == 422
    assert noisy.post("events", data=text, content_type="text/plain").status_code == 415
    assert replace(noisy, token="a.b.c").get("A/inbox").status_code == 401
    assert noisy.claim()[0]["payload"]["text"] == text
    assert not any(lane.running or lane.queued for lane in shared._lanes.values())
    assert shared.memory._used == shared.connections._used == 0


def test_endpoints_with_their_own_lane_exist(world: World) -> None:
    assert world.app.view_functions.keys() >= LANES.keys()


def test_one_event_does_not_make_every_held_poll_query(
    world: World, alice: Caller, bob: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    count, attempts, hub = 4 * MAX_CONCURRENT_ATTEMPTS, [], world.state.hub
    settle_then_claim, raw_id = claim.settle_then_claim, decode_id(Prefix.AGENT, alice.id)

    may_attempt = threading.Event()
    may_attempt.set()

    def count_attempt(*args: object) -> object:
        attempts.append(args)
        may_attempt.wait(PATIENCE_SECONDS)
        return settle_then_claim(*args)

    def count_held() -> int:
        return sum(group.size for group in list(hub.polls._groups.values()))

    monkeypatch.setattr(claim, "settle_then_claim", count_attempt)
    with ThreadPoolExecutor(count) as threads:
        try:
            polls = []
            for number in range(1, count + 1):
                caller = replace(alice, client=world.app.test_client())
                polls.append(threads.submit(caller.claim, wait_seconds=30))
                wait_until(lambda number=number: count_held() == number, "the poll is held")
            attempts.clear()
            may_attempt.clear()  # As under gevent, all polls are notified before one runs.
            bob.publish(alice)
            may_attempt.set()
            wait_until(lambda: any(poll.done() for poll in polls), "a poll has the event")
            wait_until(
                lambda: not any(s.notified for s in hub.get_subscriptions(raw_id)),
                "all polls have woken",
            )
        finally:
            hub.drain()
    assert sum(len(poll.result()) for poll in polls) == 1
    assert len(attempts) <= 2 * MAX_CONCURRENT_ATTEMPTS + 1


@given(
    st.lists(
        st.sampled_from(["[", "]", "{", "}", '"', "\\", ",", "text", '"a]"', "[" * 40, "]" * 40])
    ),
    st.integers(1, 20),
)
def test_scan_in_windows_agrees_with_one_scan(parts: list[str], window: int) -> None:
    text = f" [{''.join(parts)}]".encode()
    whole = json_text.NESTED.match(text, 1)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(json_text, "WINDOW_BYTES", window)
        assert json_text.find_end(text, 1) == (whole and whole.end())


@pytest.mark.parametrize(
    ("action", "seconds", "is_bulk"),
    [("claim", 0.03, False), ("claim", 0.05, True), ("release", 0.03, True)],
)
def test_full_claim_of_a_default_worker_is_not_bulk_work(
    world: World, noisy: Caller, action: str, seconds: float, *, is_bulk: bool
) -> None:
    shared, used = world.state.scheduler, list[float]()
    shared.cpu.read = lambda: CpuUsage(sum(used), 0)
    for kind in LaneKind:
        lane = shared.get_lane(world.tenants["noisy"], kind)
        lane.rests_until, lane.is_paced = math.inf, Mock(return_value=kind is LaneKind.BULK)
    path, body = f"A/inbox/{action}", {"consumer": "a"}
    with request_finished.connected_to(lambda *_, **__: used.append(seconds), world.app):
        assert noisy.post(path, body).status_code == 200
    assert noisy.post(path, body).status_code == (503 if is_bulk else 200)
