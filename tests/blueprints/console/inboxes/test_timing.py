"""The lists and an event's page show how long the event waited and ran, and what held it back."""

from __future__ import annotations

import re

import pytest

from restante.reporting.inboxes import inbox_changes
from tests.blueprints.console.support.browser import Browser, signed_in
from tests.blueprints.console.support.failures import ERROR
from tests.blueprints.support.events import settle, settle_next
from tests.support.world import Caller, World, verbs


def read_minutes(browser: Browser, agent: Caller, event_id: str, status: str) -> list[str]:
    """Return the durations, without seconds, on which the event's page and both lists agree."""
    found = []
    for path in (
        f"/events/{event_id}",
        f"/events?status={status}",
        f"/inboxes/{agent.id}?status={status}",
    ):
        browser.get(path)
        texts = [span.text for span in browser.page.all("span", **{"class": "duration"})]
        found.append([re.sub(r"\s\d+\ss\b", "", text) for text in texts])
    # In a list, the time of arrival already says how long an event has been waiting.
    assert [text for text in found[0] if not text.startswith("Waiting")] == found[1] == found[2]
    return found[0]


def read_timeline(browser: Browser, event_id: str) -> list[str]:
    browser.get(f"/events/{event_id}")
    return [title.text for title in browser.page.one("section", id="timeline").all("strong")]


def test_durations_leave_out_the_schedule_and_retry_delays(world: World, alice: Caller) -> None:
    event_id = alice.publish(alice, delay_seconds=60)[0]["event_id"]
    reader = (signed_in(world), alice, event_id)
    assert read_minutes(*reader, "scheduled") == []
    world.pass_time(180)
    alice.get("A/inbox")
    assert read_minutes(*reader, "pending") == ["Waiting 2 min"]
    (event,) = alice.claim(lease_seconds=300)
    world.pass_time(60)
    assert read_minutes(*reader, "claimed") == ["Waited 2 min", "Running 1 min"]
    settle(alice, event, "release", error=ERROR, delay_seconds=30)
    world.pass_time(60)
    assert read_minutes(*reader, "pending") == ["Waited 2 min", "Last ran 1 min", "Total 4 min"]
    (event,) = alice.claim(lease_seconds=300)
    world.pass_time(180)
    settle(alice, event, "ack")
    world.pass_time(60)
    assert read_minutes(*reader, "completed") == ["Waited 2 min", "Last ran 3 min", "Total 7 min"]


def test_durations_end_with_quarantine_and_cancellation(world: World, alice: Caller) -> None:
    rejected, cancelled = (alice.publish(alice)[0]["event_id"] for _ in range(2))
    browser = signed_in(world)
    world.pass_time(60)
    (event,) = alice.claim(limit=1, lease_seconds=300)
    world.pass_time(120)
    settle(alice, event, "reject", reason="no")
    browser.post(f"/events/{cancelled}/cancel", {"csrf": browser.token()})
    world.pass_time(120)
    assert read_minutes(browser, alice, rejected, "quarantined") == ["Waited 1 min", "Ran 2 min"]
    assert read_minutes(browser, alice, cancelled, "cancelled") == ["Waited 3 min"]


def test_timeline_shows_the_inbox_changes_during_the_wait(
    world: World, alice: Caller, bob: Caller, admin: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    def switch(agent: Caller, *actions: str) -> None:
        for action in actions:
            world.pass_time(2)
            admin.post(f"/inboxes/{action}", {"csrf": admin.token(), "agent": agent.id})
            world.pass_time(2)

    service = world.service("acme", "granter", ["tenant:grants:write"])
    switch(alice, "pause", "resume", "pause")
    slow = bob.publish(alice)[0]["event_id"]
    switch(bob, "pause", "resume")
    scopes = {"grants": [*verbs("main"), *verbs("other", "claim")]}
    assert service.call("PUT", f"admin/agents/{alice.id}/grants", json=scopes).status_code == 200
    switch(alice, "resume")
    settle_next(alice, "ack")
    switch(alice, "pause", "resume")
    unaffected = bob.publish(alice)[0]["event_id"]
    world.pass_time(5)
    settle_next(alice, "ack")

    assert read_timeline(admin, unaffected) == ["Published", "First claimed", "Completed"]
    assert read_timeline(admin, slow) == [
        *("Inbox paused", "Published", "Scopes changed", "Inbox resumed"),
        *("First claimed", "Completed"),
    ]
    assert "by granter" in admin.page.text
    monkeypatch.setattr(inbox_changes, "MAX_CHANGES", 1)
    assert read_timeline(admin, slow)[:2] == ["Published", "Inbox resumed"]
