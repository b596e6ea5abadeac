"""Test that the charts' legends fit, and that a poll can add and remove their series."""

from __future__ import annotations

from collections.abc import Iterator
from threading import Thread
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import Browser, Page, expect
from sqlalchemy import update
from werkzeug.serving import make_server

from restante.models.stats import InboxHistory, TenantHistory
from tests.end_to_end.browser.navigation import open_tab
from tests.end_to_end.browser.polling import pause_timers, poll
from tests.end_to_end.browser.seeded_server import SeededServer, seeded_world

pytestmark = pytest.mark.timeout(300)
FAILURES = (
    "failed_attempts",
    "lease_expirations",
    "webhook_errors",
    "newly_quarantined",
    "expired",
)
_LIST_CLIPPED = """() => [...document.querySelectorAll(".legend > *, .stats dd")].filter((item) => {
  const box = item.getBoundingClientRect(), panel = item.closest(".panel, .stats").getBoundingClientRect();
  const isOutside = box.left < panel.left || box.right > panel.right || box.bottom > panel.bottom;
  return isOutside || item.scrollWidth > item.clientWidth + 1;
}).map((item) => item.innerText)"""


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SeededServer]:
    """Serve the console without its background jobs, which would add failures to the history."""
    folder = tmp_path_factory.mktemp("legends")
    with seeded_world(f"sqlite:///{folder}/legends.db", folder, poison=3) as seeded:
        port = urlsplit(seeded.url).port or 0
        http = make_server("127.0.0.1", port, seeded.world.app, threaded=True)
        Thread(target=http.serve_forever, daemon=True).start()
        yield seeded
        http.shutdown()


def set_failures(server: SeededServer, **counts: int) -> None:
    """Set the failures of every slot of the history. The other kinds of failure become zero."""
    values = dict.fromkeys(FAILURES, 0) | counts
    server.run(
        lambda s: [s.execute(update(t).values(values)) for t in (TenantHistory, InboxHistory)]
    )


def read_tooltip(page: Page) -> list[str]:
    """Return the lines of the Failures chart's tooltip for an old step."""
    page.locator("#chart-failures .plot").press("Home")
    lines = page.locator("#chart-failures .tooltip div:not(.meta)").all_text_contents()
    return [line.strip() for line in lines]


@pytest.mark.parametrize("width", [1440, 1024, 390])
def test_no_legend_or_tile_is_cut_off(browser: Browser, server: SeededServer, width: int) -> None:
    set_failures(server, **dict.fromkeys(FAILURES, 12_345))
    agent_path = f"/inboxes/{server.agents['night-batch'].id}"
    with server.context(browser, viewport={"width": width, "height": 900}) as context:
        page = open_tab(context)
        small = 1 if width > 390 else 0  # A phone hides the chart above an agent's events.
        for path, legends in (("/overview", 4), (f"{agent_path}/metrics", 3), (agent_path, small)):
            page.goto(path)
            expect(page.locator(".legend:visible")).to_have_count(legends)
            assert page.evaluate(_LIST_CLIPPED) == [], path


def test_poll_adds_and_removes_series(browser: Browser, server: SeededServer) -> None:
    set_failures(server)
    errors: list[str] = []
    with server.context(browser) as context:
        pause_timers(context)
        page = open_tab(context)
        page.on("pageerror", lambda error: errors.append(str(error)))
        page.goto("/overview?range=1h")
        chart = page.locator("#chart-failures")
        expect(chart.get_by_text("No failures")).to_be_visible()
        for counts, lines in (
            ({"expired": 2}, ["Expired events 2"]),
            ({"failed_attempts": 7, "expired": 2}, ["Failed attempts 7", "Expired events 2"]),
            ({"webhook_errors": 3}, ["Callback errors 3"]),
        ):
            set_failures(server, **counts)
            assert poll(page)
            assert read_tooltip(page) == lines
            # The plot has one cursor point for each of its lines.
            expect(chart.locator(".u-cursor-pt")).to_have_count(len(lines))
        set_failures(server)
        assert poll(page)
        expect(chart.get_by_text("No failures")).to_be_visible()
        expect(chart.locator("canvas")).to_have_count(0)
    assert errors == []


def test_selected_table_keeps_its_columns(browser: Browser, server: SeededServer) -> None:
    set_failures(server, expired=2)
    with server.context(browser) as context:
        pause_timers(context)
        page = open_tab(context)
        page.goto("/overview?range=1h")
        chart = page.locator("#chart-failures")
        chart.get_by_role("button", name="Show table").click()
        chart.locator("td").first.select_text()
        set_failures(server, failed_attempts=7, expired=2)
        assert poll(page)
        assert chart.locator("thead th").all_text_contents()[1:] == ["Expired events"]
