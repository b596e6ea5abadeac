"""The tools apply the API's permissions."""

from __future__ import annotations

from typing import Any

import pytest

from tests.blueprints.support.mcp_model import ToolCaller
from tests.support.world import Caller, World, unknown_id, verbs

LEASE = f"{unknown_id('evt')}:1"
ROOM_ID = unknown_id("room")
NOTE = {"payload": {"type": "t"}, "to": ["alice"]}


def list_lease_calls(lease: str) -> list[tuple[str, dict[str, Any]]]:
    return [
        *((tool, {"lease": lease}) for tool in ("renew", "ack", "release")),
        ("reject", {"lease": lease, "reason": "no"}),
        ("ack", {"lease": lease, "publish": [NOTE]}),
        ("publish", {**NOTE, "lease": lease}),
        ("ask", {"payload": {}, "to": "alice", "lease": lease}),
        ("ask", {"capability": "c", "payload": {}, "lease": lease}),
        ("room_post", {"room_id": ROOM_ID, "payload": "x", "lease": lease}),
        ("memory_put", {"key": "k", "value": 1, "lease": lease}),
        ("read_more", {"continuation": f"lease/{lease}/1/{'0' * 8}"}),
    ]


@pytest.fixture
def stranger(world: World) -> Caller:
    """An agent of another tenant, which has a project with the same slug."""
    world.tenant("rival", "main")
    return world.agent("rival", "mallory", verbs("main"))


def test_lease_of_another_agent_is_like_an_unknown_one(
    model: ToolCaller, alice: Caller, bob: Caller, stranger: Caller
) -> None:
    alice.publish(alice)
    lease = model.claim()["lease"]
    for thief in (ToolCaller(bob), ToolCaller(stranger)):
        for handle in (lease, LEASE):
            for tool, arguments in list_lease_calls(handle):
                assert f"You hold no lease named {handle}." in thief.fails(tool, **arguments)
    model.ok("ack", lease=lease)


def test_forged_lease_changes_nothing(model: ToolCaller, alice: Caller) -> None:
    event_id = alice.publish(alice)[0]["event_id"]
    for suffix in (":1", ":0", ":01", ":-1", ":1\n", ":1/../ack", ":" + "9" * 30, ":\u0661"):
        for tool, arguments in list_lease_calls(event_id + suffix):
            model.fails(tool, **arguments)
            assert not model.leases.get("held")
    assert [event["status"] for event in alice.get("A/inbox").json["events"]] == ["pending"]
    model.ok("ack", lease=model.claim()["lease"])


def test_another_tenant_cannot_be_named(model: ToolCaller, alice: Caller, stranger: Caller) -> None:
    event_id = alice.publish(alice)[0]["event_id"]
    model.ok("ack", lease=model.claim()["lease"], result="x" * 20_000)
    continuation = model.ok("receipt", event_id=event_id)["continuation"]
    thief = ToolCaller(stranger)
    assert f"an event with the ID '{event_id}'" in thief.fails("receipt", event_id=event_id)
    assert "You did not send" in thief.fails("read_more", continuation=continuation)
    for recipient in ("alice", alice.id):
        assert "do not exist" in thief.fails("publish", **NOTE | {"to": [recipient]})
        assert "do not exist" in thief.fails("ask", payload={}, to=recipient)
    assert [entry["name"] for entry in thief.content(thief.ok("agents"))] == ["mallory"]
    assignment_id = model.ok("ask", capability="c", payload={})["assignment_id"]
    assert "You did not send" in thief.fails("receipt", event_id=assignment_id)
    room = alice.post("rooms", {"project": "main", "name": "r", "members": []}).json
    assert thief.ok("rooms") == {"next": "You are in no room."}
    assert "not a member" in thief.fails("room_read", room_id=room["room_id"])
    assert "not a member" in thief.fails("room_post", room_id=room["room_id"], payload="x")


def test_missing_scope_is_explained_and_audited(world: World, alice: Caller) -> None:
    calls: dict[str, list[tuple[str, dict[str, Any]]]] = {
        "read": [("memory_get", {"key": "k"}), ("memory_get", {}), ("rooms", {})],
        "claim": [
            ("claim", {}),
            ("claim", {"seconds": 55}),
            ("held", {}),
            *list_lease_calls(LEASE),
        ],
        "publish": [
            ("publish", NOTE),
            ("agents", {}),
            ("ask", {"payload": {}, "to": "alice"}),
            ("ask", {"capability": "c", "payload": {}}),
            ("room_post", {"room_id": ROOM_ID, "payload": "x"}),
        ],
        "memory": [
            ("memory_put", {"key": "k", "value": 1}),
            ("memory_put", {"key": "k", "value": None}),
        ],
    }
    for action, denied in calls.items():
        model = ToolCaller(world.narrowed(alice, verbs("main", *calls.keys() - {action})))
        for tool, arguments in denied:
            error = model.fails(tool, **arguments)
            assert f"agent:main:{action}" in error
            assert "only a tenant admin can grant" in error
            assert "token" not in error
    auditor = world.service("acme", "auditor", ["tenant:audit:read"])
    entries = auditor.get("admin/audit").json["entries"]
    assert (alice.id, "POST /mcp") in [(entry["actor"]["id"], entry["target"]) for entry in entries]


def test_project_outside_the_token_is_denied(model: ToolCaller, alice: Caller) -> None:
    assert "agent:other:publish" in model.fails("publish", **NOTE, project="other")
    assert "agent:other:read" in model.fails("memory_get", key="k", project="other")
    assert "agent:other:claim" in ToolCaller(alice, "project=other").fails("claim")


def test_service_can_publish_but_has_no_inbox(ci: Caller, alice: Caller) -> None:
    model = ToolCaller(ci)
    (event,) = model.ok("publish", **NOTE, project="main")["events"]
    assert model.ok("receipt", event_id=event["event_id"])["status"] == "pending"
    for tool, arguments in [
        ("claim", {"seconds": 55}),
        ("claim", {}),
        ("memory_get", {"key": "k"}),
    ]:
        assert "service, which has no inbox" in model.fails(tool, **arguments)
