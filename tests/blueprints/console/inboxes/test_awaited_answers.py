"""An event that waits for an answer says so everywhere, and that wait is not processing."""

from __future__ import annotations

import re

import pytest

from tests.blueprints.console.support.browser import Browser, signed_in
from tests.blueprints.console.support.failures import ERROR
from tests.blueprints.support import asks
from tests.blueprints.support.events import settle, settle_next
from tests.support.world import Caller, World

WAITING = "waiting for an answer"


def read_states(browser: Browser, path: str) -> list[str]:
    """Return the page's status labels, without those of the counters."""
    assert browser.get(path).status_code == 200
    states = [s.text for s in browser.page.all("span") if "state" in s.attributes.get("class", "")]
    for counters in browser.page.all("nav", id="states"):
        for counter in counters.all("span"):
            states.remove(counter.text)
    return states


@pytest.mark.usefixtures("database")
def test_every_page_says_that_the_event_waits_for_an_answer(
    world: World, alice: Caller, bob: Caller, ci: Caller
) -> None:
    failed = asks.start(ci, alice, payload={"text": "needle"}, title="Refund", ordering_key="k")
    settle(alice, failed, "release", error=ERROR, delay_seconds=0)
    asks.ask(alice, alice.claim()[0], bob)
    browser, event_id = signed_in(world), failed["event_id"]
    for path in ("/events", "/events?status=pending", f"/inboxes/{alice.id}"):
        assert read_states(browser, path).count(WAITING) == 1, path
        assert ERROR["code"] not in browser.page.one("table", **{"class": "events"}).text
        assert "attempts" not in browser.page.one("table", **{"class": "events"}).text
    for path in (
        f"/events?selected={event_id}",
        f"/events/{event_id}",
        f"/conversations?correlation_id={event_id}",
    ):
        states = read_states(browser, path)
        assert (WAITING in states, "pending retry" in states) == (True, False), path
        assert "Earlier error" in browser.page.text, path
        assert not re.search("Last error|Error:|for a retry", browser.page.text), path
    assert read_states(browser, "/search?q=Refund") == [WAITING]
    (behind,) = ci.publish(alice, ordering_key="k")
    browser.get(f"/events/{behind['event_id']}")
    assert f"same ordering key and is {WAITING}" in browser.page.text


def test_assignment_says_that_its_event_waits_for_an_answer(
    world: World, alice: Caller, bob: Caller, ci: Caller
) -> None:
    created = ci.post("assignments", {"candidates": [alice.id], "payload": {"n": 1}}).json
    asks.ask(alice, alice.claim()[0], bob)
    assert WAITING in read_states(signed_in(world), f"/assignments/{created['assignment_id']}")


@pytest.mark.usefixtures("database")
def test_count_of_retries_matches_the_rows(
    world: World, alice: Caller, bob: Caller, ci: Caller
) -> None:
    for _ in range(4):
        settle(alice, asks.start(ci, alice), "release", error=ERROR, delay_seconds=30)
    asks.run_timers(world, 60)
    answered, waiting, postponed, failing = alice.claim(limit=4)
    asks.ask(alice, answered, bob)
    settle_next(bob, "ack")
    asks.ask(alice, waiting, bob)
    settle(alice, postponed, "release", delay_seconds=600)
    settle(alice, failing, "release", error=ERROR, delay_seconds=600)
    browser = signed_in(world)
    states = read_states(browser, "/events?recipient=alice")
    assert states == ["pending retry", "pending", WAITING, "pending"]
    assert re.search(r"\b1 ?pending retry", browser.page.one("nav", id="states").text)
    assert browser.page.one("table", **{"class": "events"}).text.count(ERROR["code"]) == 1
    assert read_states(browser, "/events?status=retrying") == ["pending retry"]


@pytest.mark.parametrize("pause", ["answer", "retry"])
def test_conversation_counts_no_wait_as_processing(
    world: World, alice: Caller, bob: Caller, ci: Caller, pause: str
) -> None:
    event = asks.start(ci, alice)
    if pause == "answer":
        asks.ask(alice, event, bob)
    else:
        settle(alice, event, "release", error=ERROR, delay_seconds=500)
    asks.run_timers(world, 540)
    if pause == "answer":
        settle_next(bob, "ack")
    (again,) = alice.claim(lease_seconds=300)
    world.pass_time(60)
    settle(alice, again, "ack")
    browser = signed_in(world)
    browser.get(f"/conversations?correlation_id={event['event_id']}")
    row = browser.page.one("section", id="timing").all("li")[0]
    (bar,) = row.all("rect", **{"class": "processing"})
    assert [round(float(bar.attributes[name][:-1]), -1) for name in ("x", "width")] == [90, 10]
    assert re.search(
        r"Last ran 1\smin.* Total 10\smin", browser.page.one("li", id=event["event_id"]).text
    )
