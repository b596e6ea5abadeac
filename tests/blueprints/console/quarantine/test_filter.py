"""Test empty selections, invalid filters and recounts in quarantine."""

from __future__ import annotations

import pytest

from restante.models.members import Role
from tests.blueprints.console.support.browser import audit_entries, signed_in
from tests.blueprints.support.events import quarantine_events
from tests.support.world import Caller, World

REDRIVE, DISCARD = (f"/quarantine/{what}" for what in ("redrive", "discard"))


@pytest.mark.parametrize("action", [REDRIVE, DISCARD])
def test_empty_selection_returns_422(world: World, alice: Caller, bob: Caller, action: str) -> None:
    ids = quarantine_events(alice, bob, "x", "y")
    browser = signed_in(world)
    browser.get("/quarantine/events?recipient=alice&since=24h")
    form = browser.page.form(REDRIVE)
    sent = {name: text for name, text in form.items() if name != "event"}
    assert browser.get(action, query_string=sent).status_code == 422
    assert browser.heading == "No events selected"
    (back,) = [a for a in browser.page.all("a") if a.text == "Back to the list"]
    assert back.attributes["href"] == "/quarantine/events?recipient=alice&since=24h"
    assert browser.get(action, query_string={**sent, "event": ids[:1]}).status_code == 200
    assert " 1 event" in browser.heading


@pytest.mark.parametrize("wrong", ["until=bogus", "since=bogus", "hours=5"])
def test_invalid_filter_is_reported_and_matches_nothing(
    world: World, alice: Caller, bob: Caller, wrong: str
) -> None:
    (event,) = quarantine_events(alice, bob, "x")
    browser = signed_in(world)
    name, _, value = wrong.partition("=")
    for path in ("/quarantine", "/quarantine/events"):
        assert browser.get(f"{path}?{wrong}").status_code == 200
        message = browser.page.one("div", role="alert").text
        assert message.startswith(f"{name.capitalize()}: ")
        assert message.endswith("Correct the filter to see results. Clear filters")
        assert "Quarantine is empty" not in browser.page.text
        shown = [a for a in browser.page.all("a") if event in a.attributes["href"]]
        assert shown == browser.page.all("ol", **{"class": "panel causes"}) == []
    for action in (REDRIVE, DISCARD, f"/quarantine/causes/{'0' * 32}"):
        assert browser.get(f"{action}?{wrong}").status_code == 422, action
        assert f"{name.capitalize()}: " in browser.page.text
    form = {"csrf": browser.token(), "audit_reason": "w", "total": "1", "matched": "1", name: value}
    assert browser.post(REDRIVE, form).status_code == 422
    assert alice.get(f"A/inbox/{event}").json["status"] == "quarantined"


@pytest.mark.parametrize("action", [REDRIVE, DISCARD])
def test_recount_keeps_the_reason(world: World, alice: Caller, bob: Caller, action: str) -> None:
    quarantine_events(alice, bob, "x")
    browser = signed_in(world)
    browser.get(f"{action}?recipient=alice")
    quarantine_events(alice, bob, "y")
    assert "Refresh counts" in browser.page.buttons()
    browser.send(action, to=action.rpartition("/")[2], audit_reason="as agreed")
    assert browser.answer.status_code == 303
    assert browser.follow().status_code == 200
    assert " 2 events" in browser.heading
    assert browser.page.form(action)["audit_reason"] == "as agreed"


def test_refused_request_is_audited_with_its_full_path(world: World) -> None:
    reader = signed_in(world, role=Role.OPERATOR)
    path = f"/callbacks/cb_{'0' * 32}/secret"
    assert reader.post(path, {"csrf": reader.token()}).status_code == 403
    reason = audit_entries(world)[-1].reason or ""
    assert path in reason
    assert "[removed]" not in reason
    assert "approve" in reason
