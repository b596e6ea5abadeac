"""Test the requests that keep a page up to date."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from contextlib import closing
from typing import Any

from restante.context import SessionTimeouts
from tests.blueprints.console.support.browser import signed_in
from tests.support.paths import ROOT
from tests.support.world import World, verbs

TEMPLATES = ROOT / "templates" / "console"


def test_only_a_forms_error_is_swapped_out_of_band() -> None:
    """A poll updates the whole page. htmx would take a marked region out of a form's response."""
    marked = [path.name for path in TEMPLATES.rglob("*.html") if "hx-swap-oob" in path.read_text()]
    assert marked == ["_form_error.html"]


def test_polling_does_not_extend_the_session(world: World) -> None:
    browser, headers = signed_in(world), {"HX-Trigger": "poll", "HX-Request": "true"}
    world.pass_time(SessionTimeouts().idle.total_seconds() / 2)
    assert browser.get("/quarantine", headers=headers).status_code == 200
    world.pass_time(SessionTimeouts().idle.total_seconds() / 2 + 1)
    response = browser.get("/quarantine", headers=headers)
    assert (response.status_code, response.headers["HX-Redirect"]) == (401, "/sign-in")


def test_page_opens_while_another_process_holds_the_write_lock(world: World) -> None:
    browser, bob = signed_in(world), world.agent("acme", "bob", verbs("main"))
    bob.publish(bob)
    with closing(sqlite3.connect(str(world.state.database.engine.url.database))) as other:
        other.execute("BEGIN IMMEDIATE")
        assert browser.get(f"/inboxes/{bob.id}").status_code == 200


def test_inbox_page_reads_the_time_and_the_projects_once(
    world: World, record_statements: Callable[[], Any]
) -> None:
    browser, bob = signed_in(world), world.agent("acme", "bob", verbs("main"))
    for _ in range(3):
        bob.publish(bob)
    bob.claim(limit=1)
    with record_statements() as statements:
        browser.get(f"/inboxes/{bob.id}", headers={"HX-Trigger": "poll", "HX-Request": "true"})
    assert sum("restante_now" in str(sql) and "FROM" not in str(sql) for sql in statements) <= 2
    assert (
        sum("FROM restante_project WHERE" in " ".join(str(sql).split()) for sql in statements) == 1
    )
