"""Test that an agent's page states each fact once."""

from __future__ import annotations

from tests.blueprints.console.support.browser import visit
from tests.support.world import Caller, World


def test_list_shows_the_age_of_a_waiting_event_once(world: World, alice: Caller) -> None:
    alice.publish(alice)
    world.pass_time(101)
    for path in ("/events", f"/inboxes/{alice.id}"):
        row = visit(world, path).page.one("table", **{"class": "events"}).one("tbody").text
        assert row.count("1 min") == 1, row


def test_events_in_progress_are_counted_once(world: World, alice: Caller) -> None:
    alice.publish(alice)
    alice.claim()
    page = visit(world, f"/inboxes/{alice.id}").page
    assert "1 in progress" in page.one("nav", id="states").text.lower()
    assert page.one("nav", **{"class": "tab-pages"}).text == "Events Leases Memory"
