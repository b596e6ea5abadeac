"""Test small details that pages have in common."""

from __future__ import annotations

from restante.models.members import Role
from tests.blueprints.console.support.browser import signed_in
from tests.support.world import World


def test_empty_pages_link_to_their_guide_once(world: World) -> None:
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    for section in ("callbacks", "sources", "schedules", "rooms", "assignments", "questions"):
        browser.get(world.app.url_map.bind("").build(f"console.{section}.index"))
        links = [link.attributes["href"] for link in browser.page.all("a")]
        assert sum(link.startswith("/docs/how-to/") for link in links) == 1, section


def test_public_pages_have_an_icon(world: World) -> None:
    for path in ("/docs", "/problems"):
        assert 'rel="icon"' in world.client.get(path).text
