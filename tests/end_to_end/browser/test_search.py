"""Test the search box and the filter chips in Chromium."""

from __future__ import annotations

from pathlib import Path

from playwright.sync_api import Browser, expect

from tests.end_to_end.browser.navigation import open_tab
from tests.end_to_end.browser.seeded_server import TENANT, seeded_server
from tests.support.world import verbs


def test_suggestions_and_chips_lead_to_the_event(browser: Browser, tmp_path: Path) -> None:
    with seeded_server(f"sqlite:///{tmp_path}/search.db", tmp_path, full=False) as server:
        agent = server.world.agent(TENANT, "night-batch", verbs("billing"))
        for key in ("first", "second"):
            agent.publish(agent, project="billing", type="invoice.paid", ordering_key=key)
        with server.context(browser) as context:
            page = open_tab(context)
            page.goto("/search")
            box = page.get_by_role("combobox")
            box.fill("PAID")
            page.get_by_role("option", name="invoice.paid").wait_for()
            box.press("ArrowDown")
            box.press("Enter")
            page.wait_for_url("**/events?type=invoice.paid")
            page.locator("#chip-ordering_key").click()
            page.locator("#filter-ordering_key").fill(" first ")
            page.keyboard.press("Enter")
            page.wait_for_url("**/events?type=invoice.paid&ordering_key=first")
            expect(page.locator("tbody tr")).to_have_count(1)
            page.get_by_role("link", name="Remove filter: Type").click()
            page.wait_for_url("**/events?ordering_key=first")


def test_back_returns_to_payloads_and_to_the_page_of_a_secret(
    browser: Browser, tmp_path: Path
) -> None:
    with seeded_server(f"sqlite:///{tmp_path}/back.db", tmp_path, full=False) as server:
        agent = server.world.agent(TENANT, "night-batch", verbs("billing"))
        agent.publish(agent, project="billing", payload={"customer": "Nordvik"})
        with server.context(browser) as context:
            page = open_tab(context)
            page.goto("/events?recipient=night-batch")
            page.locator("#payload-text").fill("nordvik")
            page.keyboard.press("Enter")
            page.wait_for_url("**/events/payloads?*")
            page.locator("tbody th a").click()
            page.get_by_role("button", name="Show payload").first.click()
            page.wait_for_url(lambda url: "/payload?view=" in url)
            page.goto("/inboxes/new")
            page.go_back()
            expect(page.locator("main")).to_contain_text("Nordvik")
            page.go_back()
            page.go_back()
            expect(page.locator("mark")).to_have_text("Nordvik")

            page.goto("/inboxes/new")
            page.locator("#name").fill("packer")
            page.locator("#project").select_option("billing")
            page.get_by_role("button", name="Create agent").click()
            with context.expect_page():
                page.get_by_role("link", name="Send test event").last.click()
            expect(page.locator("main")).to_contain_text("RESTANTE_CLIENT_SECRET=rst_")
            page.goto("/events")
            page.go_back()
            expect(page.get_by_text("The new secret is no longer shown.")).to_be_visible()
            page.get_by_role("button", name="Create client secret").click()
            expect(page.locator("main")).to_contain_text("RESTANTE_CLIENT_SECRET=rst_")
