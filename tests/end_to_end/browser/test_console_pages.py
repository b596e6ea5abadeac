"""Test every console page in a browser for accessibility and CSP violations.

The pages come from the URL map, so new pages are tested automatically.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser

from restante.models.members import Role
from tests.blueprints.console.support.resources import latest_entry_id
from tests.end_to_end.browser.accessibility import find_problems, overflow_pixels
from tests.end_to_end.browser.navigation import open_tab, press
from tests.end_to_end.browser.pages import pages_of
from tests.end_to_end.browser.seeded_conversation import CORRELATION_ID
from tests.end_to_end.browser.seeded_server import TENANT, SeededServer, seeded_server
from tests.support.databases.per_worker import create_empty
from tests.support.databases.session import known_url
from tests.support.programs.axe_core import script
from tests.support.programs.unavailable import skip_if_unavailable

pytestmark = [
    pytest.mark.version_matrix(
        reason="repeats the pages of a large tenant for each theme and width"
    ),
    pytest.mark.timeout(400),
]
SHARDS = 4
"""The pages are split among this many tests, so that each ends well before its timeout."""
DOCS = (
    *(
        "/docs",
        "/docs/how-to/write-an-agent",
        "/docs/explanation/limitations",
        "/docs/search?q=lease",
    ),
    *("/problems", "/problems/stale-claim"),
)


@pytest.fixture(scope="module")
def server(worker_folder: Path, worker_name: str) -> Iterator[SeededServer]:
    """A seeded server, on MySQL if available."""
    kind = next(one for one in ("mysql", "mariadb", "sqlite") if one == "sqlite" or known_url(one))
    url = create_empty(kind, f"restante_{worker_name}_pages", worker_folder)
    with seeded_server(url, worker_folder) as seeded:
        seeded.ids["member_id"] = seeded.members[Role.OPERATOR].public_id
        seeded.ids["entry_id"] = latest_entry_id(seeded.world, TENANT)
        yield seeded


@pytest.fixture(scope="module")
def axe() -> str:
    return skip_if_unavailable(script)


@pytest.mark.parametrize("shard", range(SHARDS))
def test_pages_pass_axe_and_do_not_overflow(
    browser: Browser, server: SeededServer, axe: str, shard: int
) -> None:
    faults: list[str] = []
    for role, mine in ((Role.TENANT_ADMIN, True), (Role.PLATFORM_ADMIN, False)):
        context = server.context(browser, role)
        page = open_tab(context)
        page.add_init_script(axe)
        page.on("console", lambda message, found=faults: found.append(message.text))
        page.on("pageerror", lambda error, found=faults: found.append(str(error)))
        paths = [
            path
            for path in pages_of(server.world.app, role, server.ids)
            if path.startswith("/platform") is not mine
        ]
        assert len(paths) > (10 if mine else 1)
        paths += DOCS if mine else ()
        if mine:
            paths.append(f"/conversations?correlation_id={CORRELATION_ID}")
            paths.append(f"/events/{server.ids['failed_event_id']}")
            paths += ["/search?q=invoice", "/events?type=invoice.reconcile"]
        for path in paths[shard::SHARDS]:
            response = page.goto(path)
            assert response is not None
            if response.status != 200 or "text/html" not in response.headers["content-type"]:
                continue  # a file, or a step that wants something first
            faults += [f"{path} {fault}" for fault in find_problems(page)]
        context.close()
    assert not faults, "\n".join(faults)


def test_sidebar_collapses_and_content_width_is_capped(
    browser: Browser, server: SeededServer
) -> None:
    context = server.context(browser, viewport={"width": 900, "height": 900})
    page = context.new_page()
    page.goto("/overview")
    for width, rail, sheet in (
        (900, 64, 836),
        (1180, 64, 1116),
        (1440, 224, 1216),
        (3840, 224, 1824),
    ):
        page.set_viewport_size({"width": width, "height": 900})
        found = page.evaluate(
            "[...document.querySelectorAll('.sidebar, .main')].map(one => one.getBoundingClientRect().width)"
        )
        assert found == [rail, sheet], width
        assert overflow_pixels(page) == 0
        for place in ("Overview", "Settings"):
            assert page.get_by_role("link", name=place, exact=True).is_visible()
        page.locator("#account-menu").click()
        for action in ("Sign out", "Dark"):
            page.get_by_role("button", name=action).click(trial=True)
        page.keyboard.press("Escape")
    page.set_viewport_size({"width": 360, "height": 900})
    find = page.locator("#find")  # an icon, until it is used
    small = find.bounding_box()
    find.focus()
    large = find.bounding_box()
    assert small is not None
    assert large is not None
    assert small["width"] <= 44
    assert large["width"] >= 300
    context.close()


def test_redrive_form_survives_back_and_submits_on_enter(
    browser: Browser, server: SeededServer
) -> None:
    context = server.context(browser, Role.TENANT_ADMIN, java_script_enabled=False)
    page = open_tab(context)
    page.goto("/quarantine/redrive?all=yes")
    page.get_by_label("Reason").fill("it is always euros")
    page.get_by_role("button", name="Refresh counts").click()
    page.locator("a[href^='/events/evt_']").click()
    assert "/events/evt_" in page.url
    page.go_back()
    assert page.get_by_label("Reason").input_value() == "it is always euros"
    page.get_by_role("button", name="Discard", exact=True).click()
    assert page.get_by_label("Reason").input_value() == "it is always euros"
    page.get_by_label("to confirm").fill("0")
    page.get_by_label("to confirm").press("Enter")
    page.wait_for_load_state()
    assert "Nothing was changed" in page.locator("#error").inner_text()
    context.close()


def test_form_state_survives_theme_change_and_history_navigation(
    browser: Browser, server: SeededServer
) -> None:
    context = server.context(browser, Role.TENANT_ADMIN)
    page = open_tab(context)
    page.goto("/quarantine/redrive?all=yes")
    page.get_by_label("Reason").fill("half a reason")
    page.locator("#account-menu").click()
    press(page, "Dark")
    page.locator("html[data-theme=dark]").wait_for()
    assert page.get_by_label("Reason").input_value() == "half a reason"
    assert page.url.endswith("/quarantine/redrive?all=yes")
    press(page, "System")
    page.locator("html:not([data-theme])").wait_for()
    page.get_by_role("button", name="Refresh counts").click()
    page.wait_for_url("**/redrive?*draft=*")
    there = page.url
    assert "all=yes" in there
    page.go_back()
    assert page.url.endswith("/quarantine/redrive?all=yes")
    page.go_forward()
    assert (page.url, page.get_by_label("Reason").input_value()) == (there, "half a reason")
    context.close()
