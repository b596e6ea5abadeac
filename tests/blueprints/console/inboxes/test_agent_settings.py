"""Test the tab that edits an agent's description, capabilities and limits."""

from __future__ import annotations

import pytest

from restante.models.members import Role
from tests.blueprints.console.support.browser import Browser, actions, make_member, signed_in
from tests.support.world import Caller, World


@pytest.fixture
def path(alice: Caller) -> str:
    return f"/inboxes/{alice.id}/settings"


@pytest.fixture
def admin(world: World, path: str) -> Browser:
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    browser.get(path)
    return browser


def test_settings_are_saved_once(world: World, admin: Browser, path: str) -> None:
    typed = {"description": "Packs\r\nboxes", "capabilities": "ship pack", "max_pending": "1,000"}
    form = admin.page.form(path) | typed
    assert [admin.post(path, form).status_code for _ in range(2)] == [303, 303]
    admin.follow()
    assert [admin.page.form(path)[name] for name in typed] == ["Packs\nboxes", "pack, ship", "1000"]
    assert actions(world).count(("agent.update", "done")) == 1


@pytest.mark.parametrize(
    ("field", "text"),
    [("description", "a\0b"), ("capabilities", "a&b"), ("max_in_flight", "999999")],
)
def test_invalid_setting_is_named_and_kept(
    admin: Browser, path: str, field: str, text: str
) -> None:
    assert admin.send(path, **{field: text}).status_code == 422
    assert admin.page.one("p", id=f"error-{field}")
    assert admin.page.form(path)[field] == text


def test_resolving_a_conflict_keeps_the_other_admins_changes(
    world: World, admin: Browser, path: str
) -> None:
    other = signed_in(world, make_member(world, role=Role.TENANT_ADMIN, email="it@example.com"))
    other.get(path)
    other.send(path, description="Packs boxes", max_pending="5")
    assert admin.send(path, max_pending="7").status_code == 409
    admin.send(path)
    admin.follow()
    form = admin.page.form(path)
    assert (form["description"], form["max_pending"]) == ("Packs boxes", "7")
