"""Test the labels, notices and buttons on quarantine pages."""

from __future__ import annotations

import pytest

from tests.blueprints.console.support.browser import signed_in
from tests.blueprints.console.support.pages import DISCARD, REDRIVE, links
from tests.blueprints.support.administration import run_bulk_jobs
from tests.blueprints.support.events import quarantine_events
from tests.support.world import Caller, World


def test_dry_run_shows_readable_cause_and_first_event(
    world: World, alice: Caller, bob: Caller
) -> None:
    ids = quarantine_events(alice, bob, "E_SCHEMA: no field", "E_SCHEMA: no field", "else")
    sequence = alice.get(f"A/inbox/{ids[0]}").json["sequence_number"]
    browser = signed_in(world)
    browser.get("/quarantine")
    for action in (REDRIVE, DISCARD):
        browser.get(links(browser, action)[0])
        head = browser.page.all("div", **{"class": "head"})[0]
        assert "no field" in head.text
        assert "Type note" in head.text
        assert "Quarantined before" in head.text
        cause = browser.page.form(action)["failure_signature"]
        assert cause not in browser.page.text
        if action == REDRIVE:
            (first,) = [a for a in browser.page.all("a") if a.attributes["href"].endswith(ids[0])]
            assert first.text == f"alice #{sequence}"
        browser.get("/quarantine")


@pytest.mark.parametrize("action", [REDRIVE, DISCARD])
def test_empty_match_shows_no_form(world: World, action: str) -> None:
    """An unknown cause returns 404, and an empty quarantine returns 200."""
    browser = signed_in(world)
    for query, status in (
        (f"?failure_signature={'0' * 32}", 404),
        ("?all=yes", 200),
    ):
        assert browser.get(f"{action}{query}").status_code == status
        expected = "Quarantine is empty" if status == 200 else "No matching events in quarantine"
        assert browser.heading == expected
        assert browser.page.all("form", action=action) == []


def test_lists_truncate_errors_and_have_no_danger_buttons(
    world: World, alice: Caller, bob: Caller
) -> None:
    """Only a cause's own page has a danger button. The full error is in the title attribute."""
    error = "E_LONG: " + "word " * 80 + "end"
    quarantine_events(alice, bob, error, "else")
    browser, causes = signed_in(world), [""]
    for path, red in (("/quarantine", 0), ("/quarantine/events", 0), (None, 1)):
        browser.get(path or causes[0])
        if path == "/quarantine":
            causes = links(browser, "/quarantine/causes/")
            titles = [item.attributes.get("title", "") for item in browser.page.all("a")]
            assert any(title.endswith("end") for title in titles)
        tags = [item for tag in ("a", "button") for item in browser.page.one("main").all(tag)]
        assert sum("danger" in item.attributes.get("class", "") for item in tags) == red, path
        if path == "/quarantine/events":
            cells = browser.page.all("td", **{"class": "truncate error"})
            assert any(item.attributes["title"].endswith("end") for item in cells)


def test_pages_warn_about_an_overlapping_running_job(
    world: World, alice: Caller, bob: Caller
) -> None:
    quarantine_events(
        alice, bob, "E_SCHEMA: no field", "E_SCHEMA: no field", "E_SCHEMA: no field", "else"
    )
    browser = signed_in(world)
    browser.get("/quarantine")
    orders = [links(browser, REDRIVE)[0], f"{DISCARD}?all=yes"]
    rest = links(browser, DISCARD)[1]
    cause = links(browser, "/quarantine/causes/")[0]
    browser.get(orders[0])
    assert "already includes" not in browser.page.text
    browser.send(REDRIVE, audit_reason="fixed", rollout="canary")
    job = browser.answer.headers["Location"]
    run_bulk_jobs(world)
    for address in (*orders, cause):
        browser.get(address)
        note = browser.page.one("div", **{"class": "alert amber"})
        assert "A running redrive job already includes 2 of these events." in note.text
        assert links(browser, "/jobs/") == [job]
    browser.get(rest)
    assert browser.page.all("div", **{"class": "alert amber"}) == []
    browser.get("/quarantine")
    assert "Redrive 3 events: E_SCHEMA" in browser.page.one("div", id="running").text
    assert "2 queued in the redrive job started" in browser.page.one("div", id="causes").text
    assert links(browser, job) == [job, f"{job}#stop", job]
    browser.get(job)
    assert "Remaining events by cause E_SCHEMA no field 2" in browser.page.one("main").text
