"""Test the account menu, and that a phone shows a list's first row without scrolling."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page, expect

from blueprints.console.common.filters import duration
from restante.models.members import Role
from tests.end_to_end.browser.accessibility import find_problems, overflow_pixels
from tests.end_to_end.browser.navigation import expect_heading, open_tab, press
from tests.end_to_end.browser.seeded_server import SeededServer, seeded_server
from tests.support.databases.per_worker import create_empty
from tests.support.programs.axe_core import script
from tests.support.programs.unavailable import skip_if_unavailable

pytestmark = pytest.mark.timeout(200)

PHONE = {"width": 390, "height": 664}
"""The part of a 390 by 844 screen that the browser's own bars leave to the page."""
LISTS = {
    Role.TENANT_ADMIN: (
        "/inboxes",
        "/inboxes?project=billing",
        "/inboxes/{agent_id}",
        "/inboxes/{agent_id}/callbacks",
        "/inboxes/{agent_id}/credentials",
        "/inboxes/{agent_id}/history",
        "/events",
        "/events?project=billing&type=invoice.reconcile",
        "/quarantine",
        "/quarantine/events",
        "/questions",
        "/questions/answered",
        "/schedules",
        "/sources",
        "/callbacks",
        "/scopes",
        "/scopes/history",
        "/assignments",
        "/rooms",
        "/jobs",
        "/projects",
        "/services",
        "/members",
        "/audit",
    ),
    Role.PLATFORM_ADMIN: ("/platform/tenants", "/platform/audit"),
}
ROWS = "main :is(tbody tr, [data-row], .panel > li):visible"


@pytest.fixture(scope="module")
def server(worker_folder: Path, worker_name: str) -> Iterator[SeededServer]:
    url = create_empty("sqlite", f"restante_{worker_name}_layout", worker_folder)
    with seeded_server(url, worker_folder) as seeded:
        yield seeded


@pytest.fixture
def phone(browser: Browser, server: SeededServer) -> Iterator[Page]:
    with server.context(browser, viewport=PHONE) as context:
        yield open_tab(context)


@pytest.mark.parametrize("role", LISTS)
def test_first_row_of_each_list_is_on_a_phones_first_screen(
    browser: Browser, server: SeededServer, role: Role
) -> None:
    bottoms = {}
    with server.context(browser, role, viewport=PHONE) as context:
        page = open_tab(context)
        for path in LISTS[role]:
            page.goto(path.format_map(server.ids))
            row = page.locator(ROWS).first
            bottoms[path] = row.evaluate("row => row.getBoundingClientRect().bottom")
            assert overflow_pixels(page) == 0, path
    assert {path: bottom for path, bottom in bottoms.items() if bottom > PHONE["height"]} == {}


@pytest.mark.parametrize("path", ["/inboxes", "/events", "/quarantine", "/audit"])
def test_filters_are_one_row_on_a_phone_and_their_menus_fit(phone: Page, path: str) -> None:
    phone.goto(path)
    chips = phone.locator(".filter summary")
    assert len(set(chips.evaluate_all("chips => chips.map(chip => chip.offsetTop)"))) == 1
    for chip in chips.all():
        chip.click()
        expect(phone.locator(".filter [open] .popover > *").first).to_be_in_viewport(ratio=1)
        assert overflow_pixels(phone) == 0


def test_selected_client_is_visible_in_the_row_on_a_phone(
    phone: Page, server: SeededServer
) -> None:
    phone.goto(f"/inboxes/{server.ids['agent_id']}/connect?client=callback")
    choices = phone.locator(".clients label")
    assert len(set(choices.evaluate_all("labels => labels.map(label => label.offsetTop)"))) == 1
    phone.evaluate("scrollBy(0, document.querySelector('.clients').getBoundingClientRect().top)")
    expect(phone.get_by_role("radio", checked=True)).to_be_in_viewport(ratio=0.9)


@pytest.mark.parametrize("width", [1440, 900, 390])
def test_account_menu_works_with_the_keyboard(
    browser: Browser, server: SeededServer, width: int
) -> None:
    with server.context(browser, viewport={"width": width, "height": 664}) as context:
        page = open_tab(context)
        page.goto("/audit")
        if width == PHONE["width"]:
            page.locator(".menu > summary").press("Enter")
        menu, local = page.locator("#account-menu"), page.get_by_role("button", name="Local")
        expect(local).to_be_hidden()
        menu.press("Enter")
        expect(page.locator(".account .popover")).to_be_in_viewport(ratio=1)
        local.press("Enter")
        expect(local).to_have_attribute("aria-pressed", "true")
        page.get_by_role("button", name="Dark").press("Enter")
        expect(page.locator("html")).to_have_attribute("data-theme", "dark")
        page.keyboard.press("Escape")
        expect(local).to_be_hidden()
        expect(menu).to_be_focused()

        menu.press("Enter")
        page.get_by_role("button", name="Keyboard shortcuts").press("Enter")
        expect(page.get_by_role("dialog")).to_be_visible()
        page.keyboard.press("Escape")
        expect(menu).to_be_focused()


def test_open_account_menu_is_accessible_and_closes_on_a_click_elsewhere(
    browser: Browser, server: SeededServer
) -> None:
    with server.context(browser) as context:
        page = open_tab(context)
        page.add_init_script(skip_if_unavailable(script))
        page.goto("/members")
        page.locator("#account-menu").click()
        page.get_by_role("heading", level=1).click()
        expect(page.get_by_role("button", name="Sign out")).to_be_hidden()
        page.locator("#account-menu").click()
        assert list(find_problems(page)) == []


def test_account_menu_works_without_javascript(browser: Browser, server: SeededServer) -> None:
    with server.context(browser, java_script_enabled=False) as context:
        page = open_tab(context)
        page.goto("/members")
        page.locator("#account-menu").click()
        expect(page.get_by_text("Time zone")).to_be_hidden()
        press(page, "Dark")
        expect(page.locator("html")).to_have_attribute("data-theme", "dark")
        expect_heading(page, "Members")
        page.locator("#account-menu").click()
        press(page, "Sign out")
        expect_heading(page, "You are signed out")


def test_value_of_a_tile_stays_on_one_line(browser: Browser, server: SeededServer) -> None:
    measure = """(tile, text) => {
      tile.textContent = text;
      const range = document.createRange();
      range.selectNodeContents(tile);
      return [range.getClientRects().length, tile.scrollWidth - tile.clientWidth];
    }"""
    with server.context(browser) as context:
        page = open_tab(context)
        page.goto("/overview")
        for width in (1440, 1280, 1181, 1024, 761, 390, 320):
            page.set_viewport_size({"width": width, "height": 800})
            for text in (
                duration(timedelta(minutes=48, seconds=48)),
                duration(timedelta(hours=20.8)),
            ):
                tile = page.locator("[data-stat=oldest]")
                assert tile.evaluate(measure, text) == [1, 0], (width, text)
