"""Test that input on quarantine forms survives recounts, action switches and Back."""

from __future__ import annotations

import pytest

from restante.members.drafts import DRAFT_LIFETIME, MAX_DRAFTS, Draft, read_draft, save_draft
from restante.members.sessions import resume_session
from tests.blueprints.console.support.browser import Browser, signed_in
from tests.blueprints.console.support.html_checks import check_markup
from tests.blueprints.console.support.pages import read_totals
from tests.blueprints.support.events import quarantine_events
from tests.support.world import Caller, World

REDRIVE, DISCARD = "/quarantine/redrive", "/quarantine/discard"


def switch_action(browser: Browser, action: str, to: str, **typed: str) -> None:
    browser.send(action, to=to, **typed)
    assert browser.answer.status_code == 303
    assert browser.follow().status_code == 200


def test_recount_keeps_the_input(world: World, alice: Caller, bob: Caller) -> None:
    quarantine_events(alice, bob, "x")
    browser = signed_in(world)
    browser.get(f"{REDRIVE}?recipient=alice")
    assert read_totals(browser)["Events to redrive"] == "1"
    quarantine_events(alice, bob, "y")
    assert "Refresh counts" in browser.page.buttons()
    switch_action(browser, REDRIVE, "redrive", audit_reason="it is euros", rollout="now")
    assert read_totals(browser)["Events to redrive"] == "2"
    form = browser.page.form(REDRIVE)
    kept = {name: form[name] for name in ("audit_reason", "rollout", "recipient")}
    assert kept == {"audit_reason": "it is euros", "rollout": "now", "recipient": "alice"}
    check_markup(browser.page)
    browser.send(REDRIVE)
    assert browser.answer.headers["Location"].startswith("/jobs/job_")


def test_switching_action_keeps_the_input(world: World, alice: Caller, bob: Caller) -> None:
    (event, *_) = quarantine_events(alice, bob, "x")
    browser = signed_in(world)
    browser.get(f"{REDRIVE}?event={event}")
    check_markup(browser.page)
    switch_action(browser, REDRIVE, "discard", audit_reason="hopeless", rollout="now")
    assert browser.heading == "Discard 1 event"
    assert browser.page.form(DISCARD)["audit_reason"] == "hopeless"
    switch_action(browser, DISCARD, "redrive")
    form = browser.page.form(REDRIVE)
    assert (form["audit_reason"], form["rollout"], form["event"]) == ("hopeless", "now", event)


def test_rejected_form_has_a_private_expiring_get_url(
    world: World, alice: Caller, bob: Caller
) -> None:
    quarantine_events(alice, bob, "x", "y")
    browser = signed_in(world)
    browser.get(f"{REDRIVE}?all=yes")
    browser.send(REDRIVE, total="0", audit_reason="EUR")
    location = browser.answer.headers["Location"]
    assert "EUR" not in location
    browser.follow()
    assert read_totals(browser)["Events to redrive"] == "2"
    quarantine_events(alice, bob, "z")
    browser.get("/quarantine")
    browser.get(location)  # back
    assert read_totals(browser)["Events to redrive"] == "2", "only the counted events"
    assert browser.page.form(REDRIVE)["audit_reason"] == "EUR"
    other = signed_in(world, email="b@example.com")
    other.get(location)
    assert other.page.form(REDRIVE)["audit_reason"] == "", "a draft is private to its session"
    for bogus in ("x", "00", "é", "0" * 32):
        browser.get(f"{REDRIVE}?all=yes&draft={bogus}")
        assert browser.answer.status_code == 200
        assert browser.page.form(REDRIVE)["audit_reason"] == ""
    world.pass_time(DRAFT_LIFETIME.total_seconds() - 60)
    browser.get("/account")  # Keep the session alive.
    world.pass_time(61)
    browser.get(location)
    assert browser.page.form(REDRIVE)["audit_reason"] == ""


@pytest.mark.slow
@pytest.mark.parametrize("to", ["", "x", "cancel", "../sign-out"])
def test_unknown_switch_target_is_treated_as_a_submit(
    world: World, alice: Caller, bob: Caller, to: str
) -> None:
    quarantine_events(alice, bob, "x")
    browser = signed_in(world)
    browser.get(f"{DISCARD}?all=yes")
    browser.send(DISCARD, to=to, audit_reason="w")
    browser.follow()
    message = browser.page.one("div", role="alert").text
    assert "does not match the number" in message, "it is handled as a submit without the count"


def test_drafts_per_session_are_limited(world: World) -> None:
    browser = signed_in(world)
    token = browser.cookie() or ""
    database = world.state.database

    def kept(number: int) -> str:
        who = database.run(lambda s: resume_session(s, token))
        assert who is not None
        draft = Draft("/x", None, (("audit_reason", str(number)),))
        return database.run(lambda s: save_draft(s, who, draft))

    ids = [kept(number) for number in range(MAX_DRAFTS + 1)]
    who = database.run(lambda s: resume_session(s, token))
    assert who is not None
    found = database.run(lambda s: [read_draft(s, who, item) for item in ids])
    assert [item and item.fields for item in found] == [
        None,
        *(((("audit_reason", str(number)),)) for number in range(1, MAX_DRAFTS + 1)),
    ]
