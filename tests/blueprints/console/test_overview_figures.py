"""Test the overview with very deep inboxes and removed agents."""

from __future__ import annotations

import pytest

from restante.models.members import Role
from restante.reporting.inboxes.backlogs import LONG_WAIT
from tests.blueprints.console.support.browser import signed_in
from tests.blueprints.console.support.pages import alert_titles, figures
from tests.blueprints.support.events import try_settle
from tests.support.world import Caller, World


def test_total_is_exact_beyond_the_cap_of_an_inbox(
    world: World, alice: Caller, bob: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("restante.reporting.inboxes.overviews.INBOX_COUNT_CAP", 3)
    browser = signed_in(world)
    for _ in range(3):
        bob.publish(alice)
    alice.publish(bob)
    browser.get("/overview")
    assert figures(browser)["Pending"] == "4"
    for _ in range(5):
        bob.publish(alice)
    browser.get("/overview")
    assert figures(browser)["Pending"] == "9"


def test_events_of_removed_agents_raise_no_alerts(world: World, alice: Caller, bob: Caller) -> None:
    alice.publish(bob)
    alice.publish(bob)
    bob.claim(limit=1, lease_seconds=30)
    world.pass_time(LONG_WAIT.total_seconds())
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    browser.get("/overview")
    assert alert_titles(browser) == ["bob is offline and has pending events"]
    browser.get(f"/inboxes/{bob.id}/remove")
    browser.send(f"/inboxes/{bob.id}/remove", audit_reason="gone", typed="bob")
    assert browser.answer.status_code == 303
    browser.get("/overview")
    assert alert_titles(browser) == []
    assert figures(browser)["Pending"] != "0"


def test_capped_count_of_retries_is_shown_as_a_minimum(
    world: World, alice: Caller, bob: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("restante.reporting.inboxes.backlogs.SCAN_LIMIT", 2)
    for _ in range(3):
        alice.publish(bob)
    for event in bob.claim():
        try_settle(bob, event, "release", error={"code": "broken", "message": "It broke."})
    browser = signed_in(world)
    browser.get("/overview")
    assert figures(browser)["Retrying"] == "2+"
