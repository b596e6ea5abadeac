"""Test the platform admin's pages."""

from __future__ import annotations

import pytest

from restante import __version__
from restante.members.links import create_link
from restante.models.members import LinkPurpose, Role
from tests.blueprints.console.support.browser import Browser, actions, make_member, signed_in
from tests.blueprints.console.support.html_checks import check_markup, check_style_size
from tests.support.world import Caller, World

pytestmark = pytest.mark.quick

PAGES = ("/platform", "/platform/tenants", "/platform/audit")


def platform(world: World) -> Browser:
    return signed_in(world, tenant=None, role=Role.PLATFORM_ADMIN, email="p@example.com")


def test_status_page_shows_version_database_and_maintenance(world: World, alice: Caller) -> None:
    browser = platform(world)
    browser.get("/platform")
    text = browser.page.text
    assert f"Restante {__version__}" in text
    assert world.state.settings.public_url in text
    assert "SQLite" in text or "MySQL" in text or "MariaDB" in text
    assert text.count("Up to date") == 5
    assert "Maintenance is not running" in text
    assert "Tokens Active" in text.replace("  ", " ")
    assert "PRIVATE" not in browser.answer.text
    links = [
        a.attributes["href"] for a in browser.page.one("nav", **{"aria-label": "Console"}).all("a")
    ]
    assert links == ["/platform"]
    assert browser.page.all("form", role="search") == []
    for path in PAGES:
        assert browser.get(path).status_code == 200
        check_markup(browser.page)
        check_style_size(browser.page)


def test_status_page_reports_maintenance_lag(world: World, alice: Caller, bob: Caller) -> None:
    bob.publish(alice, delay_seconds=5)
    world.pass_time(125)
    browser = platform(world)
    browser.get("/platform")
    assert "2 min behind" in browser.page.text.replace("\N{NO-BREAK SPACE}", " ")


def test_creating_a_tenant_requires_recent_authentication(world: World, alice: Caller) -> None:
    who = make_member(world, None, Role.PLATFORM_ADMIN, "p@example.com")
    browser = signed_in(world, who)
    browser.get("/platform/tenants")
    assert "acme" in browser.page.text
    assert "1 agent " in browser.page.text
    world.pass_time(1200)
    browser.send("/platform/tenants", name="new-one")
    assert browser.answer.headers["Location"].startswith("/sign-in/again")
    secret = world.state.database.run(lambda s: create_link(s, who, LinkPurpose.SIGN_IN))
    browser.get("/sign-in/again")
    assert browser.send("/sign-in/again", link=secret).status_code == 303
    browser.get("/platform/tenants")
    browser.send("/platform/tenants", name="acme")
    assert (browser.answer.status_code, "already exists" in browser.page.text) == (422, True)
    browser.send("/platform/tenants", name="new-one")
    assert browser.answer.status_code == 303
    assert actions(world)[-1] == ("tenant.create", "done")
    browser.get("/platform/tenants")
    assert "new-one" in browser.page.text
    assert "Required" in browser.page.text
    browser.get("/platform/audit")
    assert "tenant.create" in browser.page.text
    assert "agent.create" not in browser.page.text
