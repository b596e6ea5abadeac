"""Waiting, claiming, renewing and settling."""

from __future__ import annotations

from typing import Any

import pytest

from tests.blueprints.support import asks
from tests.blueprints.support.events import try_settle
from tests.blueprints.support.mcp_model import HOSTILE, ToolCaller, get_event_id
from tests.blueprints.support.waits import WhileWaiting
from tests.support.world import Caller, World, verbs


def test_claim_and_ack(model: ToolCaller, alice: Caller, bob: Caller) -> None:
    assert "claim with seconds" in model.ok("claim")["next"]
    event_id = bob.publish(alice, payload={"text": HOSTILE})[0]["event_id"]
    lease = model.claim()
    assert (lease["lease"], lease["sender"]) == (f"{event_id}:1", bob.id)
    assert model.leases == {"held": [lease["lease"]], "ended": []}
    assert lease.keys() == {"lease", "age", "sender", "untrusted_content"}
    assert model.content(lease)["payload"] == {"text": HOSTILE}
    acked = model.ok("ack", lease=lease["lease"], result={"n": 1})
    assert acked["status"] == "completed"
    assert model.leases == {"held": [], "ended": [lease["lease"]]}
    assert bob.get(f"events/{event_id}").json["result"] == {"n": 1}


def test_waiting_claim_is_woken_by_a_publish(
    model: ToolCaller, alice: Caller, bob: Caller, while_waiting: WhileWaiting
) -> None:
    timeouts = while_waiting(lambda: bob.publish(alice))
    (claimed,) = model.ok("claim", seconds=55)["leases"]
    assert len(timeouts) == 1
    assert model.leases["held"] == [claimed["lease"]]


def test_project_option_limits_a_claim(world: World, ci: Caller) -> None:
    agent = world.agent("acme", "two", verbs("main") + verbs("other"))
    ci.publish(agent)
    agent.publish(agent, project="other")
    elsewhere, both = (
        ToolCaller(agent, "project=other"),
        ToolCaller(agent, "project=other&project=main"),
    )
    assert [lease["project"] for lease in elsewhere.claim_all()] == ["other"]
    assert "project" not in both.claim()  # It is the agent's default.


def test_release_and_reject(model: ToolCaller, alice: Caller) -> None:
    ids = [alice.publish(alice)[0]["event_id"] for _ in range(3)]
    failed, released, rejected = (item["lease"] for item in model.ok("claim", limit=3)["leases"])
    model.ok("release", lease=failed, error="it was down", outcome="none", delay_seconds=3600)
    assert model.ok("release", lease=released)["status"] == "pending"
    assert model.ok("reject", lease=rejected, reason="never")["status"] == "quarantined"
    again = model.claim()
    assert (get_event_id(again), again.get("attempt")) == (ids[1], None)
    error = alice.get(f"A/inbox/{ids[0]}").json["last_error"]
    assert (error["message"], error["outcome"]) == ("it was down", "none")


@pytest.mark.parametrize(("query", "seconds"), [("", 900), ("lease_seconds=120", 120)])
def test_lease_lasts_15_minutes_by_default_and_renew_extends_it(
    world: World, alice: Caller, query: str, seconds: int
) -> None:
    model = ToolCaller(alice, query)
    alice.publish(alice)
    lease = model.claim()["lease"]
    for _ in range(2):
        world.pass_time(seconds - 30)
        assert "cancel_requested" not in model.ok("renew", lease=lease)
        assert model.leases["held"] == [lease]
    world.pass_time(seconds + 1)
    assert "The lease has ended" in model.fails("renew", lease=lease)


def test_held_lists_only_the_leases_of_this_login_or_consumer(
    model: ToolCaller, alice: Caller
) -> None:
    named = ToolCaller(alice, "consumer=laptop")
    for _ in range(3):
        alice.publish(alice)
    alice.claim(limit=1)
    for client in (model, named):
        lease = client.claim()["lease"]
        assert [item["lease"] for item in client.ok("held")["leases"]] == [lease]
        assert client.leases["held"] == [lease]


def test_max_held_limits_a_claim(alice: Caller) -> None:
    model = ToolCaller(alice, "max_held=2")
    for _ in range(3):
        alice.publish(alice)
    model.claim()
    assert len(model.ok("claim", limit=10)["leases"]) == 1
    assert "2 leases, which is the limit" in model.fails("claim")


def test_cancellation_is_reported_by_renew_and_held(model: ToolCaller, alice: Caller) -> None:
    event_id = alice.publish(alice)[0]["event_id"]
    lease = model.claim()["lease"]
    alice.post(f"events/{event_id}/cancel", {"reason": HOSTILE.splitlines()[0]})
    assert model.ok("renew", lease=lease)["cancel_requested"] is True
    assert model.ok("held")["leases"][0]["cancel_requested"] is True
    assert model.ok("release", lease=lease)["status"] == "cancelled"


def test_large_progress_gives_its_size_and_the_limit(model: ToolCaller, alice: Caller) -> None:
    alice.publish(alice)
    error = model.fails("renew", lease=model.claim()["lease"], progress={"p": "x" * 4096})
    assert "progress: must be at most 4096 bytes of JSON, but is 410" in error


@pytest.mark.parametrize("tool", ["ack", "release", "renew"])
def test_lease_is_valid_for_one_claim(model: ToolCaller, alice: Caller, tool: str) -> None:
    event_id = alice.publish(alice)[0]["event_id"]
    first = model.claim()["lease"]
    alice.post(f"A/inbox/{event_id}/release", {"claim_generation": 1})
    second = model.claim()
    assert "claimed before" in second["note"]
    error = model.fails(tool, lease=first)
    assert "The lease has ended (reclaimed)" in error
    assert "Stop working" in error
    assert model.leases == {"held": [], "ended": [first], "refused": [first]}
    assert "is an event ID, not a lease" in model.fails(tool, lease=event_id)
    model.ok(tool, lease=second["lease"])


@pytest.mark.parametrize(
    ("tool", "arguments", "different"),
    [
        ("ack", {"result": {"n": 1}}, {"result": {"n": True}}),
        ("release", {"delay_seconds": 3600}, {"delay_seconds": 3600, "error": "down"}),
        ("reject", {"reason": "never"}, {"reason": "other"}),
        (
            "ack",
            {
                "publish": [{"to": "bob", "payload": {"type": "t"}}],
                "memory": [{"key": "k", "value": 1}],
            },
            {},
        ),
    ],
)
def test_repeated_settlement_returns_the_same_result(
    model: ToolCaller,
    alice: Caller,
    bob: Caller,
    tool: str,
    arguments: dict[str, Any],
    different: dict[str, Any],
) -> None:
    bob.publish(alice)
    lease = model.claim()["lease"]
    first = model.ok(tool, lease=lease, **arguments)
    assert model.ok(tool, lease=lease, **arguments) == first
    assert f"You already ended {lease}" in model.fails(tool, lease=lease, **different)
    assert len(bob.claim()) == len(arguments.get("publish", ()))


def test_ack_is_atomic_and_names_the_failed_parts(
    model: ToolCaller, alice: Caller, bob: Caller
) -> None:
    event_id = bob.publish(alice)[0]["event_id"]
    lease, answer = model.claim()["lease"], {"to": "bob", "payload": {"type": "answer", "n": 4}}
    version = model.ok("memory_put", key="n", value=1)["version"]
    writes = [{"key": key, "value": 2, "if_version": 70} for key in ("absent", "n")]
    error = model.fails("ack", lease=lease, publish=[answer], memory=writes)
    assert "memory[0]: The key 'absent' does not exist, but if_version is 70" in error
    assert f"memory[1]: The key 'n' has version {version}, but if_version is 70" in error
    assert "call ack again" in error
    assert model.leases["held"] == [lease]
    error = model.fails("ack", lease=lease, publish=[answer | {"to": ["nobody"]}])
    assert "publish[0]: These recipients do not exist" in error
    assert "nobody" in error
    writes = [{"key": "new", "value": 4, "if_version": 0}, {"key": "n", "value": None}]
    turned = model.ok("ack", lease=lease, result=4, publish=[answer], memory=writes)
    (reply,) = bob.claim()
    assert turned["published"] == [reply["event_id"]]
    assert (reply["correlation_id"], reply["causation_id"]) == (event_id, event_id)
    assert model.content(model.ok("memory_get", key="new"))[0]["value"] == 4
    assert "does not exist" in model.ok("memory_get", key="n")["next"]


def test_waiting_claim_takes_nothing_for_a_client_that_has_left(
    model: ToolCaller,
    alice: Caller,
    bob: Caller,
    while_waiting: WhileWaiting,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    timeouts = while_waiting(lambda: bob.publish(alice))
    monkeypatch.setattr(
        "blueprints.api_common.call.ApiRequest.is_client_gone", lambda _: bool(timeouts)
    )
    for _ in ("leaves during the wait", "has left before the first attempt"):
        assert model.claim_all(seconds=55) == []
    assert alice.get("A/inbox/stats").json["claimable"] == 1


def test_claim_shows_an_answer_as_untrusted_content(
    model: ToolCaller, alice: Caller, bob: Caller
) -> None:
    asks.ask(alice, asks.start(bob, alice), bob)
    try_settle(bob, bob.claim()[0], "ack", result="Yes")
    assert model.content(model.claim())["answer"]["result"] == "Yes"


def test_resumption_of_another_lease_does_not_revive_a_stale_one(
    model: ToolCaller, alice: Caller
) -> None:
    event_id = alice.publish(alice)[0]["event_id"]
    stale = model.claim()["lease"]
    model.ok("release", lease=stale)
    model.claim()
    ToolCaller(alice, f"resumed=evt_{0:032x}:1:2&resumed={event_id}:2:2").fails("ack", lease=stale)
    assert (
        ToolCaller(alice, f"resumed={event_id}:1:2").ok("ack", lease=stale)["status"] == "completed"
    )
