"""Test double clicks with the round trip of a real network, and other ways to lose a form."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page, Request, Response, expect

from restante.members.links import create_link
from restante.models.members import LinkPurpose, Role
from tests.blueprints.console.support.browser import actions, make_member, signed_in
from tests.blueprints.console.support.forms import Form, fill_in, find_forms, list_pages_with_forms
from tests.blueprints.support.callbacks import registered
from tests.end_to_end.browser.navigation import (
    double_click,
    expect_heading,
    open_tab,
    press,
    slow_down,
)
from tests.end_to_end.browser.passkeys import VirtualAuthenticator, age_sessions
from tests.end_to_end.browser.seeded_server import (
    TENANT,
    WEBHOOK_HOST,
    SeededServer,
    seeded_server,
)

pytestmark = pytest.mark.timeout(600)

NOT_CLICKED = ("/account/passkeys/new", "/sign-in/again", "/sign-in/again/passkey", "/theme")
"""Other tests confirm an identity. The theme changes without waiting for the server."""


@pytest.fixture
def server(tmp_path: Path) -> Iterator[SeededServer]:
    with seeded_server(f"sqlite:///{tmp_path}/db", tmp_path, poison=3, host="localhost") as seeded:
        yield seeded


def double_click_form(page: Page, form: Form) -> list[Request] | None:
    """Fill in a form and double-click its last button. Return the requests, unless it cannot be sent."""
    page.goto(form.page)
    element = page.locator(f'form[action^="{form.action.partition("?")[0]}"]').first
    button = element.locator("button:not([formaction], [disabled])").last
    if not button.count():
        return None
    button.evaluate("b => { for (; b; b = b.parentElement) if (b.open === false) b.open = true }")
    for name, text in fill_in(form).items():
        element.evaluate(_SET_FIELD, [name, text])
    if not element.evaluate("form => form.checkValidity()"):
        return None
    requests: list[Request] = []

    def record(request: Request) -> None:
        if request.method == "POST" or request.is_navigation_request():
            requests.append(request)

    page.on("request", record)
    slow_down(page)
    with page.expect_response(lambda response: response.request in requests and is_last(response)):
        double_click(button)
    slow_down(page, milliseconds=0)
    page.remove_listener("request", record)
    return requests


def is_last(response: Response) -> bool:
    """Return whether no navigation follows, which would abort that of the next form."""
    return response.status != 303 and not {"hx-redirect", "hx-refresh"} & response.headers.keys()


_SET_FIELD = """(form, [name, text]) => {
  const field = form.querySelector(`[name="${name}"]:is([value="${text}"], :not([type=checkbox]))`);
  if (field.type === "checkbox") field.checked = true;
  else field.value = text;
}"""


def test_double_click_submits_every_form_once(browser: Browser, server: SeededServer) -> None:
    role, clicked, failed = Role.TENANT_ADMIN, [], {}
    lister = signed_in(server.world, server.members[role])
    forms = find_forms(lister, role, server.ids, *list_pages_with_forms(server.ids))
    with server.context(browser) as context:
        page = open_tab(context)
        for form in (form for form in forms if form.rule not in NOT_CLICKED):
            if (requests := double_click_form(page, form)) is None:
                continue
            clicked.append(form.rule)
            started = [request.method for request in requests if not request.redirected_from]
            if started not in (
                ["POST"],
                ["POST", "GET"] if "hx-post" in form.element.attributes else None,
            ):
                failed[form.rule] = [request.url for request in requests]
    assert not failed
    assert len(clicked) >= 55, clicked


@pytest.mark.parametrize(
    ("method", "javascript"), [("passkey", True), ("link", True), ("link", False)]
)
def test_double_click_on_a_confirmation_acts_once_and_shows_the_result(
    browser: Browser, server: SeededServer, method: str, *, javascript: bool
) -> None:
    admin = make_member(server.world, TENANT, Role.TENANT_ADMIN, "twice@example.com")

    def make_link() -> str:
        return f"/sign-in/{server.run(lambda s: create_link(s, admin, LinkPurpose.SIGN_IN))}"

    with browser.new_context(base_url=server.url, java_script_enabled=javascript) as context:
        page = open_tab(context)
        VirtualAuthenticator(page)
        page.goto(make_link())
        slow_down(page)
        double_click(page.get_by_role("button", name="Sign in"))
        expect_heading(page, "Create a passkey")
        if method == "passkey":
            double_click(page.get_by_role("button", name="Create passkey"))
            page.wait_for_url("/overview")
        page.goto(f"/services/{server.ids['service_id']}")
        age_sessions(server.world.state.database, timedelta(minutes=11))
        before = actions(server.world).count(("credential.create", "done"))
        double_click(page.get_by_role("button", name="Create client secret"))
        expect_heading(page, "Confirm your identity")
        if method == "link":
            page.get_by_label("Sign-in link").fill(make_link())
        double_click(page.get_by_role("button", name="Confirm"))
        expect(page.locator("#client-secret")).to_contain_text("rst_")
    assert actions(server.world).count(("credential.create", "done")) == before + 1


def test_second_click_does_not_answer_the_next_question(
    browser: Browser, server: SeededServer
) -> None:
    """On a fast network, the next page is already under the pointer."""
    with server.context(browser) as context:
        page = open_tab(context)
        page.goto(f"/questions/{server.ids['question_id']}")
        press(page, "Accept")
        page.get_by_text("This is the next one.").wait_for()
        next_question = page.url
        page.get_by_role("button", name="Accept", exact=True).hover()
        page.mouse.down(click_count=2)
        page.mouse.up(click_count=2)
        page.goto(next_question)
        expect(page.get_by_role("button", name="Accept", exact=True)).to_be_visible()


def test_poll_does_not_extend_an_approval_to_a_new_url(
    browser: Browser, server: SeededServer
) -> None:
    agent, new_url = server.agents["night-batch"], f"https://{WEBHOOK_HOST}/hook/Zz99Yy88"
    callback_id = registered(agent, url=f"https://{WEBHOOK_HOST}/hook/Aa11Bb22")
    with server.context(browser) as context:
        page = open_tab(context)
        page.goto(f"/callbacks/{callback_id}")
        agent.call("PATCH", f"A/callbacks/{callback_id}", json={"url": new_url})
        expect(page.locator("#summary")).to_contain_text(new_url)
        page.get_by_label("Reason").fill("Ticket 7")
        press(page, "Approve callback")
        expect_heading(page, "The details have changed")
        expect(page.locator("[data-poll-status=paused]").first).to_be_visible()
        assert agent.get(f"A/callbacks/{callback_id}").json["status"] == "pending_approval"
        expect(page.get_by_label("Reason")).to_have_value("Ticket 7")
        press(page, "Approve callback")
        page.wait_for_url(f"/callbacks/{callback_id}")
        expect(page.get_by_text("Suspend…")).to_be_visible()


def test_form_asks_before_it_drops_the_text_of_another(
    browser: Browser, server: SeededServer
) -> None:
    with server.context(browser) as context:
        page = open_tab(context)
        page.goto(f"/schedules/{server.ids['schedule_id']}")
        page.locator("details:has([name=cron])").evaluate_all(
            "all => all.forEach(d => d.open = true)"
        )
        page.locator("[name=cron]").fill("5 4 * * *")
        page.once("dialog", lambda dialog: dialog.dismiss())
        press(page, "Pause schedule")
        expect(page.locator("[name=cron]")).to_have_value("5 4 * * *")
        page.once("dialog", lambda dialog: dialog.accept())
        press(page, "Pause schedule")
        expect(page.get_by_role("button", name="Resume schedule")).to_be_visible()
