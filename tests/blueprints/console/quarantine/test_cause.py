"""Test the summary at the top of a cause's page."""

from __future__ import annotations

import pytest

from restante.models.members import Role
from tests.blueprints.console.support.browser import Browser, actions, signed_in
from tests.blueprints.support.events import quarantine_events
from tests.support.world import Caller, World

pytestmark = pytest.mark.quick


def open_cause(browser: Browser) -> str:
    browser.get("/quarantine")
    path = browser.page.one("ol", **{"class": "panel causes"}).one("h2").one("a").attributes["href"]
    browser.get(path)
    return path


def test_cause_shows_its_error_inboxes_and_senders(
    world: World, alice: Caller, bob: Caller
) -> None:
    quarantine_events(alice, bob, "line 1\nKeyError: 'a'", "line 1\nKeyError: 'a'")
    quarantine_events(bob, alice, "line 1\nKeyError: 'a'")
    browser = signed_in(world)
    open_cause(browser)
    assert browser.page.one("pre").raw == "line 1\nKeyError: 'a'"
    inboxes, senders = (item.text for item in browser.page.all("ul", **{"class": "shares"}))
    assert inboxes == "alice Never connected 2 events bob Never connected 1 event"
    assert senders == "bob 2 events alice 1 event"


def test_similar_errors_are_mentioned_only_if_messages_differ(
    world: World, alice: Caller, bob: Caller
) -> None:
    browser = signed_in(world)
    quarantine_events(alice, bob, "no row 503", "no row 503")
    assert "similar errors" not in browser.get("/quarantine").text
    quarantine_events(alice, bob, "no row 502")
    assert "and similar errors" in browser.get("/quarantine").text


def test_sample_payload_is_audited_and_redacted(world: World, alice: Caller, bob: Caller) -> None:
    admin = signed_in(world, role=Role.TENANT_ADMIN, email="admin@example.com")
    admin.get("/settings")
    admin.send("/settings", redacted_paths="/card")
    bob.publish(alice, payload={"note": "plum", "card": "4111x"})
    (event,) = alice.claim()
    alice.post(f"A/inbox/{event['event_id']}/reject", {"claim_generation": 1, "reason": "bad"})
    browser = signed_in(world)
    path = open_cause(browser)
    assert "plum" not in browser.answer.text
    shown = browser.send(f"{path}#sample").text
    assert ("plum" in shown, "4111x" in shown) == (True, False)
    assert actions(world).count(("payload.read", "done")) == 1
