"""Test polling and the forms that htmx submits."""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from secrets import token_hex

import pytest
from playwright.sync_api import Browser, Page, expect
from sqlalchemy.exc import OperationalError

from restante.storage.transaction import Database
from tests.blueprints.console.support.callbacks import add_attempts
from tests.blueprints.support.events import settle_next
from tests.end_to_end.browser.navigation import open_tab
from tests.end_to_end.browser.passkeys import age_sessions
from tests.end_to_end.browser.polling import pause_timers, poll
from tests.end_to_end.browser.seeded_server import TENANT, SeededServer, seeded_server
from tests.support.cookies import get_cookie_name
from tests.support.databases.per_worker import create_empty
from tests.support.world import verbs

pytestmark = pytest.mark.timeout(400)


@pytest.fixture(scope="module")
def server(worker_folder: Path, worker_name: str) -> Iterator[SeededServer]:
    url = create_empty("sqlite", f"restante_{worker_name}_htmx", worker_folder)
    with seeded_server(url, worker_folder, poison=5) as seeded:
        yield seeded


@pytest.fixture
def page(browser: Browser, server: SeededServer) -> Iterator[Page]:
    problems: list[str] = []
    with server.context(browser) as context:
        page = open_tab(context)
        page.on("pageerror", lambda error: problems.append(str(error)))
        page.on("console", lambda message: problems.append(message.text))
        yield page
    expected = ("status of", "Status Error Code", "ERR_INTERNET", "sendError", "afterRequest")
    assert [text for text in problems if not any(word in text for word in expected)] == []


def open_paused(page: Page, path: str) -> None:
    """Open a page whose timers run only in `poll`."""
    pause_timers(page)
    page.goto(path)


@pytest.mark.parametrize("use", ["checkbox", "text"])
def test_list_is_not_replaced_during_a_selection(
    server: SeededServer, page: Page, use: str
) -> None:
    open_paused(page, "/inboxes")
    box = page.locator("#list tbody input").first
    if use == "checkbox":
        box.press("Space")
    else:
        page.locator("#list tbody a").first.select_text()
    server.world.agent(TENANT, f"new-{use}", ["agent:research:read"])
    assert poll(page)
    expect(page.locator("#list")).not_to_contain_text(f"new-{use}")
    expect(page.get_by_text("Paused while in use")).to_be_visible()
    box.uncheck()
    page.get_by_role("heading", level=1).click()
    poll(page)
    expect(page.locator("#list")).to_contain_text(f"new-{use}")
    expect(page.locator("#live")).to_be_visible()


def test_update_keeps_focus_scroll_and_open_details(page: Page) -> None:
    open_paused(page, "/inboxes")
    region = (
        '<div class="layout"><div id="list">{}<details><summary>Trace</summary>'
        f'<div class="truncate">{"w" * 1_000}</div></details></div>'
        '<div id="poll" hx-get="/inboxes" hx-trigger="every 5s" hx-swap="none"></div></div>'
    )
    bodies = iter([region.format("first"), region.format("<a href=/>second</a>")])
    page.route("**/inboxes", lambda route: route.fulfill(body=next(bodies)))
    poll(page)
    page.get_by_text("Trace").click()
    page.locator("#list .truncate").evaluate("box => { box.scrollLeft = 40; }")
    poll(page)
    expect(page.locator("#list")).to_contain_text("second")
    expect(page.get_by_text("Trace")).to_be_focused()
    expect(page.locator("#list details")).to_have_attribute("open", "")
    assert page.locator("#list .truncate").evaluate("box => box.scrollLeft") == 40


def test_typed_text_and_selected_text_survive_while_the_rest_changes(
    server: SeededServer, page: Page
) -> None:
    agent = server.agents["night-batch"]
    manager = server.world.service(TENANT, "manager", ["tenant:agents:write"])
    open_paused(page, f"/inboxes/{agent.id}/settings")
    page.get_by_label("Description").fill("Mine")
    page.locator("#summary code").select_text()
    manager.call("PATCH", f"admin/agents/{agent.id}", json={"description": "Theirs"})
    assert poll(page)
    expect(page.locator("#summary")).to_contain_text("Theirs")
    expect(page.get_by_label("Description")).to_have_value("Mine")
    assert page.evaluate("getSelection().toString()") == agent.id
    # The form still knows what it started from, so it cannot overwrite the other change unnoticed.
    with page.expect_response("**/settings") as saved:
        page.get_by_role("button", name="Save settings").click()
    assert saved.value.status == 409


@pytest.mark.parametrize(
    ("path", "button", "content"),
    [
        ("/inboxes/{agent}/connect", "Create client secret", "#secret-notice, .guides ol"),
        ("/inboxes/{agent}/credentials", "Create client secret", "#secret-notice"),
        ("/inboxes/{agent}/settings", "Save settings", "#flash"),
        ("/events/{failed_event_id}", "Show payload", "#payload, #trace"),
        ("/events?selected={failed_event_id}", "Show payload", "#selected-payload"),
    ],
)
def test_poll_keeps_what_the_server_sends_only_once(
    server: SeededServer, page: Page, path: str, button: str, content: str
) -> None:
    agent = server.world.agent(TENANT, f"once-{token_hex(4)}", ["agent:research:claim"])
    open_paused(page, path.format(agent=agent.id, **server.ids))
    with page.expect_navigation():
        page.get_by_role("button", name=button, exact=True).click()
    shown = page.locator(content).all_text_contents()
    assert shown
    for _ in range(2):
        assert poll(page)
        assert page.locator(content).all_text_contents() == shown
    expect(page.locator("#live")).to_be_visible()


def test_hidden_tab_does_not_poll(page: Page) -> None:
    open_paused(page, "/overview")
    page.evaluate("Object.defineProperty(document, 'hidden', {value: true, configurable: true})")
    assert not poll(page)
    page.evaluate("delete document.hidden")
    assert poll(page)


def test_denied_poll_is_shown_and_not_repeated(page: Page) -> None:
    open_paused(page, "/inboxes")
    page.route("**/inboxes", lambda route: route.fulfill(status=403))
    assert poll(page)
    expect(page.get_by_text("This page is no longer available.")).to_be_visible()
    assert not poll(page)


WATCH_LIVE_REGIONS = """() => {
  window.changes = [];
  const observer = new MutationObserver((records) => {
    for (const { target } of records) changes.push(target.textContent);
  });
  for (const region of document.querySelectorAll("[aria-live], [role=status], [role=alert]")) {
    observer.observe(region, { subtree: true, childList: true, characterData: true });
  }
  const Original = Date, later = new Original().getTime() + 60_000;
  window.Date = class extends Original {
    constructor(value = later) { super(value); }
  };
}"""


@pytest.mark.parametrize("is_offline", [False, True])
def test_poll_without_news_changes_no_live_region(page: Page, *, is_offline: bool) -> None:
    open_paused(page, "/inboxes")
    if is_offline:
        page.route("**/inboxes", lambda route: route.fulfill(status=503))
    assert poll(page)
    page.evaluate(WATCH_LIVE_REGIONS)
    assert poll(page)
    assert page.evaluate("changes") == []
    stopped_at = page.locator("[data-poll-status=offline] time")
    assert not is_offline or re.fullmatch(r"\d\d:\d\d:\d\d", stopped_at.inner_text())


def test_banner_names_the_database_when_it_is_down(
    server: SeededServer, page: Page, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise OperationalError("SELECT 1", {}, Exception(2003, "Connection refused"))

    open_paused(page, "/inboxes")
    banner = page.locator("[data-poll-status=offline]")
    with monkeypatch.context() as patch:
        patch.setattr(Database, "read", fail)
        client = server.world.app.test_client(use_cookies=False)
        error = client.get(
            "/inboxes", base_url=server.url, headers={"Cookie": f"{get_cookie_name(server.url)}=x"}
        )
    response = {"status": error.status_code, "headers": dict(error.headers), "body": error.text}
    page.route("**/inboxes", lambda route: route.fulfill(**response), times=1)
    assert poll(page)
    expect(banner).to_contain_text("The database is busy or unavailable.")
    page.route("**/inboxes", lambda route: route.fulfill(status=503, body="<h1>Proxy"), times=1)
    assert poll(page)
    expect(banner).to_contain_text("The server cannot be reached.")
    assert poll(page)
    expect(banner).to_be_hidden()


def test_stack_trace_scrolls_instead_of_wrapping(server: SeededServer, page: Page) -> None:
    page.set_viewport_size({"width": 390, "height": 800})
    agent = server.world.agent(TENANT, "tracer", verbs("research"))
    event_id = agent.publish(agent, project="research")[0]["event_id"]
    code = "total = sum(line.amount for line in invoice.lines) * rates[invoice.currency]"
    trace = f'Traceback (most recent call last):\n  File "a.py", line 1\n    {code}\nKeyError: 1'
    settle_next(agent, "release", error={"code": "KeyError", "message": trace})
    page.goto(f"/events/{event_id}")
    assert page.locator("#last-error pre").evaluate("pre => pre.scrollWidth > pre.clientWidth")
    assert page.evaluate("document.documentElement.scrollWidth") <= 390


def test_ended_session_leads_to_sign_in(server: SeededServer, page: Page) -> None:
    page.goto("/quarantine")
    age_sessions(server.world.state.database, timedelta(hours=1))
    page.wait_for_url("**/sign-in?next=/quarantine")


def test_ended_session_keeps_typed_input(server: SeededServer, page: Page) -> None:
    open_paused(page, f"/callbacks/{server.ids['unwanted']}")
    page.get_by_label("Reason").fill("asked the owner")
    age_sessions(server.world.state.database, timedelta(hours=1))
    poll(page)
    expect(page.get_by_text("Your session has ended.")).to_be_visible()
    page.get_by_role("button", name="Approve callback").click()
    page.wait_for_url("**/sign-in?next=/sign-in/again/kept/*")


def test_approval_is_saved_during_reauthentication(server: SeededServer, page: Page) -> None:
    page.goto(f"/callbacks/{server.ids['unwanted']}")
    page.get_by_label("Reason").fill("asked the owner")
    age_sessions(server.world.state.database, timedelta(minutes=11))
    page.get_by_role("button", name="Approve callback").click()
    page.wait_for_url("**/sign-in/again?next=/sign-in/again/kept/*")


def test_approval_shows_errors_and_its_result_in_place(server: SeededServer, page: Page) -> None:
    page.goto(f"/callbacks/{server.ids['wanted']}")
    page.evaluate("window.isSamePage = true")
    approve, alert = (
        page.get_by_role("button", name="Approve callback"),
        page.locator("#form-error"),
    )
    page.get_by_label("Reason").fill(" ")
    approve.click()
    expect(alert).to_contain_text("Enter a reason")
    expect(alert).to_be_focused()
    page.get_by_label("Reason").fill("asked the owner")
    page.route("**/approve", lambda route: route.fulfill(status=502, body="Bad gateway"), times=1)
    approve.click()
    expect(alert).to_contain_text("The server did not respond")
    approve.click()
    expect(page.get_by_text("Suspend…")).to_be_visible()
    expect(alert).to_be_empty()
    expect(page.get_by_role("textbox", name="Reason")).to_have_count(0)
    page.get_by_text("Suspend…").click()
    expect(page.get_by_role("textbox", name="Reason")).to_be_empty()
    page.get_by_text("Suspend…").click()
    add_attempts(server.world, server.ids["wanted"], 204)
    expect(page.locator("#attempts")).to_contain_text("HTTP 204", timeout=60_000)
    assert page.evaluate("window.isSamePage")


def test_discard_keeps_its_input_until_it_is_confirmed(page: Page) -> None:
    page.goto("/quarantine/redrive?all=yes")
    page.get_by_label("Reason").fill("sent by mistake")
    page.get_by_role("button", name="Discard", exact=True).click()
    page.wait_for_url("**/quarantine/discard?*")
    typed, alert = page.get_by_label("to confirm"), page.locator("#form-error")
    typed.fill("999")
    typed.press("Enter")
    expect(alert).to_contain_text("does not match")
    expect(typed).to_have_value("999")
    page.context.set_offline(True)
    typed.press("Enter")
    expect(alert).to_contain_text("The server did not respond")
    page.context.set_offline(False)
    typed.fill(page.locator("[name=total]").input_value())
    typed.press("Enter")
    expect(page.get_by_text("Completed on")).to_be_visible()
    expect(page.locator("main")).to_contain_text("sent by mistake")
