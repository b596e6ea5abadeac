"""Test how the console shows a stopped loop and a throttled agent."""

from __future__ import annotations

import pytest

from blueprints.console.inboxes import events
from restante.models.members import Role
from tests.blueprints.console.support.browser import Browser, actions, signed_in
from tests.blueprints.console.support.html_checks import check_markup
from tests.blueprints.support.administration import administrator, change
from tests.support.world import Caller, World


def reply_in_turn(agent: Caller, to: Caller, **fields: str) -> str:
    """Acknowledge the agent's next event and publish in one turn. Return the new event's id."""
    (event,) = agent.claim(limit=1)
    turn = {
        "ack": [{"event_id": event["event_id"], "claim_generation": event["claim_generation"]}],
        "publish": [
            {"recipients": [to.id], "project": "main", "type": "<b>", "payload": {}, **fields}
        ],
    }
    return str(
        agent.post("A/inbox/turn", turn, headers={"Idempotency-Key": event["event_id"]}).json[
            "publish"
        ][0]["event_id"]
    )


def list_chain(browser: Browser) -> list[str]:
    """Return the ids of the events that the page's chain links to."""
    links = browser.page.one("section", id="chain").one("ol").all("a")
    return [link.attributes["href"].removeprefix("/events/") for link in links]


@pytest.fixture
def chain(world: World, ci: Caller, alice: Caller, bob: Caller) -> list[str]:
    """The events of a loop that was stopped at three hops, newest first."""
    administrator(world).call("PATCH", "admin/projects/main", json={"max_hops": 2})
    unrelated = ci.publish(world.agent("acme", "carol", ["agent:main:read"]))[0]
    first = ci.publish(alice)[0]["event_id"]
    second = reply_in_turn(alice, bob, causation_id=unrelated["event_id"])
    third = bob.publish(alice, causation_id=second)[0]["event_id"]
    return [reply_in_turn(alice, bob), third, second, first]


def test_stopped_loop_shows_its_cause_and_real_parents(world: World, chain: list[str]) -> None:
    browser = signed_in(world)
    browser.get("/quarantine")
    assert "Loop limit reached" in browser.page.text
    browser.get(f"/events/{chain[0]}")
    check_markup(browser.page)
    assert "The loop limit stopped this event after 3 hops." in browser.page.text.replace(
        "\xa0", " "
    )
    assert list_chain(browser) == chain
    rows = [row.text for row in browser.page.one("section", id="chain").all("li")]
    assert rows[0].startswith("Hop 3 alice to bob #2 <b>")
    assert rows[3].startswith("Hop 0 ci to alice #1 note")
    browser.get(f"/events/{chain[3]}")
    assert not browser.page.all("section", id="chain")


@pytest.mark.slow
def test_long_chain_links_to_its_earlier_events(
    world: World, chain: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(events, "MAX_CHAIN_EVENTS", 2)
    browser = signed_in(world)
    browser.get(f"/events/{chain[0]}")
    assert list_chain(browser) == chain[:2]
    assert browser.page.one("a", href=f"/events/{chain[1]}#chain").text == "View earlier events"


def test_throttled_agent_is_shown_until_its_limit_is_removed(world: World, alice: Caller) -> None:
    browser, path = signed_in(world, role=Role.TENANT_ADMIN), f"/inboxes/{alice.id}/settings"
    browser.get(path)
    assert browser.send(path, max_claims_per_hour="1").status_code == 303
    assert actions(world)[-1] == ("agent.update", "done")
    alice.publish(alice)
    alice.claim()
    alice.publish(alice)
    browser.get(f"/inboxes/{alice.id}")
    assert "is throttled until" in browser.page.text
    browser.get(path)
    assert browser.send(path, max_claims_per_hour="").status_code == 303
    browser.get(f"/inboxes/{alice.id}")
    assert "throttled until" not in browser.page.text


def test_invalid_or_conflicting_limit_changes_nothing(world: World, alice: Caller) -> None:
    browser, path = signed_in(world, role=Role.TENANT_ADMIN), f"/inboxes/{alice.id}/settings"
    browser.get(path)
    for text in ("0", "many", "9" * 19):
        assert browser.send(path, max_claims_per_hour=text).status_code == 422
    change(administrator(world), alice, max_claims_per_hour=5)
    assert browser.send(path, max_claims_per_hour="7").status_code == 409
    assert "It is now: 5" in browser.page.one("p", id="error-max_claims_per_hour").text
    assert browser.send(path).status_code == 303
