"""Tests for the rooms API."""

from __future__ import annotations

from typing import Any

import pytest
from sqlalchemy import delete

from restante.ids import Prefix, decode_id
from restante.models.accounts import GrantedScope
from restante.operations.restore import restore_rooms
from tests.support.factories import set_rules
from tests.support.jobs import make_job
from tests.support.world import Caller, World, unknown_id, verbs


@pytest.fixture
def carol(world: World) -> Caller:
    """A third agent of acme with every verb in main."""
    return world.agent("acme", "carol", verbs("main"))


def make_room(by: Caller, *members: Caller, **data: Any) -> dict[str, Any]:
    body = {"project": "main", "name": "release", "members": [m.id for m in members], **data}
    response = by.post("rooms", body)
    assert response.status_code == 201, response.text
    created: dict[str, Any] = response.json
    return created


def post(by: Caller, room: dict[str, Any], content: Any = "hello") -> dict[str, Any]:
    response = by.post(f"rooms/{room['room_id']}/posts", {"content": content})
    assert response.status_code == 201, response.text
    created: dict[str, Any] = response.json
    return created


def test_post_reaches_every_member_except_its_author(
    alice: Caller, bob: Caller, carol: Caller
) -> None:
    room = make_room(alice, alice, bob, carol)
    assert room["members"] == [alice.id, bob.id, carol.id]
    data = post(alice, room, "the build is green")
    assert (data["number"], data["author"]) == (1, alice.id)
    for member in (bob, carol):
        (event,) = member.claim()
        assert event["type"] == "meeting_room_post"
        assert event["payload"] == {
            "type": "meeting_room_post",
            "room_id": room["room_id"],
            "post_id": data["post_id"],
            "author": alice.id,
            "content": "the build is green",
        }
    assert alice.claim() == []


def test_posts_are_numbered_and_paginated_by_number(alice: Caller, bob: Caller) -> None:
    room = make_room(alice, bob)
    for n in range(3):
        post(alice if n % 2 else bob, room, {"n": n})
    path = f"rooms/{room['room_id']}/posts"
    first = alice.get(f"{path}?limit=2").json
    assert ([p["number"] for p in first["posts"]], first["has_more"]) == ([1, 2], True)
    rest = alice.get(f"{path}?after=2").json
    assert ([p["content"] for p in rest["posts"]], rest["has_more"]) == ([{"n": 2}], False)
    assert alice.get(f"{path}?after=3").json == {"posts": [], "has_more": False}


def test_post_numbers_are_not_reused_after_a_restore(
    world: World, alice: Caller, bob: Caller
) -> None:
    room = make_room(alice, bob)
    kept = post(alice, room)
    # The number that Bob had read up to after the backup was taken.
    lost = kept["number"] + 3
    restore_rooms(world.state.database)
    again = post(alice, room)["number"]
    assert lost < again < 2**53
    reported = bob.get(f"rooms/{room['room_id']}/posts?after={lost}").json
    assert [p["number"] for p in reported["posts"]] == [again]
    restore_rooms(world.state.database)
    assert post(alice, room)["number"] > again + 1


def test_after_parameter_advances_the_read_number(alice: Caller, bob: Caller) -> None:
    room = make_room(alice, bob)
    for _ in range(2):
        post(alice, room)
    for after, read in ((1, 1), (0, 1), (2, 2), (1, 2)):
        bob.get(f"rooms/{room['room_id']}/posts?after={after}")
        reported = {
            m["agent_id"]: m["read_number"]
            for m in alice.get(f"rooms/{room['room_id']}").json["read"]
        }
        assert reported == {bob.id: read, alice.id: 0}


def test_after_beyond_the_last_post_returns_422(alice: Caller, bob: Caller) -> None:
    room = make_room(alice, bob)
    post(alice, room)
    path = f"rooms/{room['room_id']}"
    refused = bob.get(f"{path}/posts?after=2")
    assert refused.status_code == 422
    assert [(e["pointer"], e["detail"]) for e in refused.json["errors"]] == [
        ("after", "is 2, but the room's last post is number 1. Use that number or a lower one.")
    ]
    assert {m["read_number"] for m in alice.get(path).json["read"]} == {0}


def test_members_can_be_added_and_removed(alice: Caller, bob: Caller, carol: Caller) -> None:
    room = make_room(alice, bob)
    path = f"rooms/{room['room_id']}"
    assert carol.get(path).status_code == 404
    for _ in range(2):
        response = bob.call("PUT", f"{path}/members/{carol.id}")
        assert response.status_code == 200, response.text
        assert set(response.json["members"]) == {alice.id, bob.id, carol.id}
    post(bob, room)
    assert len(carol.claim()) == 1
    for _ in range(2):
        response = alice.call("DELETE", f"{path}/members/{carol.id}")
        assert set(response.json["members"]) == {alice.id, bob.id}
    post(bob, room)
    assert carol.claim() == []
    assert carol.get(path).status_code == 404


def test_service_without_the_tenant_scope_gets_403_that_names_it(
    world: World, alice: Caller, bob: Caller
) -> None:
    """A service cannot be a member, so the error reveals nothing about a room."""
    shop = world.service("acme", "shop", verbs("main", "publish"))
    responses = [shop.post("rooms", {"project": "main", "name": "release", "members": [bob.id]})]
    for room_id in (make_room(alice, bob)["room_id"], unknown_id("room")):
        responses += [
            shop.post(f"rooms/{room_id}/posts", {"content": "x"}),
            shop.call("PUT", f"rooms/{room_id}/members/{bob.id}"),
            shop.call("DELETE", f"rooms/{room_id}/members/{bob.id}"),
        ]
    errors = {(response.status_code, response.json.get("required_scope")) for response in responses}
    assert errors == {(403, "tenant:events:publish")}
    assert len(bob.get("rooms").json["rooms"]) == 1


def test_service_that_may_not_read_rooms_is_told_a_scope_that_it_can_have(world: World) -> None:
    shop = world.service("acme", "shop", verbs("main", "publish"))
    response = shop.get("rooms")
    assert (response.status_code, response.json["required_scope"]) == (403, "tenant:events:read")
    assert "agent:main:read" not in response.json["detail"]


def test_non_member_gets_404(world: World, alice: Caller, bob: Caller, carol: Caller) -> None:
    room = make_room(alice, bob)
    world.tenant("globex", "main")
    stranger = world.agent("globex", "stranger", verbs("main"))
    for who in (carol, stranger):
        bodies = set()
        for room_id in (room["room_id"], unknown_id("room"), "room_x"):
            path = f"rooms/{room_id}"
            responses = [
                who.get(path),
                who.get(f"{path}/posts"),
                who.post(f"{path}/posts", {"content": "x"}),
                who.call("PUT", f"{path}/members/{who.id}"),
                who.call("DELETE", f"{path}/members/{bob.id}"),
            ]
            assert {a.status_code for a in responses} == {404}
            bodies |= {a.json["detail"] for a in responses}
        assert len(bodies) == 1
        assert who.get("rooms").json["rooms"] == []
    assert set(alice.get(f"rooms/{room['room_id']}").json["members"]) == {alice.id, bob.id}


def test_list_returns_only_the_callers_rooms(alice: Caller, bob: Caller, carol: Caller) -> None:
    created = [make_room(alice, bob)["room_id"] for _ in range(3)]
    first = bob.get("rooms?limit=2").json
    rest = bob.get(f"rooms?page_token={first['next_page_token']}").json
    assert [r["room_id"] for r in first["rooms"] + rest["rooms"]] == created
    assert rest["next_page_token"] is None
    assert carol.get("rooms").json == {"rooms": [], "next_page_token": None}
    assert bob.get("rooms?page_token=x").json["type"] == "/problems/page-token-invalid"


def test_tenant_service_can_post_and_read_without_membership(
    world: World, alice: Caller, bob: Caller
) -> None:
    service = world.service("acme", "chair", ["tenant:events:publish", "tenant:events:read"])
    room = make_room(service, alice, bob)
    assert room["members"] == [alice.id, bob.id]
    data = post(service, room)
    assert data["author"] == service.id
    assert (len(alice.claim()), len(bob.claim())) == (1, 1)
    assert len(service.get(f"rooms/{room['room_id']}/posts").json["posts"]) == 1
    assert len(service.get("rooms").json["rooms"]) == 1
    unknown = service.post("rooms", {"project": "nosuch", "name": "x", "members": []})
    assert (unknown.status_code, unknown.json["errors"][0]["pointer"]) == (422, "/project")


def test_members_must_be_tenant_agents_with_the_project(world: World, alice: Caller) -> None:
    world.tenant("globex", "main")
    refused = [
        unknown_id("agt"),
        "agt_x",
        world.agent("globex", "stranger", verbs("main")).id,
        world.agent("acme", "elsewhere", verbs("other")).id,
    ]
    room = make_room(alice)
    for member in refused:
        body = {"project": "main", "name": "x", "members": [member]}
        response = alice.post("rooms", body)
        assert (response.status_code, response.json["recipients"]) == (422, [member])
        assert response.json["type"] == "/problems/recipient-refused"
        response = alice.call("PUT", f"rooms/{room['room_id']}/members/{member}")
        assert (response.status_code, response.json["recipients"]) == (422, [member])
    assert len(alice.get("rooms").json["rooms"]) == 1


def test_member_without_project_access_does_not_block_posts(
    world: World, alice: Caller, bob: Caller, carol: Caller
) -> None:
    room = make_room(alice, bob, carol)
    lost = delete(GrantedScope).where(GrantedScope.principal_id == decode_id(Prefix.AGENT, bob.id))
    world.state.database.run(lambda s: s.execute(lost))
    post(alice, room)
    assert len(carol.claim()) == 1


def test_missing_project_or_verb_scope_returns_403(
    world: World, alice: Caller, bob: Caller
) -> None:
    for slug in ("other", "nosuch"):
        response = alice.post("rooms", {"project": slug, "name": "x", "members": []})
        assert (response.status_code, response.json["required_scope"]) == (
            403,
            f"agent:{slug}:publish",
        )
    room = make_room(alice, bob)
    reader = world.narrowed(bob, verbs("main", "read"))
    assert reader.get(f"rooms/{room['room_id']}").status_code == 200
    assert reader.post(f"rooms/{room['room_id']}/posts", {"content": "x"}).status_code == 403
    writer = world.narrowed(bob, verbs("main", "publish"))
    assert writer.get(f"rooms/{room['room_id']}").status_code == 403


def test_idempotent_repeat_creates_one_room_and_one_post(alice: Caller, bob: Caller) -> None:
    body = {"project": "main", "name": "x", "members": [bob.id]}
    key = {"headers": {"Idempotency-Key": "k-1"}}
    first, again = (alice.post("rooms", body, **key) for _ in range(2))
    assert (again.status_code, again.json["room_id"]) == (201, first.json["room_id"])
    assert again.headers["Idempotency-Replayed"] == "true"
    path = f"rooms/{first.json['room_id']}/posts"
    key = {"headers": {"Idempotency-Key": "k-2"}}
    data, repeated = (alice.post(path, {"content": "x"}, **key) for _ in range(2))
    assert data.json == repeated.json
    assert len(bob.claim()) == 1


def test_posts_are_pruned_after_event_retention(world: World, alice: Caller, bob: Caller) -> None:
    path = f"rooms/{make_room(alice, bob)['room_id']}/posts"
    key = {"headers": {"Idempotency-Key": "k-1"}}
    old = alice.post(path, {"content": "old"}, **key).json
    set_rules(world.state.database, retention_seconds=60)
    world.pass_time(50)
    alice.post(path, {"content": "young"})
    pruner = make_job("cleanup", world.state.database)
    assert pruner.run_once()["room_post"] == 0
    world.pass_time(20)
    assert pruner.run_once()["room_post"] == 1
    assert [post["content"] for post in alice.get(path).json["posts"]] == ["young"]
    assert alice.post(path, {"content": "old"}, **key).status_code == 404
    assert alice.post(path, {"content": "new"}).json["number"] == old["number"] + 2


@pytest.mark.parametrize("content", [None, "", {}, [], 7, True])
def test_empty_or_invalid_content_returns_422(alice: Caller, bob: Caller, content: Any) -> None:
    room = make_room(alice, bob)
    response = alice.post(f"rooms/{room['room_id']}/posts", {"content": content})
    assert (response.status_code, response.json["errors"][0]["pointer"]) == (422, "/content")


def test_oversized_post_returns_413(alice: Caller, bob: Caller) -> None:
    room = make_room(alice, bob)
    response = alice.post(f"rooms/{room['room_id']}/posts", {"content": "x" * 300_000})
    assert (response.status_code, response.json["pointer"]) == (413, "/content")
    assert alice.get(f"rooms/{room['room_id']}").json["last_number"] == 0
