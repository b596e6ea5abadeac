"""Test `me` in paths, and agent names outside publications (see `producers/test_addressing.py`)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from werkzeug.test import TestResponse

from restante.permissions.scopes import TenantScope
from tests.blueprints.support.events import settle_next
from tests.support.world import Caller, World, unknown_id, verbs

pytestmark = pytest.mark.usefixtures("database")

WORK = {"project": "main", "payload": {"type": "t"}}


@pytest.fixture
def admin(world: World) -> Caller:
    return world.service("acme", "admin", [scope.value for scope in TenantScope])


def test_me_means_the_calling_agent(alice: Caller, bob: Caller) -> None:
    (event,) = alice.post("agents/me/events", WORK).json["events"]
    assert event["recipient_id"] == alice.id
    assert bob.post("agents/me/inbox/claim", {}).json["events"] == []
    assert len(alice.post("agents/me/inbox/claim", {}).json["events"]) == 1
    assert alice.call("PUT", "agents/me/memory/main/k", json={"value": 1}).status_code == 200
    assert alice.get("A/memory/main/k").json["value"] == 1
    room = alice.post("rooms", {"project": "main", "name": "r", "members": ["bob"]}).json
    assert bob.call("DELETE", f"rooms/{room['room_id']}/members/me").json["members"] == [alice.id]
    assert alice.get("agents/ME/inbox").status_code == 404
    assert bob.get("agents/alice/inbox").status_code == 404
    assert alice.post("events", {**WORK, "recipients": ["me"]}).json["recipients"] == ["me"]


def test_me_opens_the_stream_with_a_token_or_a_ticket(world: World, alice: Caller) -> None:
    ticket = alice.post("agents/me/subscribe-tickets", {}).json["ticket"]
    with_ticket = world.client.get(f"/api/v1/agents/me/subscribe?ticket={ticket}")
    for response in (with_ticket, alice.get("agents/me/subscribe")):
        assert b"event: ready" in next(response.iter_encoded())
        response.close()


def test_retry_may_use_me_or_the_id(alice: Caller, bob: Caller) -> None:
    headers = {"Idempotency-Key": "k"}
    alice.post("agents/me/events", WORK, headers=headers)
    assert alice.post("A/events", WORK, headers=headers).headers["Idempotency-Replayed"]
    assert alice.post(f"agents/{bob.id}/events", WORK, headers=headers).status_code == 422


def test_service_that_says_me_gets_an_explanation(admin: Caller) -> None:
    for response in (
        admin.get("agents/me/inbox"),
        admin.get("agents/me/subscribe"),
        admin.get("admin/agents/me"),
        admin.post("agents/me/events", WORK),
    ):
        assert (response.status_code, "a service" in response.json["detail"]) == (404, True)


def test_agent_name_cannot_be_me_or_look_like_an_id(admin: Caller) -> None:
    for name in ("me", unknown_id("agt")):
        assert admin.post("admin/agents", {"name": name}).json["errors"][0]["pointer"] == "/name"


def test_names_are_exact_and_unknown_ones_fail_like_unknown_ids(
    world: World, admin: Caller, alice: Caller, bob: Caller
) -> None:
    world.agent("acme", "elsewhere", verbs("other"))
    room = admin.post("rooms", {"project": "main", "name": "r", "members": []}).json["room_id"]
    requests: list[Callable[[str], TestResponse]] = [
        lambda a: admin.post("rooms", {"project": "main", "name": "r", "members": [a]}),
        lambda a: admin.call("PUT", f"rooms/{room}/members/{a}"),
        lambda a: admin.post("assignments", {**WORK, "candidates": [a]}),
        lambda a: admin.call("PUT", f"agents/{a}/memory/main/k", json={"value": 1}),
    ]

    def describe(response: TestResponse, address: str) -> tuple[Any, ...]:
        problem = response.json
        assert problem.get("recipients", [address]) == [address]
        return response.status_code, problem["type"], problem["detail"].replace(address, "…")

    for send in requests:
        unknown = unknown_id("agt")
        expected = describe(send(unknown), unknown)
        for name in ("Alice", "alice ", "nobody", "elsewhere"):
            assert describe(send(name), name) == expected
        response = send("alice")
        assert response.status_code in (200, 201), response.text
        assert '"alice"' not in response.text


def test_filters_accept_names(admin: Caller, alice: Caller, bob: Caller) -> None:
    for agent in (alice, bob):
        admin.publish(agent)
        settle_next(agent, "reject", reason="no")
    for path, key in (
        ("events?recipient=", "events"),
        ("admin/audit?target=", "entries"),
    ):
        assert admin.get(f"{path}alice").json[key] == admin.get(path + alice.id).json[key] != []
        assert admin.get(f"{path}Alice").json[key] == admin.get(f"{path}alice%20").json[key] == []
    for name, status in (("alice", 200), (alice.id, 200), ("Alice", 422), ("alice%20", 422)):
        assert admin.get(f"admin/quarantine?recipient={name}").status_code == status
    body = {"filter": {"recipient": "bob"}, "reason": "r"}
    assert admin.post("admin/quarantine/discard", body).status_code < 300
