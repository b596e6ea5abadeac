"""`POST A/inbox/claim` applies settlements before it claims."""

from __future__ import annotations

from typing import Any

import pytest

from restante.notifications.hub import Subscription
from tests.support.clock import FakeClock
from tests.support.world import Caller, World, unknown_id

CLAIM = "A/inbox/claim"


def hold(alice: Caller, bob: Caller, count: int) -> list[dict[str, Any]]:
    """Publish and claim events, and return the fields that settle each."""
    for _ in range(count):
        bob.publish(alice)
    return [{"event_id": e["event_id"], "claim_generation": 1} for e in alice.claim(limit=count)]


def status_of(alice: Caller, item: dict[str, Any]) -> str:
    status: str = alice.get(f"A/inbox/{item['event_id']}").json["status"]
    return status


def test_each_settlement_has_its_own_result_beside_the_events(alice: Caller, bob: Caller) -> None:
    acked, stale, released, rejected, renewed = hold(alice, bob, 5)
    unknown = {"event_id": unknown_id("evt"), "claim_generation": 1}
    body = {
        "ack": [acked | {"result": "x" * 100_000}, stale | {"claim_generation": 2}, unknown],
        "release": [released],
        "reject": [rejected | {"reason": "invalid"}],
        "renew": [renewed],
    }
    response = alice.post(CLAIM, body).json
    outcomes = [r.get("status") or r["problem"]["status"] for r in response["results"]]
    assert outcomes == ["completed", 409, 404, "pending", "quarantined", "claimed"]
    assert [event["event_id"] for event in response["events"]] == [released["event_id"]]


def test_results_appear_only_if_the_request_has_a_settlement_field(alice: Caller) -> None:
    assert "results" not in alice.post(CLAIM, {}).json
    assert alice.post(CLAIM, {"ack": []}).json["results"] == []


@pytest.mark.parametrize(("waiting", "claimable"), [(1, 0), (2, 1), (5, 1)])
def test_claimable_is_a_lower_bound_that_is_zero_only_if_nothing_is_left(
    alice: Caller, bob: Caller, waiting: int, claimable: int
) -> None:
    held = hold(alice, bob, 1)
    for _ in range(waiting):
        bob.publish(alice)
    assert alice.post(CLAIM, {"ack": held, "limit": 1}).json["claimable"] == claimable


def test_prefetch_stays_within_the_maximum_size_of_a_claim(
    alice: Caller, bob: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert [alice.post(CLAIM, {"prefetch": n}).status_code for n in (-1, 1001)] == [422, 422]
    monkeypatch.setattr("blueprints.agents.claim._MAX_EVENTS", 3)
    for _ in range(4):
        bob.publish(alice)
    assert len(alice.claim(limit=2, prefetch=1000)) == 3


def test_repeated_claim_id_returns_the_same_results_and_events(alice: Caller, bob: Caller) -> None:
    body = {"ack": hold(alice, bob, 1), "limit": 1, "claim_id": "0123456789abcdef"}
    bob.publish(alice)
    bob.publish(alice)
    first, repeat = (alice.post(CLAIM, body).json for _ in range(2))
    assert repeat["results"] == first["results"]
    assert [e["event_id"] for e in repeat["events"]] == [first["events"][0]["event_id"]]


def test_settlements_commit_once_before_a_long_poll_waits(
    alice: Caller, bob: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    (item,) = hold(alice, bob, 1)
    seen = []

    def publish_during_the_wait(*_: Any) -> None:
        seen.append(status_of(alice, item))
        bob.publish(alice)

    monkeypatch.setattr(Subscription, "wait", publish_during_the_wait)
    response = alice.post(CLAIM, {"reject": [item | {"reason": "r"}], "wait_seconds": 20}).json
    assert seen == ["quarantined"]
    assert (response["results"][0]["status"], len(response["events"])) == ("quarantined", 1)


def test_renewal_reports_the_lease_that_remains_after_a_long_poll(
    alice: Caller, bob: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    (item,) = hold(alice, bob, 1)
    clock = FakeClock(0.0)

    def publish_after_three_seconds(*_: Any) -> None:
        clock.now += 3
        bob.publish(alice)

    for module in ("claim", "settle"):
        monkeypatch.setattr(f"blueprints.agents.{module}.monotonic", clock)
    monkeypatch.setattr(Subscription, "wait", publish_after_three_seconds)
    response = alice.post(CLAIM, {"renew": [item | {"lease_seconds": 10}], "wait_seconds": 20})
    assert response.json["results"][0]["lease_remaining_ms"] == 7000


def test_settlements_stand_while_the_agent_is_paused(
    world: World, alice: Caller, bob: Caller
) -> None:
    held = hold(alice, bob, 1)
    admin = world.service("acme", "admin", ["tenant:agents:write"])
    assert admin.post(f"/api/v1/admin/agents/{alice.id}/pause").status_code == 200
    response = alice.post(CLAIM, {"ack": held}).json
    assert (response["reason"], response["results"][0]["status"]) == ("paused", "completed")


def test_cursor_gone_includes_the_results(alice: Caller, bob: Caller) -> None:
    (item,) = hold(alice, bob, 1)
    response = alice.post(CLAIM, {"ack": [item], "after_cursor": 99})
    assert (response.status_code, response.json["results"][0]["status"]) == (410, "completed")
    assert status_of(alice, item) == "completed"


def test_invalid_request_settles_nothing(alice: Caller, bob: Caller) -> None:
    (item,) = hold(alice, bob, 1)
    responses = [
        alice.post(CLAIM, {"ack": [item], "release": [item]}),
        alice.post(CLAIM, {"ack": [item], "limit": 0}),
        alice.post(CLAIM, {"ack": [item], "projects": ["other"]}),
    ]
    assert [response.status_code for response in responses] == [422, 422, 403]
    assert status_of(alice, item) == "claimed"
