"""Test the console's room list and room page."""

from __future__ import annotations

import pytest

from restante.permissions.roles import Role
from tests.blueprints.console.support.browser import Browser, actions, audit_entries, signed_in
from tests.blueprints.console.support.html_checks import check_markup, check_style_size
from tests.blueprints.console.test_escaping import ATTACKS
from tests.blueprints.support.world import Caller, World, unknown_id


def create_room(*members: Caller, name: str = "standup") -> str:
    by = members[0]
    response = by.post(
        "rooms", {"project": "main", "name": name, "members": [m.id for m in members]}
    )
    assert response.status_code == 201, response.text
    created: str = response.json["room_id"]
    return created


def list_texts(browser: Browser) -> list[str]:
    return [item.raw for item in browser.page.all("p", **{"class": "plain-text"})]


def test_room_shows_each_members_read_position(world: World, alice: Caller, bob: Caller) -> None:
    browser = signed_in(world)
    browser.get("/rooms")
    assert "No rooms yet" in browser.page.text
    room = create_room(alice, bob)
    create_room(bob, name="other")
    for number in range(3):
        alice.post(f"rooms/{room}/posts", {"content": {"n": number}})
    assert bob.get(f"rooms/{room}/posts?after=2").status_code == 200
    browser.get("/rooms")
    actual = [[c.text for c in row.all("td")] for row in browser.page.all("tr")[1:]]
    assert [item.text for item in browser.page.all("th", scope="row")] == ["other", "standup"]
    assert actual[1][:3] == ["main", "2", "3 messages"]
    response = browser.get("/search", query_string={"q": room})
    assert response.headers["Location"] == f"/rooms/{room}"
    browser.get(f"/rooms/{room}")
    check_markup(browser.page)
    check_style_size(browser.page)
    readers = browser.page.one("ul", **{"class": "readers"}).all("li")
    assert [item.text for item in readers] == ["alice 3 unread", "bob 1 unread"]


def test_posts_are_shown_on_request_and_audited(world: World, alice: Caller, bob: Caller) -> None:
    room = create_room(alice, bob)
    for number in range(25):
        assert alice.post(f"rooms/{room}/posts", {"content": f"secret {number}"}).status_code == 201
    browser = signed_in(world)
    browser.get(f"/rooms/{room}")
    assert "secret" not in browser.answer.text
    assert ("payload.read", "done") not in actions(world)
    browser.send(f"/rooms/{room}/posts")
    browser.follow()
    assert list_texts(browser) == [f"secret {n}" for n in range(5, 25)]
    browser.get(browser.page.one("a", rel="prev").attributes["href"])
    assert list_texts(browser) == [f"secret {n}" for n in range(5)]
    reads = [(e.target, e.reason) for e in audit_entries(world) if e.action == "payload.read"]
    assert reads == [(room, "all messages, for up to 60 minutes")]
    browser.get(f"/rooms/{room}?before=3&view=forged")
    assert browser.page.one("ol", id="posts").text.count("Hidden") == 2
    assert browser.get(f"/rooms/{room}?before=x").status_code == 200


@pytest.mark.slow
def test_wu_027_room_names_and_posts_are_escaped(world: World, alice: Caller, bob: Caller) -> None:
    room = create_room(alice, bob, name=ATTACKS[0][:100])
    for text in ATTACKS:
        assert alice.post(f"rooms/{room}/posts", {"content": text}).status_code == 201
    browser = signed_in(world)
    browser.get(f"/rooms/{room}")
    before = {item.tag for item in browser.page}
    browser.send(f"/rooms/{room}/posts")
    browser.follow()
    assert {item.tag for item in browser.page} <= before
    assert len(list_texts(browser)) == len(ATTACKS)


def test_admin_posts_once_as_an_operator(world: World, alice: Caller, bob: Caller) -> None:
    room = create_room(alice, bob)
    path = f"/rooms/{room}/messages"
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    browser.get(f"/rooms/{room}")
    form = {**browser.page.form(path), "message": "Stop.\r\nThank you."}
    assert [browser.post(path, form).status_code for _ in range(2)] == [303, 303]
    (post,) = alice.get(f"rooms/{room}/posts").json["posts"]
    for member in (alice, bob):
        (event,) = member.claim()
        assert event["payload"]["content"] == post["content"] == "Stop.\nThank you."
        assert (event["producer"]["kind"], event["producer"]["id"]) == ("operator", post["author"])
    posts = [(e.target, e.reason) for e in audit_entries(world) if e.action == "room.post"]
    assert posts == [(room, "message 1")]
    browser.follow()
    assert "ops@example.com person" in browser.page.one("li", id="post-1").text


def test_refused_message_is_kept_in_the_form(world: World, alice: Caller, bob: Caller) -> None:
    room = create_room(alice, bob)
    path = f"/rooms/{room}/messages"
    operator = signed_in(world, email="viewer@example.com")
    assert "Post message" not in operator.get(f"/rooms/{room}").text
    assert operator.post(path, {"csrf": operator.token(), "message": "Hi"}).status_code == 403
    service = world.service("acme", "provisioner", ["tenant:agents:write"])
    assert (
        service.call("PATCH", f"admin/agents/{bob.id}", json={"max_pending": 1}).status_code == 200
    )
    alice.publish(bob)
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    browser.get(f"/rooms/{room}")
    for text, status in ((" ", 422), ("x" * 4001, 422), ("Hi", 429)):
        assert browser.send(path, message=text).status_code == status
        assert browser.page.form(path)["message"] == text
    assert alice.get(f"rooms/{room}/posts").json["posts"] == alice.claim() == []


def test_wu_039_rooms_of_other_tenants_return_404(world: World, alice: Caller, bob: Caller) -> None:
    room = create_room(alice, bob)
    alice.post(f"rooms/{room}/posts", {"content": "mine"})
    world.tenant("rival", "main")
    rival = signed_in(world, tenant="rival", email="r@example.com", role=Role.TENANT_ADMIN)
    rival.get("/rooms")
    assert "No rooms yet" in rival.page.text
    form = {"csrf": rival.token()}
    for named in (room, unknown_id("room"), "x"):
        results = rival.get("/search", query_string={"q": named})
        assert (results.status_code, 'href="/rooms/' in results.text) == (200, False)
        assert rival.get(f"/rooms/{named}").status_code == 404
        assert rival.post(f"/rooms/{named}/posts", form).status_code == 404
        assert rival.post(f"/rooms/{named}/messages", form | {"message": "Hi"}).status_code == 404
    assert ("payload.read", "done") not in actions(world)
