"""An event that expired at the end of the retention period can be published again, once."""

from __future__ import annotations

from typing import Any

import pytest
from werkzeug.test import TestResponse

from restante.lifecycle import Status
from restante.quarantine.republish import REMEDIES
from tests.blueprints.support.administration import audited, step
from tests.blueprints.support.problems import pointers
from tests.blueprints.support.resources import expire_by_retention
from tests.support.world import Caller, World, unknown_id, verbs

pytestmark = pytest.mark.usefixtures("stopped_clock")

WHY = {"reason": "The agent is back."}


@pytest.fixture
def admin(world: World) -> Caller:
    scopes = ["tenant:quarantine:write", "tenant:agents:write", "tenant:grants:write"]
    return world.service("acme", "admin", scopes)


@pytest.fixture
def expired(world: World, alice: Caller, bob: Caller) -> str:
    fields = {"priority": 7, "ordering_key": "k", "correlation_id": "c", "max_attempts": 2}
    event = str(bob.publish(alice, payload={"n": 2**70}, **fields)[0]["event_id"])
    expire_by_retention(world, alice)
    return event


def republish(caller: Caller, event: str, **kwargs: Any) -> TestResponse:
    return caller.post(f"admin/events/{event}/republish", WHY, **kwargs)


def refusal(response: TestResponse) -> str:
    assert (response.status_code, response.json["type"]) == (409, "/problems/republish-refused")
    return str(response.json["reason"])


def test_receipt_names_the_cause_of_an_expiry(
    world: World, alice: Caller, bob: Caller, expired: str
) -> None:
    overdue = bob.publish(alice, expires_in_seconds=1)[0]["event_id"]
    assert bob.get(f"events/{overdue}").json["expiry_reason"] is None
    world.pass_time(2)
    reasons = [bob.get(f"events/{event}").json["expiry_reason"] for event in (expired, overdue)]
    assert reasons == ["retention", "expires_at"]


def test_republish_creates_a_copy_that_corrects_the_expired_event(
    world: World, admin: Caller, alice: Caller, bob: Caller, expired: str
) -> None:
    response = republish(admin, expired)
    assert response.status_code == 201
    created = response.json["event_id"]
    assert response.json == {"event_id": created, "recipient_id": alice.id, "corrects": expired}
    bob.publish(alice, ordering_key="k")
    (event,) = alice.claim()
    assert (event["event_id"], event["corrects"], event["payload"]) == (
        created,
        expired,
        {"n": 2**70},
    )
    assert (event["priority"], event["correlation_id"], event["max_attempts"]) == (7, "c", 2)
    assert event["producer"]["id"] == admin.id
    old = alice.get(f"A/inbox/{expired}").json
    assert old["status"] == "expired"
    assert [entry["kind"] for entry in old["timeline"]] == ["expired", "republished"]
    reason = f"as {created}: {WHY['reason']}"
    assert audited(world, by=admin) == [("event.republish", expired, reason)]


def test_repeat_publishes_nothing(admin: Caller, alice: Caller, expired: str) -> None:
    key = {"Idempotency-Key": "once"}
    first, replayed = (republish(admin, expired, headers=key) for _ in range(2))
    assert (replayed.status_code, replayed.json) == (201, first.json)
    again = republish(admin, expired)
    assert refusal(again) == "already_republished"
    assert again.json["republished_as"] == first.json["event_id"]
    assert alice.get("A/inbox/stats").json["pending"] == 1


def test_event_that_did_not_expire_through_retention_returns_409(
    world: World, admin: Caller, alice: Caller, bob: Caller
) -> None:
    completed, overdue = (bob.publish(alice, expires_in_seconds=1)[0]["event_id"] for _ in range(2))
    alice.claim(limit=1)
    alice.post(f"A/inbox/{completed}/ack", {"claim_generation": 1})
    world.pass_time(2)
    assert alice.claim() == []
    expire_by_retention(world, alice)
    pending, scheduled = (bob.publish(alice, delay_seconds=s)[0]["event_id"] for s in (0, 60))
    responses = [republish(admin, event) for event in (completed, overdue, pending, scheduled)]
    assert {refusal(response) for response in responses} == {"not_expired_by_retention"}
    statuses = [response.json["event_status"] for response in responses]
    assert statuses == ["completed", "expired", "pending", "scheduled"]
    hints = ["already completed", "expires_at time passed", "can still claim", "when it is due"]
    for response, hint in zip(responses, hints, strict=True):
        assert hint in response.json["detail"]
        assert "Redrive" not in response.json["detail"]


def test_assignment_event_returns_409(
    world: World, admin: Caller, alice: Caller, bob: Caller
) -> None:
    work = {"project": "main", "candidates": [alice.id], "payload": {}}
    event = bob.post("assignments", work).json["event_id"]
    expire_by_retention(world, alice)
    assert refusal(republish(admin, event)) == "assignment"


def test_recipient_that_could_not_receive_it_returns_409(
    admin: Caller, alice: Caller, expired: str
) -> None:
    admin.call("PUT", f"admin/agents/{alice.id}/grants", json={"grants": verbs("other")})
    assert refusal(republish(admin, expired)) == "recipient_gone"
    assert "no longer has access to the project main" in republish(admin, expired).json["detail"]
    step(admin, alice, "remove")
    assert refusal(republish(admin, expired)) == "recipient_gone"
    assert "was removed." in republish(admin, expired).json["detail"]


def test_republish_needs_the_scope_the_tenant_and_a_reason(
    world: World, admin: Caller, bob: Caller, expired: str
) -> None:
    world.tenant("rival", "main")
    rival = world.service("rival", "admin", ["tenant:quarantine:write"])
    for event in (expired, unknown_id("evt"), "x"):
        assert republish(rival, event).status_code == 404
    reader = world.service("acme", "reader", ["tenant:quarantine:read", "tenant:events:publish"])
    assert [republish(caller, expired).status_code for caller in (reader, bob)] == [403, 403]
    assert pointers(admin.post(f"admin/events/{expired}/republish", {})) == ["/reason"]


def test_refusal_has_a_remedy_for_every_status() -> None:
    assert set(REMEDIES) == set(Status)
