"""Test in Chromium that a search goes on by itself, can be stopped, and survives polls."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from threading import Thread
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import Browser, Page, Request, Route, expect
from werkzeug.serving import make_server

from restante.storage import search_steps
from tests.blueprints.support.events import settle
from tests.end_to_end.browser.navigation import open_tab
from tests.end_to_end.browser.polling import pause_timers, poll
from tests.end_to_end.browser.seeded_server import TENANT, SeededServer, seeded_world
from tests.support.world import Caller, verbs

RARE = "/events?type=refund.rare"


@pytest.fixture
def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[SeededServer]:
    """Serve in this process, so that a step examines only two events."""
    monkeypatch.setattr(search_steps, "SCAN_LIMIT", 2)
    with seeded_world(f"sqlite:///{tmp_path}/steps.db", tmp_path, full=False) as seeded:
        port = urlsplit(seeded.url).port or 0
        http = make_server("127.0.0.1", port, seeded.world.app, threaded=True)
        Thread(target=http.serve_forever, daemon=True).start()
        yield seeded
        http.shutdown()


@pytest.fixture
def agent(server: SeededServer) -> Caller:
    """An agent whose oldest event is rare and completed."""
    agent = server.world.agent(TENANT, "night-batch", verbs("billing"))
    agent.publish(agent, project="billing", type="refund.rare", ordering_key="first-day")
    settle(agent, agent.claim()[0])
    publish(agent, *["invoice"] * 10)
    return agent


@pytest.fixture
def page(browser: Browser, server: SeededServer, agent: Caller) -> Iterator[Page]:
    with server.context(browser) as context:
        pause_timers(context)
        tab, errors = open_tab(context), list[str]()
        tab.on("pageerror", lambda error: errors.append(str(error)))
        yield tab
        assert errors == []


def publish(agent: Caller, *types: str) -> None:
    for type_ in types:
        agent.publish(agent, project="billing", type=type_)


def is_step(request: Request) -> bool:
    return request.headers.get("hx-trigger") == "search-step"


def wait_for_end(page: Page) -> None:
    expect(page.locator("#next-step")).to_have_count(0)


@pytest.mark.parametrize(
    "path",
    [
        RARE,
        "/events?ordering_key=first-day",
        "/events?recipient=night-batch&type=refund.rare",
        "/inboxes/{agent_id}?status=completed",
        "/search?q=refund",
    ],
)
def test_old_event_is_found_without_a_click(page: Page, agent: Caller, path: str) -> None:
    page.goto(path.format(agent_id=agent.id))
    wait_for_end(page)
    expect(page.locator("main :is(tbody tr, .result-groups li)")).to_contain_text(["refund.rare"])


def test_payloads_of_the_found_events_can_be_shown(page: Page) -> None:
    page.goto(RARE)
    wait_for_end(page)
    page.get_by_role("switch", name="Show payloads").click()
    expect(page.locator("tr.preview")).to_have_count(1)


def test_stop_ends_the_search_until_its_link_is_followed(page: Page) -> None:
    steps: list[Route] = []
    page.route("**/*progress=*", lambda r: steps.append(r) if is_step(r.request) else r.continue_())
    with page.expect_request(is_step):
        page.goto(RARE)
    link = page.get_by_role("link", name="Search older events")
    expect(link).to_be_hidden()
    assert not poll(page)
    page.get_by_role("button", name="Stop search").click()
    expect(link).to_be_focused()
    with page.expect_request_finished(is_step):
        steps[0].continue_()
    assert poll(page)
    expect(page.locator("#search-progress")).to_contain_text("Searched 2 events, back to")
    assert len(steps) == 1
    page.unroute("**/*progress=*")
    link.click()
    expect(page.locator("tbody tr")).to_have_count(1)


def test_failed_step_leaves_the_link(page: Page) -> None:
    page.route("**/*progress=*", lambda route: route.fulfill(status=503))
    page.goto(RARE)
    expect(page.get_by_role("link", name="Search older events")).to_be_visible()


def test_poll_keeps_the_results_and_searches_only_new_events(page: Page, agent: Caller) -> None:
    page.goto(RARE)
    wait_for_end(page)
    are_steps: list[bool] = []
    page.on("request", lambda request: are_steps.append(is_step(request)))
    publish(agent, "refund.rare")
    assert poll(page)
    assert poll(page)
    expect(page.locator("tbody tr")).to_have_count(2)
    assert not any(are_steps)
    publish(agent, "refund.rare", "invoice", "invoice", "invoice")
    assert poll(page)
    expect(page.locator("tbody tr")).to_have_count(3)
    wait_for_end(page)
    assert are_steps.count(True) == 2
