"""What a member has typed or ticked is neither dropped nor replaced without a question."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta
from functools import partial

import pytest
from playwright.sync_api import Browser, Dialog, Page, expect

from restante.accounts.projects import create_project
from restante.members.links import create_link
from restante.models.members import LinkPurpose, Role
from tests.end_to_end.browser.navigation import expect_heading, follow, open_tab, press
from tests.end_to_end.browser.passkeys import age_sessions
from tests.end_to_end.browser.seeded_server import TENANT, SeededServer, seeded_server
from tests.support.world import verbs

pytestmark = pytest.mark.timeout(200)


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SeededServer]:
    """Serve 49 projects, and the agent `clerk` with two pages of events."""
    folder = tmp_path_factory.mktemp("form-input")
    with seeded_server(f"sqlite:///{folder}/db", folder, full=False) as seeded:
        tenant_id = seeded.world.tenants[TENANT]
        for number in range(44):
            seeded.run(partial(create_project, tenant_id=tenant_id, slug=f"z{number:02}"))
        clerk = seeded.agents["clerk"] = seeded.world.agent(TENANT, "clerk", verbs("support"))
        event = {"recipients": [clerk.id], "project": "support", "type": "late", "payload": {}}
        assert clerk.post("events", {"events": [event] * 30}).status_code == 201
        yield seeded


@pytest.fixture
def page(browser: Browser, server: SeededServer) -> Iterator[Page]:
    with server.context(browser, timezone_id="America/New_York") as context:
        yield open_tab(context)


def refuse_questions(page: Page) -> list[str]:
    """Answer each of the page's questions with Cancel, and collect them in the returned list."""
    questions: list[str] = []

    def refuse(dialog: Dialog) -> None:
        questions.append(dialog.message)
        dialog.dismiss()

    page.on("dialog", refuse)
    return questions


def sign_in_again(page: Page, server: SeededServer) -> None:
    expect_heading(page, "Sign in")
    admin = server.members[Role.TENANT_ADMIN]
    page.goto(f"/sign-in/{server.run(lambda s: create_link(s, admin, LinkPurpose.SIGN_IN))}")
    press(page, "Sign in")


def test_more_projects_keeps_the_changes_also_without_scripts(
    browser: Browser, server: SeededServer
) -> None:
    with server.context(browser, java_script_enabled=False) as context:
        page = open_tab(context)
        page.goto(f"/inboxes/{server.agents['clerk'].id}/grants")
        page.get_by_role("group", name="support").get_by_label("claim").uncheck()
        page.get_by_role("group", name="billing").get_by_label("read").check()
        page.get_by_text("More projects").click()
        page.get_by_role("group", name="z43").get_by_label("read").check()
        press(page, "Preview changes")
        expect_heading(page, "3 changes")

        page.goto("/services/new")
        page.get_by_label("Name", exact=True).fill("shop")
        page.get_by_role("group", name="billing").get_by_label("publish").check()
        page.get_by_text("More projects").click()
        page.get_by_role("group", name="z43").get_by_label("publish").check()
        assert page.get_by_label("Name", exact=True).input_value() == "shop"
        expect(page.locator("[name=grant]:checked")).to_have_count(2)


def test_links_and_searches_ask_before_they_drop_input(page: Page, server: SeededServer) -> None:
    questions = refuse_questions(page)
    page.goto(f"/inboxes/{server.agents['clerk'].id}/grants")
    box = page.get_by_role("group", name="billing").get_by_label("read")
    box.check()
    page.locator("main").get_by_role("link", name="Credentials").click()
    box.press("g")
    box.press("e")
    page.locator("#find").fill("x")
    page.locator("#find").press("Enter")
    assert len(questions) == 3
    expect(box).to_be_checked()

    page.goto("/events")
    row = page.locator("[name=event]").first
    row.check()
    follow(page, "Older")
    page.get_by_role("switch").click()
    assert len(questions) == 5
    with page.expect_download():
        press(page, "Export CSV")
    press(page, "Cancel selected…")
    expect_heading(page, "Cancel events")
    assert len(questions) == 5


def test_links_do_not_ask_without_input_or_to_cancel(page: Page) -> None:
    questions = refuse_questions(page)
    page.goto("/schedules/new")
    expect(page.locator("[name=timezone]")).to_have_value("America/New_York")
    follow(page, "Events")
    page.locator("#payload-text").fill("overdue")
    follow(page, "Older")
    page.wait_for_url("**page=*")
    page.goto("/services/new")
    page.get_by_label("Name", exact=True).fill("shop")
    follow(page, "Cancel")
    page.wait_for_url("/services")
    assert not questions


@pytest.mark.parametrize("zone", ["Asia/Tokyo", "UTC"])
def test_restored_schedule_keeps_its_time_zone(page: Page, server: SeededServer, zone: str) -> None:
    page.goto("/schedules/new")
    for name, text in {
        "recipient": "clerk",
        "name": zone,
        "timezone": zone,
        "payload": "Go",
    }.items():
        page.locator(f"[name={name}]").fill(text)
    age_sessions(server.world.state.database, timedelta(days=1))
    press(page, "Create schedule")
    sign_in_again(page, server)
    expect_heading(page, "New schedule")
    page.wait_for_load_state()
    press(page, "Create schedule")
    page.wait_for_url("/schedules/sch_*")
    expect(page.locator("[name=timezone]")).to_have_value(zone)


def test_typing_a_recipient_after_the_session_has_ended_keeps_the_form(
    page: Page, server: SeededServer
) -> None:
    page.goto("/events/new")
    page.get_by_label("Title").fill("Typed with care")
    age_sessions(server.world.state.database, timedelta(days=1))
    page.evaluate(
        "() => { window.loaded = new Promise((done) => htmx.on('htmx:afterRequest', done)) }"
    )
    page.get_by_label("Recipient").fill("cler")
    page.evaluate("window.loaded.then(() => null)")
    press(page, "Send event")
    sign_in_again(page, server)
    expect(page.get_by_label("Title")).to_have_value("Typed with care")


def test_typed_filters_are_trimmed(page: Page) -> None:
    page.goto("/events")
    page.locator("#chip-type").click()
    page.locator("#filter-type").fill(" late ")
    press(page, "Apply filter")
    page.wait_for_url("/events?type=late")
    page.goto("/events/cancel")
    page.get_by_label("Type", exact=True).fill("late ")
    press(page, "Preview")
    expect(page.get_by_role("button", name="Cancel 30 events")).to_be_visible()


def test_applied_filters_fit_a_phone(page: Page) -> None:
    page.set_viewport_size({"width": 390, "height": 800})
    time_range = "since=2020-05-01T09:30:15&until=2090-05-02T10:45:30"
    for url in (
        f"/events?type=late&{time_range}",
        "/events?recipient=clerk&type=late&since=24h",
        f"/audit?action=agent.create&{time_range}",
    ):
        page.goto(url)
        chip = page.locator(".filter.on", has=page.locator("#filter-until"))
        expect(chip).to_be_in_viewport(ratio=1)
        chip.locator("summary").click()
        expect(page.locator("#filter-since")).to_be_in_viewport(ratio=1)
