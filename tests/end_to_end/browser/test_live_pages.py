"""Check that every page that says "Live" shows the same facts as a reload.

The pages come from the URL map. The server runs no background jobs and its clock stands still, so
nothing changes between a poll and the reload that it is compared with.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import UTC, datetime
from difflib import unified_diff
from pathlib import Path
from threading import Thread
from typing import Any
from unittest.mock import patch
from urllib.parse import urlsplit

import pytest
from flask import Response, request, request_finished, template_rendered
from jinja2 import Template
from playwright.sync_api import Browser, Page
from werkzeug.serving import make_server

from restante.models.members import Role
from tests.blueprints.console.support.resources import latest_entry_id
from tests.end_to_end.browser.live_changes import add_activity, end_everything
from tests.end_to_end.browser.navigation import open_tab
from tests.end_to_end.browser.pages import pages_of
from tests.end_to_end.browser.polling import pause_timers, poll
from tests.end_to_end.browser.seeded_conversation import CORRELATION_ID
from tests.end_to_end.browser.seeded_server import TENANT, SeededServer, seeded_world
from tests.support.paths import ROOT

pytestmark = pytest.mark.timeout(900)

_READ_FACTS = """() => [
  document.title,
  document.querySelector("[data-poll-status]:not([hidden])")?.dataset.pollStatus ?? "not live",
  ...[...document.querySelectorAll("#main-nav, .crumbs, main")].flatMap((part) =>
    part.innerText.split("\\n")),
  ...[...document.querySelectorAll("link, script, main :is(a, form, use)")].map((element) =>
    ["href", "src", "action"].map((name) => element.getAttribute(name)).join(" ")),
  // A poll keeps a form's key, and the values that the member first saw.
  ...[...document.querySelectorAll("main :is(input, textarea, select, button)")].filter(
    (field) => !["form_key", "shown_values"].includes(field.name)).map(
    (field) => [field.name, field.value, field.checked, field.disabled].join(" ")),
  `${document.querySelectorAll("canvas").length} charts`,
]"""


def cache_assets(_app: Any, response: Response) -> None:
    """Save some thousand requests, with which the reloads would revalidate styles and scripts."""
    if request.endpoint == "static":
        response.headers["Cache-Control"] = "max-age=3600"


@pytest.fixture
def server(tmp_path: Path) -> Iterator[SeededServer]:
    with seeded_world(f"sqlite:///{tmp_path}/live.db", tmp_path, poison=3) as seeded:
        seeded.ids["member_id"] = seeded.members[Role.OPERATOR].public_id
        seeded.ids["entry_id"] = latest_entry_id(seeded.world, TENANT)
        # The first callback would be deleted with its agent.
        seeded.ids["callback_id"] = seeded.ids["unwanted"]
        request_finished.connect(cache_assets, seeded.world.app)
        port = urlsplit(seeded.url).port or 0
        http = make_server("127.0.0.1", port, seeded.world.app, threaded=True)
        Thread(target=http.serve_forever, daemon=True).start()
        with patch("restante.storage.clock.datetime", wraps=datetime) as clock:
            clock.now.return_value = datetime.now(UTC)
            yield seeded
        http.shutdown()


def list_live_templates() -> set[str]:
    """Return the names of the page templates that poll, or whose parent does."""
    folder = ROOT / "templates"
    texts = {str(path.relative_to(folder)): path.read_text() for path in folder.rglob("*.html")}
    parents = {
        name: found[1]
        for name, text in texts.items()
        if (found := re.search(r"extends '(.+?)'", text))
    }

    def polls(name: str) -> bool:
        return 'id="poll"' in texts[name] or (name in parents and polls(parents[name]))

    return set(filter(polls, texts)) - set(parents.values())


def open_live_pages(browser: Browser, server: SeededServer) -> list[Page]:
    """Open a tab for each page that polls, and check that no such template is left out."""
    ids, pages = server.ids, []
    paths = {
        Role.PLATFORM_ADMIN: pages_of(server.world.app, Role.PLATFORM_ADMIN, ids),
        Role.TENANT_ADMIN: [
            *pages_of(server.world.app, Role.TENANT_ADMIN, ids),
            f"/conversations?correlation_id={CORRELATION_ID}",
            f"/events?selected={ids['event_id']}",
            f"/events/{ids['failed_event_id']}",
            f"/callbacks/{ids['unverified_callback']}",
        ],
    }
    rendered: list[str | None] = []
    covered: set[str | None] = set()

    def record(_app: Any, template: Template, **_: Any) -> None:
        rendered.append(template.name)

    with template_rendered.connected_to(record):
        for role, candidates in paths.items():
            context = server.context(browser, role)
            pause_timers(context)
            for path in candidates:
                if 'id="poll"' in context.request.get(path, max_redirects=0).text():
                    covered.add(rendered[-1])
                    pages.append(open_tab(context))
                    pages[-1].goto(path)
    assert covered == list_live_templates()
    return pages


def test_every_live_page_shows_the_same_facts_as_a_reload(
    browser: Browser, server: SeededServer
) -> None:
    pages = open_live_pages(browser, server)
    unchanged, problems = {page.url for page in pages}, list[str]()
    for page in pages:
        page.on("pageerror", lambda error: problems.append(str(error)))
    for change in (add_activity, end_everything):
        change(server)
        for page in pages:
            before = page.inner_text("main")
            assert poll(page), page.url
            polled = page.evaluate(_READ_FACTS)
            page.reload()
            problems += unified_diff(
                polled, page.evaluate(_READ_FACTS), page.url, change.__name__, n=0
            )
            if page.inner_text("main") != before:
                unchanged.discard(page.url)
    assert not problems, "\n".join(problems)
    assert not unchanged, "Change the data of these pages in live_changes.py."
