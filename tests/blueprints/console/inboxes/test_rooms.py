"""Test the console's room list and room page."""

from __future__ import annotations

from restante.permissions.roles import Role
from tests.blueprints.console.support.browser import actions, audit_entries, signed_in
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
    form = f"/rooms/{room}/posts#posts"
    browser.send(form)
    contents = browser.page.json_texts()
    assert contents == [f'"secret {n}"' for n in range(24, 4, -1)]
    entry = audit_entries(world)[-1]
    assert (entry.action, entry.target, entry.reason) == ("payload.read", room, "posts 6 to 25")
    browser.send(form)
    assert browser.page.json_texts()[-1] == '"secret 0"'
    browser.get(f"/rooms/{room}?before=3")
    assert len(browser.page.one("ol", **{"class": "posts"}).all("li")) == 2
    assert browser.get(f"/rooms/{room}?before=x").status_code == 200


def test_wu_027_room_names_and_posts_are_escaped(world: World, alice: Caller, bob: Caller) -> None:
    room = create_room(alice, bob, name=ATTACKS[0][:100])
    for text in ATTACKS:
        assert alice.post(f"rooms/{room}/posts", {"content": text}).status_code == 201
    browser = signed_in(world)
    browser.get(f"/rooms/{room}")
    before = {item.tag for item in browser.page}
    browser.send(f"/rooms/{room}/posts#posts")
    assert {item.tag for item in browser.page} - before <= {"pre", "bdi"}
    assert len(browser.page.json_texts()) == len(ATTACKS)


def test_wu_039_rooms_of_other_tenants_return_404(world: World, alice: Caller, bob: Caller) -> None:
    room = create_room(alice, bob)
    alice.post(f"rooms/{room}/posts", {"content": "mine"})
    world.tenant("rival", "main")
    rival = signed_in(world, tenant="rival", email="r@example.com", role=Role.TENANT_ADMIN)
    rival.get("/rooms")
    assert "No rooms yet" in rival.page.text
    form = {"csrf": rival.token()}
    for named in (room, unknown_id("room"), "x"):
        assert rival.get("/search", query_string={"q": named}).status_code == 404
        assert rival.get(f"/rooms/{named}").status_code == 404
        assert rival.post(f"/rooms/{named}/posts", form).status_code == 404
    assert ("payload.read", "done") not in actions(world)
