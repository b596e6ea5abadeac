"""Test the editor of an agent's scopes with many projects, on a laptop and on a phone."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pytest
from playwright.sync_api import Browser, expect

from restante.accounts.projects import create_project
from tests.end_to_end.browser.seeded_server import TENANT, seeded_server

pytestmark = pytest.mark.timeout(400)
FITS = "document.documentElement.scrollWidth <= innerWidth"


def test_scopes_can_be_changed_with_twenty_projects(browser: Browser, tmp_path: Path) -> None:
    with seeded_server(f"sqlite:///{tmp_path}/mail.db", tmp_path, full=False) as server:
        for number in range(15):
            slug = f"p{number:02}" + "o" * 4 * number
            server.run(partial(create_project, tenant_id=server.world.tenants[TENANT], slug=slug))
        for width in (390, 1280):
            server.world.agent(TENANT, str(width).ljust(190, "o"), ["agent:support:read"])
            page = server.context(browser, viewport={"width": width, "height": 800}).new_page()
            page.goto("/scopes")
            assert page.evaluate(FITS)
            page.get_by_role("link", name=f"Edit scopes of {width}").click()
            page.get_by_role("group", name="support").get_by_label("read").uncheck()
            box = page.get_by_role("group", name="p05").get_by_label("peer_memory")
            box.check()
            preview = page.get_by_role("button", name="Preview changes")
            for control in (box, preview):
                expect(control).to_be_in_viewport()
            assert page.evaluate(FITS)
            preview.click()
            expect(page.get_by_role("heading", level=1)).to_contain_text("2 changes")
            page.get_by_label("Reason").fill("It has a new job.")
            page.get_by_role("button", name="Apply changes").click()
            expect(page.get_by_text("Changes applied.")).to_be_visible()
            expect(box).to_be_checked()
