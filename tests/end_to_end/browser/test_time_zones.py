"""Times are shown whole, and in the zone that the member has chosen."""

from __future__ import annotations

from pathlib import Path

import pytest
from playwright.sync_api import Browser, expect

from tests.end_to_end.browser.navigation import follow, open_tab, press
from tests.end_to_end.browser.seeded_server import seeded_server


@pytest.mark.timeout(200)
def test_time_filter_is_not_cut_off_and_the_account_has_local_times(
    browser: Browser, tmp_path: Path
) -> None:
    with (
        seeded_server(f"sqlite:///{tmp_path}/restante.db", tmp_path, full=False) as server,
        server.context(browser, timezone_id="Asia/Tokyo") as context,
    ):
        page = open_tab(context)
        page.goto("/audit?since=2020-05-01T09:30:15&until=2090-05-02T10:45:30")
        for width in (390, 1280):
            page.set_viewport_size({"width": width, "height": 800})
            chip = page.locator("#chip-time b")
            assert chip.evaluate("chip => chip.scrollWidth <= chip.clientWidth"), width
        page.locator("#account-menu").click()
        press(page, "Local")
        follow(page, "Your account")
        expect(page.locator(".sessions time").first).to_contain_text("UTC+9")
