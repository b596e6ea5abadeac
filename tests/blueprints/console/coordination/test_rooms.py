"""Test the console's list of rooms."""

from __future__ import annotations

import pytest

from restante.models.members import Role
from tests.blueprints.console.support.browser import signed_in
from tests.blueprints.console.support.html_checks import check_markup, check_style_size
from tests.support.world import Caller, World

pytestmark = pytest.mark.quick


def create_room(*members: Caller, name: str = "standup") -> str:
    by = members[0]
    response = by.post(
        "rooms", {"project": "main", "name": name, "members": [m.id for m in members]}
    )
    assert response.status_code == 201, response.text
    created: str = response.json["room_id"]
    return created


def test_list_counts_members_and_posts(world: World, alice: Caller, bob: Caller) -> None:
    browser = signed_in(world)
    browser.get("/rooms")
    assert "No rooms yet" in browser.page.text
    room = create_room(alice, bob)
    create_room(bob, name="other")
    for number in range(3):
        alice.post(f"rooms/{room}/posts", {"content": {"n": number}})
    browser.get("/rooms")
    actual = [[c.text for c in row.all("td")] for row in browser.page.all("tr")[1:]]
    assert [item.text for item in browser.page.all("th", scope="row")] == ["other", "standup"]
    assert actual[1][:4] == [room, "main", "2", "3 messages"]
    check_markup(browser.page)
    check_style_size(browser.page)


def test_room_names_are_escaped(world: World, alice: Caller) -> None:
    create_room(alice)
    browser = signed_in(world)
    browser.get("/rooms")
    before = [item.tag for item in browser.page.one("th", scope="row")]
    create_room(alice, name="<img src=x onerror=alert(1)>")
    browser.get("/rooms")
    assert [item.tag for item in browser.page.all("th", scope="row")[0]] == before


def test_list_excludes_other_tenants(world: World, alice: Caller) -> None:
    create_room(alice)
    world.tenant("rival", "main")
    rival = signed_in(world, tenant="rival", email="r@example.com", role=Role.TENANT_ADMIN)
    rival.get("/rooms")
    assert "No rooms yet" in rival.page.text
