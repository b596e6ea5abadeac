"""Test member tasks end to end in a browser with JavaScript, on one shared server."""

from __future__ import annotations

import http.client
import json
import re
import urllib.request
from collections.abc import Iterator
from datetime import datetime, timedelta, timezone
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest
from playwright.sync_api import Browser, Page, expect

from restante.models.members import Role
from tests.end_to_end.browser.navigation import open_tab
from tests.end_to_end.browser.seeded_server import (
    TENANT,
    SeededServer,
    publications,
    seeded_server,
    send,
)
from tests.support.databases.per_worker import create_empty
from tests.support.databases.session import known_url

pytestmark = pytest.mark.timeout(400)
REDRIVE_TIMEOUT_MS = 300_000
INDIA = timezone(timedelta(hours=5, minutes=30))


@pytest.fixture(scope="module")
def failure_count(pytestconfig: pytest.Config) -> int:
    """The number of events with the same failure, above the cap on the console's counts."""
    return 5_000 if pytestconfig.getoption("--full") else 1_100


@pytest.fixture(scope="module")
def server(worker_folder: Path, worker_name: str, failure_count: int) -> Iterator[SeededServer]:
    """A seeded server, on MySQL if available."""
    kind = next(one for one in ("mysql", "mariadb", "sqlite") if one == "sqlite" or known_url(one))
    url = create_empty(kind, f"restante_{worker_name}_jobs", worker_folder)
    with seeded_server(url, worker_folder, poison=failure_count) as one:
        yield one


@pytest.fixture
def page(browser: Browser, server: SeededServer) -> Iterator[Page]:
    """A tenant admin's page. CSP violations and script errors fail the test."""
    how = {"viewport": {"width": 1440, "height": 900}, "timezone_id": "Asia/Kolkata"}
    context = server.context(browser, Role.TENANT_ADMIN, **how)
    one = open_tab(context)
    messages: list[str] = []
    thrown: list[str] = []
    one.on("pageerror", lambda error: thrown.append(str(error)))
    one.on("console", lambda message: messages.append(message.text))
    yield one
    context.close()
    assert [text for text in messages if "Content Security Policy" in text] == []
    assert thrown == []


def status(server: SeededServer, path: str) -> Any:
    """Return the JSON response of an API GET request."""
    assert server.admin_service is not None
    response = server.admin_service.get(path)
    assert response.status_code == 200, response.text
    return response.json


@pytest.mark.long_simulation(reason="redrives over 1,000 events in a browser")
def test_bulk_redrive_requeues_failed_events(
    server: SeededServer, page: Page, failure_count: int
) -> None:
    page.goto("/overview")
    page.locator("#alerts").get_by_role("link", name="View events").first.click()
    expect(page.get_by_role("heading", level=1)).to_contain_text("E_SCHEMA")
    page.get_by_role("link", name=f"Redrive {failure_count:,} events").click()
    expect(page.locator(".totals")).to_contain_text(f"{failure_count:,}")
    page.get_by_label("All at once").check()
    page.get_by_label("Reason").fill("the field is there now")
    page.get_by_role("button", name=f"Redrive {failure_count:,} events").click()
    expect(page.get_by_role("heading", level=1)).to_contain_text(f"{failure_count:,}")
    expect(page.get_by_text("Completed on")).to_be_visible(
        timeout=REDRIVE_TIMEOUT_MS
    )  # without a reload
    left = status(server, "admin/quarantine?limit=1")
    assert sum(group["count"] for group in left["groups"]) == 3
    clerk = server.agents["invoice-reconciler"]
    assert clerk.get("A/inbox/stats").json["pending"] >= failure_count


def test_callbacks_can_be_approved_and_rejected(server: SeededServer, page: Page) -> None:
    for name, button, after, step in (
        ("wanted", "Approve callback", "active", "Approved"),
        ("unwanted", "Reject callback", "rejected", "Rejected"),
    ):
        callback_id = server.ids[name]
        page.goto(f"/callbacks/{callback_id}")
        page.get_by_label("Reason").fill("asked their owner")
        if after == "rejected":
            page.get_by_text("Reject…", exact=True).click()
            expect(page.get_by_text("You cannot undo this.")).to_be_visible()
        page.get_by_role("button", name=button, exact=True).click()
        expect(page.locator("#steps")).to_contain_text(step)
        found = status(server, f"admin/callbacks?status={after}")["callbacks"]
        assert callback_id in [one["callback_id"] for one in found]


def test_changing_scopes_closes_the_agents_stream(server: SeededServer, page: Page) -> None:
    planner = server.agents["route-planner"]
    stream = http.client.HTTPConnection("127.0.0.1", server.served.port, timeout=60)
    headers = {"Authorization": f"Bearer {planner.token}"}
    stream.request("GET", f"/api/v1/agents/{planner.id}/subscribe", headers=headers)
    lines = stream.getresponse()
    assert lines.status == 200
    page.goto(f"/inboxes/{planner.id}/grants")
    row = page.get_by_role("group", name="dispatch")
    for box in row.get_by_role("checkbox").all():
        box.uncheck()
    page.get_by_role("group", name="research").get_by_role("checkbox").first.check()
    page.get_by_role("button", name="Preview changes").click()
    page.get_by_label("Reason").fill("another team plans routes")
    page.get_by_role("button", name="Apply changes").click()
    expect(page.get_by_text("Changes applied.")).to_be_visible()
    while (line := lines.readline()) and b"revoked" not in line:
        assert b"reconnect" not in line
    assert line, "the stream ended without a word"
    stream.close()
    page.goto("/scopes?name=route-planner")
    expect(page.locator(".granted")).to_contain_text("research")
    expect(page.locator(".granted")).not_to_contain_text("dispatch")


def test_agent_approved_by_device_code_can_claim(server: SeededServer, page: Page) -> None:
    agent = server.agents["translator-eu"]

    def said(path: str, **form: str) -> Any:
        body = urlencode({"client_id": agent.id, **form}).encode()
        try:
            with urllib.request.urlopen(f"{server.served.url}{path}", body) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            return json.load(error)

    device = said("/oauth/device_authorization")
    page.goto(device["verification_uri_complete"])
    page.get_by_label("The device shows exactly this code").check()
    page.get_by_role("button", name="Approve device").click()
    expect(page.get_by_role("heading", level=1)).to_contain_text(
        "Device approved for translator-eu"
    )
    grant = "urn:ietf:params:oauth:grant-type:device_code"
    messages = said("/oauth/token", grant_type=grant, device_code=device["device_code"])
    agent.token = messages["access_token"]
    assert agent.claim(limit=1)


def test_event_search_shows_timeline_and_audits_payload_read(
    server: SeededServer, page: Page
) -> None:
    event_id = server.ids["event_id"]
    page.goto("/inboxes")
    page.keyboard.press("/")
    page.keyboard.type(event_id)
    page.keyboard.press("Enter")
    expect(page).to_have_url(re.compile(event_id))
    expect(page.get_by_role("heading", name="Timeline")).to_be_visible()
    expect(page.locator("main")).to_contain_text("Published by")
    page.get_by_role("button", name="Show payload").click()
    expect(page.locator("main")).to_contain_text("amount")
    page.goto("/audit")
    expect(page.locator("tbody tr").first).to_contain_text("payload.read")


def test_pages_update_live_and_show_when_offline(server: SeededServer, page: Page) -> None:
    assert server.admin_service is not None
    agent = server.agents["report-writer"]
    page.goto("/inboxes")
    row = page.get_by_role("row").filter(has_text="report-writer")
    before = int(row.locator("td").nth(2).inner_text().split()[0])
    send(server.admin_service, publications(agent, "research", "late", 7))
    expect(row.locator("td").nth(2)).to_contain_text(str(before + 7))
    another = server.world.agent(TENANT, "another-one", ["agent:research:read"])
    expect(page.get_by_role("row").filter(has_text="another-one")).to_have_count(1)
    page.goto(f"/inboxes/{another.id}")
    expect(page.locator("#events")).to_contain_text("No open events")
    send(server.admin_service, publications(another, "research", "late", 1))
    expect(page.locator("#events tbody tr")).to_have_count(1)
    expect(page.locator("#states")).to_contain_text(re.compile(r"1\s*pending"))
    page.context.set_offline(True)
    expect(page.get_by_text("The server cannot be reached")).to_be_visible()
    page.context.set_offline(False)
    expect(page.get_by_text("The server cannot be reached")).to_be_hidden()


def test_keyboard_shortcuts_navigate_and_toggle_local_time(
    server: SeededServer, page: Page
) -> None:
    page.goto("/overview")
    page.keyboard.press("?")
    expect(page.get_by_role("dialog")).to_be_visible()
    page.keyboard.press("Escape")
    page.keyboard.press("g")
    page.keyboard.press("i")
    page.wait_for_url(re.compile("/inboxes$"))  # and for its scripts, which hear the keys
    page.keyboard.press("j")
    page.keyboard.press("j")
    page.keyboard.press("Enter")
    expect(page).to_have_url(re.compile("/inboxes/agt_"))
    page.goto(f"/events/{server.ids['event_id']}")
    expect(page.locator("#timeline [data-zone]")).to_have_text("UTC")
    page.keyboard.press("t")
    expect(page.locator("#clock [value=local]")).to_have_attribute("aria-pressed", "true")
    page.reload()
    expect(page.locator("#clock [value=local]")).to_have_attribute("aria-pressed", "true")
    for path in (
        f"/events/{server.ids['event_id']}",
        "/audit",
        f"/callbacks/{server.ids['wanted']}",
    ):
        page.goto(path)
        times = page.locator("main time[data-format]:not([data-format=date])").all()
        assert times, path
        for one in times:
            at = datetime.fromisoformat(one.get_attribute("datetime") or "")
            expect(one).to_contain_text(at.astimezone(INDIA).strftime("%H:%M"))
    page.keyboard.press("t")
    page.goto(f"/events/{server.ids['event_id']}")
    expect(page.locator("#timeline [data-zone]")).to_have_text("UTC")


def test_lease_countdown_updates_without_layout_shift(server: SeededServer, page: Page) -> None:
    """A script updates the text and the ring animates itself. Reduced motion hides the ring."""
    agent = server.agents["night-batch"]
    agent.claim(limit=1, lease_seconds=62, consumer="steps")
    page.clock.install()
    # Leave live updates unanswered, because they would replace the element while it is measured.
    page.route(
        "**/in-flight*",
        lambda route: route.fallback() if route.request.is_navigation_request() else None,
    )
    page.goto(f"/inboxes/{agent.id}/in-flight")
    lease = page.locator(".lease").first
    words, ring = lease.locator("time"), lease.locator("svg")
    before, where = words.inner_text(), (lease.bounding_box(), words.bounding_box())
    page.clock.run_for(4_000)
    assert words.inner_text() != before
    assert (lease.bounding_box(), words.bounding_box()) == where
    arcs = page.evaluate(
        """() => [0, 30, 62].map((seconds) => {
            const ring = document.querySelector(".lease svg");
            ring.pauseAnimations();
            ring.setCurrentTime(seconds);
            return getComputedStyle(ring.lastElementChild).strokeDasharray;
        })"""
    )
    shares = [float(arc.partition("px")[0]) for arc in arcs]
    assert shares[0] > shares[1] > shares[2] == 0
    page.emulate_media(reduced_motion="reduce")
    expect(ring).to_be_hidden()
    expect(words).to_be_visible()


def test_bracket_keys_go_to_next_and_first_page(server: SeededServer, page: Page) -> None:
    page.goto("/events")
    page.keyboard.press("]")
    page.wait_for_url(re.compile("page="))
    page.keyboard.press("[")
    page.wait_for_url(re.compile("/events$"))


def test_long_words_do_not_overflow_on_phones(server: SeededServer, page: Page) -> None:
    page.set_viewport_size({"width": 360, "height": 800})
    agent = server.agents["route-planner"].id
    for path, where in (
        (f"/callbacks/{server.ids['wanted']}", ".facts-line code"),
        (f"/inboxes/{agent}/remove", "label[for=typed] b"),
    ):
        page.goto(path)
        page.locator(where).first.evaluate("one => { one.textContent = 'w'.repeat(900); }")
        assert page.evaluate("document.documentElement.scrollWidth") == 360


def test_all_rows_of_a_page_are_selected_and_cancelled(server: SeededServer, page: Page) -> None:
    page.goto(f"/inboxes/{server.agents['night-batch'].id}?status=pending")
    cancel = page.get_by_role("button", name="Cancel selected")
    expect(cancel).to_be_disabled()
    page.get_by_label("Select all rows").check()
    count = page.locator("#events tbody tr").count()
    cancel.click()
    page.get_by_label("Reason").fill("The batch was sent twice")
    page.get_by_role("button", name=f"Cancel {count} events").click()
    expect(page.locator("#progress")).to_contain_text(f"{count} of {count}")
