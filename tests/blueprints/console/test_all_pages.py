"""Check the markup, size and CSRF tokens of every page in the URL map."""

from __future__ import annotations

from dataclasses import asdict
from functools import partial
from itertools import pairwise
from typing import Any
from unittest.mock import patch

import pytest
from flask import before_render_template, template_rendered
from sqlalchemy import event

from blueprints.console.inboxes.agent import EVENTS_PER_PAGE
from blueprints.console.inboxes.events import SLOW_WAIT
from restante.models.members import Role
from restante.reporting.stats.series import RANGES
from restante.storage.repeated_select import RepeatedSelect
from tests.blueprints.console.support.browser import Browser, audit_entries, make_member, signed_in
from tests.blueprints.console.support.html import Element
from tests.blueprints.console.support.html_checks import (
    check_markup,
    check_style_size,
    parse_csp,
    transfer_size,
)
from tests.blueprints.console.support.questions import ask, reply
from tests.blueprints.support.administration import change
from tests.blueprints.support.resources import create_resources
from tests.blueprints.support.route_requests import ALL_VERBS
from tests.end_to_end.browser.pages import pages_of
from tests.support.sample_history import write_sample_history
from tests.support.world import World, verbs

pytestmark = pytest.mark.quick

MAX_PAGE_BYTES = 120 * 1024
"""The most that a browser with an empty cache downloads for a page and its assets."""
STANDALONE_PATHS = ("/account", "/device", "/sign-in")
"""Standalone pages, which have their own tests."""


def seed_url_values(world: World) -> dict[str, str]:
    """Seed a tenant and return an example value for each URL variable."""
    home = create_resources(world, "acme", "anna")
    for _ in range(EVENTS_PER_PAGE):
        home.agent.publish(home.agent)
    group = home.admin_service.get("admin/quarantine").json["groups"][0]
    found = {"slug": "main", "signature": group["failure_signature"]}
    return {**asdict(home.ids), **found}


def asset_urls(page: Element) -> list[str]:
    """Return the URLs of the assets that the page loads."""
    found = [item.attributes["href"] for item in page.all("link")]
    found += [item.attributes["src"] for tag in ("script", "img") for item in page.all(tag)]
    found += [item.attributes["href"].partition("#")[0] for item in page.all("use")]
    return sorted(set(found))


def check_polling(world: World, browser: Browser) -> None:
    """Check that a page's poll writes no audit entry."""
    if not browser.page.all("div", id="poll"):
        return
    url, entries = browser.page.one("div", id="poll").attributes["hx-get"], audit_entries(world)
    assert browser.get(url, headers={"HX-Request": "true", "HX-Trigger": "poll"}).status_code == 200
    assert len(audit_entries(world)) == len(entries), url


def check_page(browser: Browser, path: str) -> None:
    page = browser.page
    check_markup(page)
    check_style_size(page)
    assert page.one("head").one("title").text.endswith("· Restante"), path
    assert page.one("html").attributes["lang"] == "en"
    for form in page.all("form"):
        if form.attributes.get("method") == "post":
            assert form.all("input", name="csrf"), (path, form.attributes)
    for part in page:
        if "data-keep" in part.attributes:
            assert part.attributes.get("id"), (path, part.attributes)
    for cell in page.all("table"):
        assert len(cell.all("caption")) == 1, path
    addresses = asset_urls(page)
    assert all(address.startswith("/static/") for address in addresses), path
    size = len(browser.answer.data) + sum(map(transfer_size, addresses))
    assert size <= MAX_PAGE_BYTES, (path, size)
    rules = parse_csp(browser.answer)
    assert rules["default-src"] == "'none'"
    assert "no-store" in browser.answer.headers["Cache-Control"]


@pytest.mark.parametrize("what", ["full", "empty"])
def test_every_tenant_page_passes_the_page_checks(world: World, what: str) -> None:
    full = what == "full"
    ids = seed_url_values(world) if full else {"slug": "main"}
    paths = pages_of(world.app, Role.TENANT_ADMIN, ids)
    if full:
        world.state.database.run(partial(write_sample_history, tenant_id=world.tenants["acme"]))
        chart_paths = ("/overview", f"/inboxes/{ids['agent_id']}/metrics")
        paths += [f"{path}?range={name}" for path in chart_paths for name in RANGES]
    browser, looked_at = signed_in(world, role=Role.TENANT_ADMIN), 0
    for path in paths:
        response = browser.get(path)
        if (
            response.status_code != 200
            or response.mimetype != "text/html"
            or path.startswith(STANDALONE_PATHS)
        ):
            continue
        if not browser.page.all("nav", id="main-nav"):
            continue  # A fragment.
        check_page(browser, path)
        check_polling(world, browser)
        looked_at += 1
    assert looked_at > (25 if full else 12)


def test_every_platform_page_passes_the_page_checks(world: World) -> None:
    browser = signed_in(world, tenant=None, role=Role.PLATFORM_ADMIN)
    paths = [p for p in pages_of(world.app, Role.PLATFORM_ADMIN, {}) if p.startswith("/platform")]
    assert paths
    for path in paths:
        assert browser.get(path).status_code == 200
        check_page(browser, path)


@pytest.mark.slow
def test_templates_run_no_query_and_more_rows_add_no_statement(world: World) -> None:
    def count_statements() -> dict[str, int]:
        counts = {}
        for path in [*pages_of(world.app, Role.TENANT_ADMIN, values), *thread_paths]:
            steps.clear()
            browser.get(path)  # This fills the caches.
            first_count = steps.count("SQL")
            steps.clear()
            browser.get(path)
            assert ("render", "SQL") not in pairwise(steps), path
            # A cache that the first request used may have expired before the second.
            counts[path] = min(first_count, steps.count("SQL"))
        return counts

    def add_rows(*names: str) -> None:
        for name in names:
            admin = create_resources(world, "acme", name).admin_service
            people = world.agent("acme", f"{name}-people", verbs("main"))
            assert change(admin, people, answered_by=["ops@example.com"]).status_code == 200
            for _ in range(2):
                question_id = ask(asker, people, causation_id=task_id, correlation_id=task_id)
            assert reply(browser, question_id).status_code == 303
            failing = world.agent("acme", f"{name}-failing", verbs("main", *ALL_VERBS))
            for _ in range(3):
                asker.publish(failing, type=name, correlation_id=task_id)
            for claimed in failing.claim(limit=2):
                body = {"claim_generation": 1, "reason": name}
                assert (
                    failing.post(f"A/inbox/{claimed['event_id']}/reject", body).status_code == 200
                )
            assert change(admin, failing, max_pending=1).status_code == 200
            make_member(world, email=f"{name}@example.com")

    def note_statement(*_args: object) -> None:
        steps.append("SQL")

    def count_as_one(*args: Any, run: Any = RepeatedSelect.rows_for_each) -> Any:
        before, rows = len(steps), run(*args)
        del steps[before + 1 :]  # Only SQLite, which has no round trips, runs one for each item.
        return rows

    values, steps = seed_url_values(world), list[str]()
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    asker = world.agent("acme", "asker", verbs("main"))
    task_id = asker.publish(asker)[0]["event_id"]
    asker.claim(lease_seconds=43_200)
    thread_paths = [f"/events/{task_id}", f"/conversations?correlation_id={task_id}"]
    assert [browser.get(path).status_code for path in thread_paths] == [200, 200]
    add_rows("second")
    # After this wait, an event's page also reads the audit log. Both counts must include that.
    world.pass_time(SLOW_WAIT.total_seconds())
    event.listen(engine := world.state.database.engine, "before_cursor_execute", note_statement)
    with (
        patch.object(RepeatedSelect, "rows_for_each", count_as_one),
        before_render_template.connected_to(lambda *_, **__: steps.append("render")),
        template_rendered.connected_to(lambda *_, **__: steps.append("done")),
    ):
        few = count_statements()
        add_rows("third", "fourth", "fifth")
        many = count_statements()
    event.remove(engine, "before_cursor_execute", note_statement)
    assert sum(few.values()) > 300
    assert not [(path, few[path], count) for path, count in many.items() if count > few[path]]
