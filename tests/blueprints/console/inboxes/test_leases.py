"""Test the forms that release leases and deliver events early."""

from __future__ import annotations

import pytest

from tests.blueprints.console.support.browser import Browser, actions, signed_in
from tests.support.world import Caller, World

pytestmark = pytest.mark.quick


def follow_link(browser: Browser, text: str) -> None:
    browser.get(next(a for a in browser.page.all("a") if a.text == text).attributes["href"])


def test_lease_is_released_once_from_the_event_page(
    world: World, alice: Caller, bob: Caller
) -> None:
    bob.publish(alice)
    (event,) = alice.claim(consumer="laptop")
    browser, action = signed_in(world), f"/inboxes/{alice.id}/release"
    browser.get(f"/events/{event['event_id']}")
    follow_link(browser, "Release lease…")
    assert "the work may run twice" in browser.page.text
    form = browser.page.form(action) | {"audit_reason": "The laptop crashed"}
    assert browser.post(action, form).status_code == 303
    assert len(alice.claim()) == 1
    assert browser.post(action, form).status_code == 303
    browser.follow()
    assert "Lease released by " in browser.page.text
    assert browser.post(action, form | {"form_key": "another tab"}).status_code == 409
    assert "This lease has already ended" in browser.page.text
    assert (actions(world).count(("event.release", "done")), alice.claim()) == (1, [])


@pytest.mark.parametrize(
    ("consumer", "label"),
    [
        ("laptop", "laptop"),
        (None, "unnamed consumers"),
        (f"callback:cb_{'0' * 26}12abcd", "Webhook callback 12abcd"),
    ],
)
def test_all_leases_of_one_consumer_are_released(
    world: World, alice: Caller, bob: Caller, consumer: str | None, label: str
) -> None:
    for _ in range(3):
        bob.publish(alice)
    stuck = alice.claim(limit=2, **({"consumer": consumer} if consumer else {}))
    alice.claim(consumer="server")
    browser, action = signed_in(world), f"/inboxes/{alice.id}/release"
    browser.get(f"/inboxes/{alice.id}/in-flight")
    follow_link(browser, f"Release all held by {label}…")
    assert "callback:" not in browser.page.text
    leases = [field.attributes["value"] for field in browser.page.all("input", name="lease")]
    browser.send(action, lease=leases)
    browser.follow()
    assert "Released 2 leases." in browser.page.text
    assert [event["event_id"] for event in alice.claim()] == [event["event_id"] for event in stuck]


@pytest.mark.parametrize("query", ["selected=yes", "lease=x", f"lease=evt_{'0' * 32}:{'9' * 30}"])
def test_malformed_selection_of_leases_is_rejected(world: World, alice: Caller, query: str) -> None:
    assert signed_in(world).get(f"/inboxes/{alice.id}/release?{query}").status_code == 422


def test_scheduled_event_is_delivered_now(world: World, alice: Caller, bob: Caller) -> None:
    (event,) = bob.publish(alice, delay_seconds=3600)
    browser, path = signed_in(world), f"/events/{event['event_id']}"
    browser.get(path)
    form = browser.page.form(f"{path}/deliver")
    assert [browser.post(f"{path}/deliver", form).status_code for _ in range(2)] == [303, 303]
    browser.follow()
    assert "Delivered early by " in browser.page.text
    assert "Deliver now" not in browser.page.buttons()
    assert (actions(world).count(("event.deliver", "done")), len(alice.claim())) == (1, 1)


def test_invalid_release_form_keeps_the_lease(world: World, alice: Caller, bob: Caller) -> None:
    bob.publish(alice)
    (event,) = alice.claim()
    browser, action = signed_in(world), f"/inboxes/{alice.id}/release"
    browser.get(action)
    form = browser.page.form(action)
    assert (
        "Enter a reason of up to" in browser.post(action, form | {"audit_reason": "x" * 5_000}).text
    )
    del form["lease"]
    assert "Select at least one lease" in browser.post(action, form).text
    assert alice.get(f"A/inbox/{event['event_id']}").json["status"] == "claimed"
