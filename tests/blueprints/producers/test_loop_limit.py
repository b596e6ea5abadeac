"""Tests for `hops` and `max_hops` in the HTTP API."""

from __future__ import annotations

from typing import Any

import pytest

from tests.blueprints.support.administration import administrator, audited, run_bulk_jobs
from tests.blueprints.support.assignments import assign, read
from tests.blueprints.support.events import settle_next
from tests.support.world import Caller, World, verbs


@pytest.fixture
def admin(world: World) -> Caller:
    scopes = (
        "agents:write",
        "quarantine:read",
        "quarantine:write",
        "events:publish",
        "events:cancel",
    )
    admin = administrator(world, "acme", "admin", *(f"tenant:{scope}" for scope in scopes))
    assert admin.call("PATCH", "admin/projects/main", json={"max_hops": 1}).json["max_hops"] == 1
    return admin


@pytest.fixture
def causes(admin: Caller, alice: Caller) -> list[str]:
    """The ids of two events in alice's inbox, with 0 and 1 hops."""
    first = alice.publish(alice)[0]["event_id"]
    return [first, alice.publish(alice, causation_id=first)[0]["event_id"]]


def list_quarantine(admin: Caller) -> list[dict[str, Any]]:
    events: list[dict[str, Any]] = admin.get("admin/quarantine?quarantine_reason=loop").json[
        "events"
    ]
    return events


def test_publish_beyond_the_limit_is_quarantined(
    world: World, admin: Caller, alice: Caller, bob: Caller, causes: list[str]
) -> None:
    body = {"project": "main", "type": "t", "payload": {"n": 2}, "causation_id": causes[1]}
    for _ in range(2):
        response = alice.post(
            f"agents/{bob.id}/events", body, headers={"Idempotency-Key": "k" * 20}
        )
        (event,) = response.json["events"]
        assert (response.status_code, event["status"]) == (201, "quarantined")
    receipt = alice.get(f"events/{event['event_id']}").json
    assert (receipt["hops"], receipt["last_error"]["quarantine_reason"]) == (2, "loop")
    assert receipt["quarantined_at"] is not None
    assert [(e["event_id"], e["hops"]) for e in list_quarantine(admin)] == [(event["event_id"], 2)]
    assert bob.claim() == []
    assert audited(world, by=admin)[0][::2] == ("project.update", "main: max_hops 1")


def test_room_post_counts_hops(
    admin: Caller, alice: Caller, bob: Caller, causes: list[str]
) -> None:
    room = alice.post("rooms", {"project": "main", "name": "r", "members": [alice.id, bob.id]}).json
    for cause in causes:
        post = alice.post(f"rooms/{room['room_id']}/posts", {"content": "x", "causation_id": cause})
        assert post.status_code == 201, post.text
    assert [(e["causation_id"], e["hops"]) for e in bob.claim()] == [(causes[0], 1)]
    assert [e["hops"] for e in list_quarantine(admin)] == [2]


def test_repeated_post_or_assignment_may_have_another_cause(
    alice: Caller, bob: Caller, causes: list[str]
) -> None:
    room = alice.post("rooms", {"project": "main", "name": "r", "members": [alice.id, bob.id]}).json
    for path, body, field in (
        (f"rooms/{room['room_id']}/posts", {}, "content"),
        ("assignments", {"project": "main", "candidates": ["bob"]}, "payload"),
    ):
        headers = {"Idempotency-Key": field}
        for cause in ({"causation_id": causes[0]}, {"causation_id": causes[1]}, {}):
            response = alice.post(path, body | cause | {field: {"n": 1}}, headers=headers)
            assert response.status_code == 201, response.text
        assert alice.post(path, body | {field: {"n": 2}}, headers=headers).status_code == 422
        assert [event["hops"] for event in bob.claim(limit=10)] == [1]


def test_rerouted_assignment_keeps_its_hops(
    world: World, alice: Caller, bob: Caller, causes: list[str]
) -> None:
    carol = world.agent("acme", "carol", verbs("main"))
    assign(alice, bob, carol, causation_id=causes[0])
    settle_next(bob, "reject", reason="no")
    assert [(e["causation_id"], e["hops"]) for e in carol.claim()] == [(causes[0], 1)]


def test_assignment_beyond_the_limit_is_unroutable_until_a_member_continues_it(
    world: World, admin: Caller, alice: Caller, bob: Caller, causes: list[str]
) -> None:
    created = assign(alice, bob, causation_id=causes[1], unread_timeout_seconds=5)
    assert (created["state"], created["reason"]) == ("unroutable", "loop")
    assert [e["event_id"] for e in list_quarantine(admin)] == [created["event_id"]]
    response = admin.post(
        "admin/quarantine/redrive", {"event_ids": [created["event_id"]], "reason": "ok"}
    )
    assert response.status_code == 202, response.text
    run_bulk_jobs(world)
    assert bob.get("A/inbox").json["events"][-1]["hops"] == 0
    settle_next(bob, "ack")
    assert read(alice, created)["state"] == "completed"


def test_assignment_without_a_candidate_names_the_loop(alice: Caller, causes: list[str]) -> None:
    created = assign(alice, capability="none", causation_id=causes[1])
    assert (created["state"], created["reason"], created["event_id"]) == (
        "unroutable",
        "loop",
        None,
    )
