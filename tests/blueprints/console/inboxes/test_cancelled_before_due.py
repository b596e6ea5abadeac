"""An event that was cancelled before it was due is listed, found and counted like any other."""

from __future__ import annotations

import re

import pytest

from restante.storage import search_steps
from tests.blueprints.console.support.browser import Browser, signed_in
from tests.support.databases.per_worker import TestDatabase
from tests.support.world import Caller, World

FIELDS = {"type": "reminder", "title": "Call Jo", "correlation_id": "case-7", "ordering_key": "jo"}


@pytest.fixture
def world_database_url(database: TestDatabase) -> str:
    return database.url


def publish_and_cancel(producer: Caller, agent: Caller) -> str:
    (event,) = producer.publish(agent, delay_seconds=86_400, payload={"who": "Joanna"}, **FIELDS)
    assert producer.post(f"events/{event['event_id']}/cancel", {"reason": "No"}).status_code == 200
    return str(event["event_id"])


def list_ids(browser: Browser) -> list[str]:
    links = [link for body in browser.page.all("tbody") for link in body.all("a")]
    found = (re.match(r"/events/(evt_\w+)", link.attributes["href"]) for link in links)
    return list(dict.fromkeys(match[1] for match in found if match))


def test_event_matches_its_filters_and_no_others(world: World, alice: Caller, bob: Caller) -> None:
    event_id, browser = publish_and_cancel(alice, bob), signed_in(world)
    for query in (
        *("", "type=reminder", "correlation_id=case-7", "ordering_key=jo", "sender=alice"),
        *("status=cancelled", "recipient=bob", "project=main", "since=1h"),
    ):
        browser.get(f"/events?{query}")
        assert list_ids(browser) == [event_id], query
        assert "1 cancelled" in browser.page.one("nav", id="states").text, query
    for query in (
        *("type=other", "recipient=alice", "until=1h", "project=other"),
        *("status=scheduled", "status=pending", "status=retrying"),
    ):
        browser.get(f"/events?{query}")
        assert list_ids(browser) == [], query
    world.tenant("rival", "main")
    rival = signed_in(world, tenant="rival")
    assert event_id not in rival.get("/events").text + rival.get("/search?q=call").text


def test_searches_find_the_event(world: World, alice: Caller, bob: Caller) -> None:
    event_id, browser = publish_and_cancel(alice, bob), signed_in(world)
    assert event_id in browser.get("/search?q=call+j").text
    assert "type=reminder" in browser.get("/search?q=remind").text
    assert "correlation_id=case-7" in browser.get("/search?q=case-").text
    browser.post("/events/payloads", {"csrf": browser.token(), "text": "Joanna"})
    browser.follow()
    assert list_ids(browser) == [event_id]


@pytest.mark.parametrize("query", ["", "recipient=bob", "sender=alice"])
def test_pages_list_every_event_once(
    world: World, alice: Caller, bob: Caller, query: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(search_steps, "SCAN_LIMIT", 30)
    ids, listed, browser = [], list[str](), signed_in(world)
    for _ in range(28):
        ids += [alice.publish(bob)[0]["event_id"], publish_and_cancel(alice, bob)]
    path: str | None = f"/events?{query}"
    while path:
        browser.get(path)
        listed += list_ids(browser)
        path = next((a.attributes["href"] for a in browser.page.all("a", rel="next")), None)
    assert sorted(listed) == ids
    assert "recipient" in query or listed == ids[::-1]


def test_timeline_has_no_step_after_the_cancellation(
    world: World, alice: Caller, bob: Caller
) -> None:
    page = signed_in(world).get(f"/events/{publish_and_cancel(alice, bob)}").text
    assert "Scheduled time" not in page
