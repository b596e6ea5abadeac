"""The Back button returns to Send again and Amend, without asking to submit a form again."""

from __future__ import annotations

import pytest
from playwright.sync_api import expect

from tests.blueprints.support.events import settle_next
from tests.end_to_end.browser.navigation import expect_heading, follow, open_tab, press
from tests.end_to_end.browser.seeded_server import PROJECTS, TENANT, seeded_server
from tests.support.world import verbs


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    folder = tmp_path_factory.mktemp("going_back")
    with seeded_server(f"sqlite:///{folder}/db", folder, full=False) as seeded:
        yield seeded


@pytest.fixture
def page(browser, server, request):
    """Open the page of a quarantined event."""
    project = PROJECTS[0]
    agent = server.world.agent(TENANT, request.node.name[5:25], verbs(project))
    (event,) = agent.publish(agent, project=project)
    settle_next(agent, "reject", reason="Broken")
    context = server.context(browser)
    opened = open_tab(context)
    opened.goto(f"/events/{event['event_id']}")
    yield opened
    context.close()


def test_send_again_survives_an_error_and_back(page):
    original = page.url
    press(page, "Send again…")
    page.get_by_label("Payload").fill("[]")
    press(page, "Send event")
    expect(page.get_by_text("must be a JSON object")).to_be_visible()
    follow(page, "original event")
    page.wait_for_url(original)
    page.go_back()
    expect_heading(page, "Send event again")
    page.get_by_label("Payload").fill("{}")
    press(page, "Send event")
    expect(page.get_by_role("link", name="View original event")).to_be_visible()
    page.go_back()
    expect(page.get_by_text("its copy replaced it")).to_be_visible()


def test_amend_survives_a_preview_and_back(page):
    original = page.url

    def preview():
        page.get_by_label("Corrected payload").fill('{"n": 2}')
        press(page, "Preview changes")
        expect(page.get_by_role("heading", name="Changes")).to_be_visible()

    press(page, "Amend and redrive…")
    preview()
    follow(page, "Cancel")
    page.wait_for_url(original)
    page.go_back()
    expect_heading(page, "Amend")
    preview()
    page.get_by_label("Reason").fill("A typo")
    press(page, "Amend and redrive")
    expect(page.get_by_role("link", name="an earlier event")).to_be_visible()
    page.go_back()
    expect(page.get_by_text("A corrected event replaced this event.")).to_be_visible()
