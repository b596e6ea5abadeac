"""Tests for disabling, removing and pausing agents, on each database."""

from __future__ import annotations

import pytest

from restante.ids import Prefix, encode_id
from restante.notifications.notify import InboxSignal
from tests.blueprints.support.administration import audited, change, step
from tests.blueprints.support.asks import start
from tests.blueprints.support.events import try_settle
from tests.blueprints.support.problems import pointers
from tests.support.jobs import make_job
from tests.support.world import Caller, World, verbs

pytestmark = pytest.mark.usefixtures("database")


def test_disabled_agent_is_locked_out_but_keeps_its_events(
    world: World, admin: Caller, alice: Caller, bob: Caller
) -> None:
    bob.publish(alice)
    held = alice.claim(limit=1)[0]
    assert step(admin, alice, "disable")["status"] == "disabled"
    assert step(admin, alice, "disable")["status"] == "disabled"
    assert alice.get("A/inbox").status_code == 401
    settled = alice.post(f"A/inbox/{held['event_id']}/ack", {"claim_generation": 1})
    assert settled.status_code == 401
    with pytest.raises(AssertionError, match="invalid_client"):
        world.narrowed(alice, verbs("main"))
    bob.publish(alice)
    assert step(admin, alice, "enable")["status"] == "active"
    assert len(alice.claim()) == 1
    assert alice.post(f"A/inbox/{held['event_id']}/ack", {"claim_generation": 1}).status_code == 200
    assert audited(world, by=admin) == [
        ("agent.disable", alice.id, "alice"),
        ("agent.enable", alice.id, "alice"),
    ]


def test_removed_agent_cannot_be_restored_or_changed(
    world: World, admin: Caller, alice: Caller, bob: Caller
) -> None:
    (event,) = bob.publish(alice)
    assert step(admin, alice, "remove")["status"] == "removed"
    assert step(admin, alice, "remove")["grants"] == []
    assert alice.get("A/inbox").status_code == 401
    refused = bob.post(
        "events", {"recipients": [alice.id], "project": "main", "payload": {"type": "t"}}
    )
    assert (refused.status_code, refused.json["type"]) == (422, "/problems/recipient-refused")
    # Its events remain until retention removes them.
    assert bob.get(f"events/{event['event_id']}").json["status"] == "pending"
    assert admin.get(f"admin/agents/{alice.id}").json["status"] == "removed"
    path = f"admin/agents/{alice.id}"
    for response in (
        *(admin.post(f"{path}/{what}") for what in ("enable", "disable", "pause", "resume")),
        change(admin, alice, max_pending=1),
        admin.call("PUT", f"{path}/grants", json={"grants": verbs("main")}),
        admin.post(f"{path}/credentials", {"type": "client_secret"}),
    ):
        assert (response.status_code, response.json["type"]) == (404, "/problems/not-found")
    assert admin.get(f"{path}/credentials").json["credentials"] == []
    assert pointers(admin.post("admin/agents", {"name": "alice"})) == ["/name"]
    assert audited(world, by=admin) == [("agent.remove", alice.id, "alice")]


def test_paused_agent_claims_nothing_until_resumed(
    world: World, admin: Caller, alice: Caller, bob: Caller
) -> None:
    for _ in range(2):
        bob.publish(alice)
    held = alice.claim(limit=1)[0]
    assert step(admin, alice, "pause")["paused"] is True
    assert step(admin, alice, "pause")["paused"] is True
    response = alice.post("A/inbox/claim", {}).json
    assert (response["events"], response["reason"]) == ([], "paused")
    assert alice.post(f"A/inbox/{held['event_id']}/ack", {"claim_generation": 1}).status_code == 200
    assert len(alice.get("A/inbox?status=open").json["events"]) == 1
    rung: list[InboxSignal] = []
    world.state.database.context.on_notify = rung.extend
    assert step(admin, alice, "resume")["paused"] is False
    assert [(encode_id(Prefix.AGENT, ring.recipient_id), ring.head) for ring in rung] == [
        (alice.id, 2)
    ]
    assert len(alice.claim()) == 1
    assert audited(world, by=admin) == [
        ("agent.pause", alice.id, "alice"),
        ("agent.resume", alice.id, "alice"),
    ]


@pytest.mark.parametrize("action", ["pause", "disable", "remove"])
def test_stopping_an_agent_leaves_the_other_recipients_alone(
    world: World, admin: Caller, alice: Caller, bob: Caller, ci: Caller, action: str
) -> None:
    for _ in range(2):
        ci.publish(alice, bob, ordering_key="k")
    (running,) = bob.claim()
    step(admin, alice, action)
    make_job("bulk_jobs", world.state.database).run_once()
    assert try_settle(bob, running, "ack").status_code == 200
    assert len(bob.claim()) == 1


def test_traffic_within_an_agents_limits_never_waits(
    world: World, admin: Caller, alice: Caller, ci: Caller
) -> None:
    limits = {"max_claims_per_hour": 3, "max_in_flight": 1, "max_pending": 1}
    assert change(admin, alice, **limits).status_code == 200
    for _ in range(10):
        assert try_settle(alice, start(ci, alice), "ack").status_code == 200
        assert alice.claim() == []
        world.pass_time(1201)
