"""Test that redirects after sign-in, theme changes and errors lead to a GET page."""

from __future__ import annotations

from urllib.parse import parse_qs, urlsplit

import pytest

from restante.context import SessionTimeouts
from restante.models.members import Member, Role
from tests.blueprints.console.support.browser import (
    Browser,
    actions,
    add_colleague,
    make_member,
    signed_in,
)
from tests.blueprints.support.events import quarantine_events
from tests.support.world import Caller, World, verbs

BROWSER = {"Accept": "text/html,application/xhtml+xml,*/*;q=0.8"}
FORM_PAGE = "/scopes?agent=x"
PAGE_BY_POST_URL = {
    f"/callbacks/cb_{'0' * 32}/approve": f"/callbacks/cb_{'0' * 32}",
    f"/events/evt_{'0' * 32}/amend": f"/events/evt_{'0' * 32}",
    "/device/approve": "/device",
    "/inboxes/pause": "/inboxes",
    "/scopes/preview": "/scopes",
    "/scopes/apply": "/scopes",
    f"/members/opr_{'0' * 32}/role": f"/members/opr_{'0' * 32}",
    f"/assignments/asg_{'0' * 32}/cancel": f"/assignments/asg_{'0' * 32}",
}


@pytest.fixture
def operator(world: World) -> Member:
    return make_member(world, role=Role.TENANT_ADMIN)


@pytest.fixture
def browser(world: World, operator: Member) -> Browser:
    return signed_in(world, operator)


def referer(world: World, page: str) -> dict[str, str]:
    """Return the Referer header of a form on the given page."""
    return {"Referer": f"{world.state.settings.public_url}{page}"}


@pytest.mark.slow
@pytest.mark.parametrize("path", PAGE_BY_POST_URL)
def test_sign_in_returns_to_the_page_of_the_form(browser: Browser, world: World, path: str) -> None:
    form = {"csrf": browser.token(), "secret": "hush"}
    world.pass_time(SessionTimeouts().idle.total_seconds() + 1)
    for headers, wanted in ((referer(world, FORM_PAGE), FORM_PAGE), ({}, PAGE_BY_POST_URL[path])):
        browser.post(path, form, headers=headers)
        location = parse_qs(urlsplit(browser.answer.headers["Location"]).query)
        assert location == {"next": [wanted]}
    browser.post("/theme", form)
    assert browser.answer.headers["Location"] == "/sign-in"


def test_form_is_restored_after_session_timeout(
    browser: Browser, world: World, operator: Member
) -> None:
    browser.get("/members/invite")
    world.pass_time(SessionTimeouts().idle.total_seconds() + 1)
    browser.send("/members/invite", email="new@example.com", role="operator")
    location = browser.answer.headers["Location"]
    assert location.startswith("/sign-in?next=/sign-in/again/kept/")
    browser.follow()
    browser.signs_in(operator)
    browser.follow()
    assert "new@example.com" in browser.page.one("dl", id="action").text
    assert ("member.invite", "done") not in actions(world)[-2:], "the action has not run yet"
    browser.send("/members/invite")
    assert ("member.invite", "done") in actions(world)


def test_form_is_not_saved_after_sign_out(browser: Browser, world: World) -> None:
    browser.get("/members/invite")
    form, cookie = browser.page.form("/members/invite"), browser.cookie() or ""
    browser.send("/sign-out")
    browser.client.set_cookie("restante-session-8000", cookie, domain="127.0.0.1")
    browser.post("/members/invite", {**form, "email": "new@example.com"})
    assert browser.answer.headers["Location"] == "/sign-in?next=/members/invite"
    foreign = {**form, "csrf": "x"}
    assert browser.post("/members/invite", foreign).status_code == 403


def test_theme_change_on_post_response_redirects_to_get_page(
    world: World, alice: Caller, bob: Caller, browser: Browser
) -> None:
    (event,) = quarantine_events(alice, bob, "x")
    path = f"/events/{event}/amend"
    browser.post(path, {"csrf": browser.token(), "payload": "{}"}, headers=referer(world, path))
    assert browser.send("/theme", theme="dark").headers["Location"] == f"/events/{event}"
    agent = world.agent("acme", "anna", verbs("main"))
    form = {"csrf": browser.token(), "client": agent.id, "previous_grant": "agent:main:publish"}
    browser.post("/scopes/preview", form, headers=referer(world, FORM_PAGE))
    assert browser.answer.status_code in (200, 422)
    assert browser.send("/theme", theme="dark").headers["Location"] == FORM_PAGE


def test_theme_change_by_script_returns_204(browser: Browser, world: World) -> None:
    browser.get("/overview")
    assert "theme.js" in browser.answer.text
    form, headers = browser.page.form("/theme"), {"HX-Request": "true"}
    assert browser.post("/theme", {**form, "theme": "dark"}, headers=headers).status_code == 204
    assert browser.cookie("restante-theme-8000") == "dark"
    world.pass_time(SessionTimeouts().idle.total_seconds() + 1)
    assert browser.post("/theme", {**form, "theme": "dark"}, headers=headers).status_code == 401


@pytest.mark.parametrize("headers", [BROWSER, {"Accept": "*/*"}, {}], ids=str)
def test_get_on_post_only_url_leads_to_its_page(browser: Browser, headers: dict[str, str]) -> None:
    for path, there in PAGE_BY_POST_URL.items():
        response = browser.get(path, headers=headers)
        assert (response.status_code, response.location) == (303, there), path
    response = browser.get("/inboxes/x/memory/x", headers=headers)
    assert (response.status_code, browser.heading) == (404, "Page not found")
    json = browser.get("/inboxes/x/memory/x", headers={"Accept": "application/json"})
    assert json.content_type == "application/problem+json"
    nobody = Browser(browser.world).get("/nowhere")
    assert nobody.content_type == "application/problem+json"


def test_completed_form_cannot_be_reused_with_other_values(
    world: World, alice: Caller, bob: Caller, browser: Browser
) -> None:
    add_colleague(world)
    path = "/quarantine/redrive"
    quarantine_events(alice, bob, "x", "y")
    browser.get(f"{path}?all=yes")
    form = {**browser.page.form(path), "audit_reason": "once"}
    browser.post(
        path, {**form, "audit_reason": ""}
    )  # After a rejection, the same form can be corrected.
    job = browser.post(path, form).headers["Location"]
    assert browser.post(path, form).headers["Location"] == job
    assert browser.post(path, {**form, "audit_reason": "twice"}).status_code == 422
    assert "new values were not saved" in browser.page.text


def test_reloaded_tab_goes_on_after_another_tab_has_signed_in(world: World) -> None:
    browser = Browser(world)
    waiting_tab = browser.get("/account").headers["Location"]
    browser.signs_in(make_member(world))
    assert browser.get(waiting_tab).headers["Location"] == "/account"
    assert browser.get("/sign-in?next=https://other.example/").status_code == 200
    world.pass_time(3600)
    assert browser.get(waiting_tab).status_code == 200
