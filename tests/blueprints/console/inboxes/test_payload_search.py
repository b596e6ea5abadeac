"""Test the payload search and the payload previews of the event list."""

from __future__ import annotations

import pytest

from restante.models.members import Role
from restante.reporting.search import payload_search
from tests.blueprints.console.support.browser import (
    actions,
    audit_entries,
    make_member,
    signed_in,
)
from tests.blueprints.console.support.pages import row_event_ids
from tests.blueprints.console.support.payloads import IBAN, search_payloads, set_redacted_paths
from tests.blueprints.support.events import quarantine_events, settle_next
from tests.support.world import Caller, World


def test_one_click_on_the_results_page_searches_payloads(
    world: World, alice: Caller, bob: Caller
) -> None:
    (event,) = bob.publish(alice, payload={"customer": "Nordvik AS"})
    bob.publish(alice, payload={"customer": "Other"})
    browser = signed_in(world)
    browser.get("/search?q=nordvik")
    browser.submit("/events/payloads")
    assert browser.page.one("mark").text == "Nordvik"
    assert "1 match. Searched 2 events." in browser.page.text
    searched, read = audit_entries(world)[-2:]
    assert (searched.action, read.action) == ("payload.search", "payload.read")
    assert read.target == event["event_id"]
    assert "nordvik" not in repr(audit_entries(world)).lower()


def test_redacted_values_never_match(world: World, alice: Caller, bob: Caller) -> None:
    set_redacted_paths(world, "/iban")
    (event,) = bob.publish(alice, payload={"iban": IBAN, "name": "x"})
    member = signed_in(world)
    for text in (IBAN[:6], f"iban = {IBAN}", "/iban"):
        assert search_payloads(member, text) == [], text
    assert search_payloads(member, "") == [event["event_id"]]
    assert IBAN not in member.answer.text
    assert "[redacted: /iban]" in member.page.text
    assert actions(world)[-1] == ("payload.read", "done")
    assert search_payloads(member, "", f"/events/selected?selected={event['event_id']}")
    assert IBAN not in member.answer.text
    admin = signed_in(world, role=Role.TENANT_ADMIN, email="admin@example.com")
    assert search_payloads(admin, IBAN[:6]) == [event["event_id"]]


def test_completed_events_match_only_if_their_payload_is_kept(
    world: World, alice: Caller, bob: Caller
) -> None:
    world.keep_no_payloads()
    bob.publish(alice, payload={"a": "needle"})
    settle_next(alice, "ack")
    admin = world.service("acme", "admin", ["tenant:agents:write"])
    admin.call("PATCH", "admin/projects/main", json={"keep_payload_seconds": 60})
    (kept,) = bob.publish(alice, payload={"a": "needle"})
    settle_next(alice, "ack")
    browser = signed_in(world)
    assert search_payloads(browser, "needle") == [kept["event_id"]]
    assert "1 event has no payload" in browser.page.text
    assert browser.page.one("a", href="/projects/other#payloads")
    world.pass_time(61)
    assert search_payloads(browser, "needle") == []


@pytest.mark.parametrize(("limit", "value"), [("MAX_EVENTS", 2), ("MAX_BYTES", 20)])
def test_search_stops_at_its_limit_and_continues(
    world: World, alice: Caller, bob: Caller, monkeypatch, limit: str, value: int
) -> None:
    monkeypatch.setattr(payload_search, limit, value)
    oldest, *_ = (
        bob.publish(alice, payload={"a": text})[0] for text in ("needle", "straw", "straw")
    )
    browser = signed_in(world)
    assert search_payloads(browser, "needle") == []
    assert "Searched 2 events, back to" in browser.page.text
    (more,) = (a for a in browser.page.all("a") if a.text == "Search older events")
    browser.get(more.attributes["href"])
    assert row_event_ids(browser) == [oldest["event_id"]]


def test_search_stays_within_the_filter_and_the_tenant(
    world: World, alice: Caller, bob: Caller
) -> None:
    failed, _ = quarantine_events(alice, bob, "first error", "other error")
    signature = alice.get(f"A/inbox/{failed}").json["failure_signature"]
    (scheduled,) = alice.publish(bob, payload={"n": 0}, delay_seconds=600)
    browser = signed_in(world)
    assert search_payloads(browser, "n", f"/events/payloads?failure_signature={signature}") == [
        failed
    ]
    assert search_payloads(browser, "n", "/events/payloads?status=scheduled") == [
        scheduled["event_id"]
    ]
    assert search_payloads(browser, "n", "/events/payloads?recipient=bob") == []
    assert (
        browser.post("/events/payloads", {"csrf": browser.token(), "text": "x" * 201}).status_code
        == 422
    )
    world.tenant("rival", "main")
    rival = signed_in(world, tenant="rival", email="rival@example.com")
    for query in (
        "",
        f"cause={signature}",
        f"recipient={alice.id}",
        f"recipient={bob.id}&status=scheduled",
    ):
        assert search_payloads(rival, "n", f"/events/payloads?{query}") == [], query


def test_results_can_be_loaded_again_only_by_the_same_session_for_a_while(
    world: World, alice: Caller, bob: Caller
) -> None:
    bob.publish(alice, payload={"customer": "Nordvik AS"})
    member = make_member(world)
    browser, other = signed_in(world, member), signed_in(world, member)
    url = browser.post("/events/payloads", {"csrf": browser.token(), "text": "nordvik"}).location
    assert "nordvik" not in url
    for _ in range(2):
        browser.get(url)
        assert browser.page.one("mark").text == "Nordvik"
    assert not browser.page.all("div", id="poll")
    for invalid in (url, url[:-9], "/events/payloads?view=é%00", "/events/payloads?view=AQ"):
        assert "Nordvik" not in other.get(invalid).text
        assert "has expired" in other.page.text
    for _ in range(2):
        browser.get("/events")
        world.pass_time(16 * 60)
    assert "has expired" in browser.get(url).text
    assert actions(world).count(("payload.read", "done")) == 2
