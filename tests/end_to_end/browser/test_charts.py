"""Test the charts in a browser: values, zoom, live updates, themes and the table without scripts."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Browser, Locator, Page, expect
from sqlalchemy import update

from restante.models.stats import InboxHistory
from tests.end_to_end.browser.navigation import open_tab
from tests.end_to_end.browser.seeded_server import SeededServer, publications, seeded_server, send
from tests.support.databases.per_worker import create_empty

pytestmark = pytest.mark.timeout(300)
AGENT = "night-batch"
CHARTS = 2
"""The agent has had no failures, so the third chart is not drawn."""


@pytest.fixture(scope="module")
def server(worker_folder: Path, worker_name: str) -> Iterator[SeededServer]:
    url = create_empty("sqlite", f"restante_{worker_name}_charts", worker_folder)
    with seeded_server(url, worker_folder, poison=12) as seeded:
        every_status = update(InboxHistory).values(claimed=1, scheduled=2, quarantined=3)
        seeded.run(lambda session: session.execute(every_status))
        yield seeded


@contextmanager
def open_metrics(browser: Browser, server: SeededServer, **options: Any) -> Iterator[Page]:
    """Open an agent's charts of the last hour. Fail on any script error or CSP violation."""
    errors: list[str] = []
    with server.context(browser, viewport={"width": 1280, "height": 900}, **options) as context:
        page = open_tab(context)
        page.on("pageerror", lambda error: errors.append(str(error)))
        page.on("console", lambda message: errors.append(message.text))
        page.goto(f"/inboxes/{server.agents[AGENT].id}/metrics?range=1h")
        yield page
    assert errors == []


def locate_point(chart: Locator, share: float) -> tuple[float, float]:
    """Return the position in the window of a share of the chart's time axis."""
    box = chart.locator(".u-over").bounding_box()
    assert box is not None
    return box["x"] + share * box["width"], box["y"] + box["height"] / 2


def read_row_under_cursor(chart: Locator) -> tuple[list[str], list[str]]:
    """Return the tooltip's values, and the cells of the table row with the same time."""
    time = (chart.locator(".tooltip .meta").text_content() or "").rsplit(" ", 1)[0]
    row = chart.locator("tbody tr", has_text=time)
    return chart.locator(".tooltip b").all_text_contents(), row.locator("td").all_text_contents()


def read_pixels(chart: Locator) -> str:
    return str(chart.locator("canvas").evaluate("canvas => canvas.toDataURL()"))


def test_hover_and_zoom_survive_a_live_update(browser: Browser, server: SeededServer) -> None:
    with open_metrics(browser, server) as page:
        chart = page.locator("#chart-depth")
        page.mouse.move(*locate_point(chart, 0.25))
        page.mouse.down()
        page.mouse.move(*locate_point(chart, 0.5))
        page.mouse.up()
        expect(page.get_by_role("button", name="Reset zoom")).to_have_count(CHARTS)
        shown, expected = read_row_under_cursor(chart)
        assert (shown, len(shown)) == (expected, 4)
        tooltip, url = chart.locator(".tooltip").inner_text(), page.url

        read_at = chart.locator("table").get_attribute("data-now") or ""
        canvas = chart.locator("canvas").element_handle()
        agent = server.agents[AGENT]
        send(agent, publications(agent, "billing", "note", 1))
        expect(chart.locator("table")).not_to_have_attribute("data-now", read_at)
        assert canvas.evaluate("canvas => canvas.isConnected")
        expect(page.locator("canvas")).to_have_count(CHARTS)
        expect(chart.locator(".tooltip")).to_have_text(tooltip, use_inner_text=True)
        assert "#zoom=" in url == page.url

        chart.get_by_role("button", name="Reset zoom").click()
        expect(page.get_by_role("button", name="Reset zoom")).to_have_count(0)


def test_keyboard_touch_theme_and_time_zone(browser: Browser, server: SeededServer) -> None:
    with open_metrics(browser, server, has_touch=True, timezone_id="Asia/Kolkata") as page:
        chart = page.locator("#chart-depth")
        page.touchscreen.tap(*locate_point(chart, 0.5))
        expect(chart.locator(".tooltip")).to_contain_text("UTC")
        tapped = chart.locator(".tooltip .meta").inner_text()
        page.keyboard.press("ArrowLeft")
        expect(chart.locator(".tooltip .meta")).not_to_have_text(tapped)
        expect(chart.locator("[aria-live]")).to_contain_text("Pending")
        page.keyboard.press("+")
        expect(chart.get_by_role("button", name="Reset zoom")).to_be_visible()

        for selector in ("#clock [value=local]", ".themes [value=dark]", ".legend [name=pending]"):
            before = read_pixels(chart)
            if page.locator(selector).first.is_hidden():
                page.locator("#account-menu").click()
            page.locator(selector).first.click()
            page.wait_for_function(
                "before => document.querySelector('canvas').toDataURL() !== before", arg=before
            )
        page.touchscreen.tap(*locate_point(chart, 0.5))
        expect(chart.locator(".tooltip")).to_contain_text("local")
        shown, expected = read_row_under_cursor(chart)
        assert shown == expected[1:], "the hidden line is left out"

        chart.get_by_role("button", name="Show table").click()
        expect(chart.locator("table")).to_be_visible()
        expect(chart.locator("canvas")).to_be_hidden()


def test_tables_are_shown_without_scripts(browser: Browser, server: SeededServer) -> None:
    with open_metrics(browser, server, java_script_enabled=False) as page:
        expect(page.get_by_role("table")).to_have_count(CHARTS)
        assert page.locator("#chart-depth tbody tr").count() in (59, 60)
        page.get_by_role("link", name="7\N{NO-BREAK SPACE}d").click()
        expect(page.locator("#throughput-note")).to_have_text("Per 4 h")
