"""Test a callback's page while the agent changes the callback."""

from __future__ import annotations

from collections.abc import Iterator
from secrets import token_hex
from threading import Thread
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import Browser, Page, expect
from werkzeug.serving import make_server

from tests.blueprints.support.callbacks import URL, call_out_to, decided, registered
from tests.end_to_end.browser.navigation import expect_heading, open_tab, press
from tests.end_to_end.browser.polling import pause_timers, poll
from tests.end_to_end.browser.seeded_server import TENANT, SeededServer, seeded_world
from tests.support.world import Caller, verbs


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SeededServer]:
    """Serve the application in this process, so that its requests go to a fake receiver."""
    folder = tmp_path_factory.mktemp("callback-page")
    with seeded_world(f"sqlite:///{folder}/db", folder, full=False) as seeded:
        call_out_to(seeded.world)
        seeded.admin_service = seeded.world.service(TENANT, "approver", ["tenant:callbacks:write"])
        port = urlsplit(seeded.url).port or 0
        http = make_server("127.0.0.1", port, seeded.world.app, threaded=True)
        Thread(target=http.serve_forever, daemon=True).start()
        yield seeded
        http.shutdown()


@pytest.fixture
def page(browser: Browser, server: SeededServer) -> Iterator[Page]:
    with server.context(browser) as context:
        pause_timers(context)
        yield open_tab(context)


@pytest.fixture
def agent(server: SeededServer) -> Caller:
    scopes = verbs("research", "read", "claim", "callback")
    return server.world.agent(TENANT, f"{token_hex(4)}-hooked", scopes)


def submit_blank_reason(page: Page, button: str) -> None:
    page.get_by_role("textbox", name="Reason").fill(" ")
    press(page, button)
    expect(page.locator("#form-error")).to_contain_text("Enter a reason")
    expect(page.locator(".htmx-request")).to_have_count(0)


@pytest.mark.parametrize(
    ("steps", "button"), [((), "Approve callback"), (("approve", "suspend"), "Resume callback")]
)
def test_refused_form_does_not_come_to_cover_a_new_url(
    server: SeededServer, page: Page, agent: Caller, steps: tuple[str, ...], button: str
) -> None:
    assert server.admin_service is not None
    callback_id, new_url = registered(agent), f"{URL}/v2"
    for step in steps:
        decided(server.admin_service, callback_id, step)
    page.goto(f"/callbacks/{callback_id}")
    submit_blank_reason(page, button)
    agent.call("PATCH", f"A/callbacks/{callback_id}", json={"url": new_url})
    assert poll(page)
    expect(page.locator("#summary")).to_contain_text(new_url)
    assert page.locator("#decision form").count() == 1
    page.get_by_label("Reason").fill("Ticket 7")
    press(page, button)
    expect_heading(page, "The details have changed")
    assert agent.get(f"A/callbacks/{callback_id}").json["status"] == "pending_approval"


@pytest.mark.parametrize("action", ["Suspend", "Reject"])
def test_refused_form_in_a_menu_is_not_doubled(page: Page, agent: Caller, action: str) -> None:
    callback_id = registered(agent)
    page.goto(f"/callbacks/{callback_id}")
    page.get_by_label("Reason").fill("Ticket 7")
    press(page, "Approve callback")
    page.get_by_text("Suspend…").wait_for()
    page.get_by_text(f"{action}…").click()
    submit_blank_reason(page, f"{action} callback")
    assert poll(page)
    assert page.locator("#decision form").count() == 2
    page.get_by_role("textbox", name="Reason").fill("Ticket 8")
    press(page, f"{action} callback")
    expect(page.locator("#health")).to_contain_text("Ticket 8")


def test_approval_promises_no_value_that_the_agent_can_change(page: Page, agent: Caller) -> None:
    settings = {"max_in_flight": 17, "timeout_seconds": 43, "gateway_headers": {"X-Gate": "a" * 20}}
    callback_id = registered(agent, **settings)
    page.goto(f"/callbacks/{callback_id}")
    promises = page.locator("#decision").inner_text()
    assert [value for value in ("17", "43", "x-gate") if value in promises.lower().split()] == []
    assert "without another approval" in promises
    agent.call("PATCH", f"A/callbacks/{callback_id}", json={"max_in_flight": 1_000})
    page.get_by_label("Reason").fill("Ticket 7")
    press(page, "Approve callback")
    expect(page.get_by_text("Suspend…")).to_be_visible()
    expect(page.locator("#facts")).to_contain_text("1,000")
