"""Test the list of events that wait for a retry, and the forms that retry them."""

from __future__ import annotations

import pytest

from blueprints.console.inboxes import leases, listing
from tests.blueprints.console.support.browser import Browser, actions, signed_in
from tests.blueprints.console.support.failures import ERROR, release_all
from tests.blueprints.console.support.html_checks import check_markup
from tests.support.world import Caller, World, verbs


def open_list(world: World, agent: Caller) -> Browser:
    browser = signed_in(world)
    browser.get(f"/inboxes/{agent.id}?status=pending&retrying=yes")
    return browser


def test_waiting_event_is_listed_with_its_error_and_retried(
    world: World, alice: Caller, bob: Caller
) -> None:
    bob.publish(alice)
    (event_id,) = release_all(alice, error=ERROR)
    bob.publish(alice, type="never_claimed")
    browser = open_list(world, alice)
    check_markup(browser.page)
    for text in ("1 event is waiting", *ERROR.values(), "1 of 5 attempts", "Next attempt in"):
        assert text in browser.page.text
    assert "never_claimed" not in browser.page.text
    browser.send(f"/events/{event_id}/deliver")
    assert event_id in release_all(alice)


def test_next_page_keeps_the_filter(
    world: World, alice: Caller, bob: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listing, "EVENTS_PER_PAGE", 1)
    for name in ("older_event", "newer_event"):
        bob.publish(alice, type=name)
    release_all(alice, error=ERROR)
    browser = open_list(world, alice)
    browser.get(next(a for a in browser.page.all("a") if "Next" in a.text).attributes["href"])
    assert "older_event" in browser.page.text
    assert ERROR["code"] in browser.page.text


def test_retry_all_ends_only_the_delays_of_failures(
    world: World, alice: Caller, bob: Caller
) -> None:
    bob.publish(alice, type="postponed")
    release_all(alice, error=ERROR, delay_seconds=0)
    release_all(alice)
    bob.publish(alice, delay_seconds=3600)
    for _ in range(2):
        bob.publish(alice, ordering_key="k")
    (head,) = release_all(alice, error=ERROR)
    alice.publish(bob)
    release_all(bob, error=ERROR)
    browser, action = open_list(world, alice), f"/inboxes/{alice.id}/retry"
    form = browser.page.form(action)
    browser.post(action, form)
    browser.follow()
    assert "1 event can be claimed again." in browser.page.text
    assert (release_all(alice, error=ERROR), bob.claim()) == ([head], [])
    assert browser.post(action, form).status_code == 303
    assert (actions(world).count(("event.deliver", "done")), alice.claim()) == (1, [])
    browser.get(f"/events/{head}")
    assert "Delivered early by " in browser.page.text


def test_retry_all_works_in_bounded_steps(
    world: World, alice: Caller, bob: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leases, "EVENTS_PER_TRANSACTION", 2)
    monkeypatch.setattr(leases, "EVENTS_PER_REQUEST", 4)
    for _ in range(5):
        bob.publish(alice)
    release_all(alice, error=ERROR)
    browser = open_list(world, alice)
    for count, has_more in ((4, True), (1, False)):
        browser.send(f"/inboxes/{alice.id}/retry")
        browser.follow()
        assert (len(alice.claim()), "to continue" in browser.page.text) == (count, has_more)
    assert actions(world).count(("event.deliver", "done")) == 3


def test_retry_all_rejects_other_tenants_and_bad_forms(
    world: World, alice: Caller, bob: Caller
) -> None:
    bob.publish(alice)
    release_all(alice, error=ERROR)
    world.tenant("rival", "main")
    stranger = world.agent("rival", "eve", verbs("main"))
    browser, action = open_list(world, alice), f"/inboxes/{alice.id}/retry"
    form = browser.page.form(action)
    assert browser.post(f"/inboxes/{stranger.id}/retry", form).status_code == 404
    assert browser.post(action, form | {"shown_at": "soon"}).status_code == 422
    assert browser.post(action, form | {"csrf": "x"}).status_code == 403
    assert alice.claim() == []
