"""An agent's report on a run reaches the console, and never the sender."""

from __future__ import annotations

from typing import Any

import pytest

from tests.blueprints.console.support.browser import actions, signed_in
from tests.blueprints.console.support.payloads import set_redacted_paths
from tests.support.databases.markers import find_marker
from tests.support.world import Caller, World

TOOL = "NotebookEdit"


def report(agent: Caller, event: dict[str, Any], route: str, *tools: str) -> Any:
    body = {"claim_generation": event["claim_generation"], "run": {"denied_tools": tools}}
    if route in ("settle", "claim", "turn"):
        batch = {"ack": [body | {"event_id": event["event_id"]}]}
        return agent.call("POST", f"A/inbox/{route}", json=batch, headers={"Idempotency-Key": "k"})
    reason = {"reason": "No."} if route == "reject" else {}
    return agent.post(f"A/inbox/{event['event_id']}/{route}", body | reason)


def read_notice(world: World, event: dict[str, Any]) -> str:
    browser = signed_in(world)
    browser.get(f"/events/{event['event_id']}")
    return browser.page.one("div", id="banner").text


@pytest.fixture
def event(alice: Caller, bob: Caller) -> dict[str, Any]:
    alice.publish(bob, report=["completed", "quarantined"])
    return bob.claim()[0]


@pytest.mark.parametrize("route", ["ack", "release", "reject", "renew", "settle", "claim", "turn"])
def test_members_see_denied_tools_and_the_sender_does_not(
    world: World, alice: Caller, bob: Caller, event: dict[str, Any], route: str
) -> None:
    assert report(bob, event, route, TOOL, "<b>").status_code == 200
    notice = read_notice(world, event)
    assert (TOOL in notice, "<b>" in notice, "earlier" in notice) == (True, True, False)
    assert TOOL not in alice.get(f"events/{event['event_id']}").text + str(alice.claim())


def test_only_the_lease_holder_replaces_a_report(
    world: World, bob: Caller, event: dict[str, Any]
) -> None:
    report(bob, event, "release", TOOL)
    (retry,) = bob.claim()
    assert report(bob, event, "ack").status_code == 409
    assert "earlier run" in read_notice(world, event)
    report(bob, retry, "ack")
    assert not find_marker(world.state.database, TOOL)


def test_redaction_hides_the_names(world: World, bob: Caller, event: dict[str, Any]) -> None:
    set_redacted_paths(world, "/n")
    report(bob, event, "ack", TOOL)
    notice = read_notice(world, event)
    assert ("denied" in notice, TOOL in notice) == (True, False)


def test_report_is_limited(bob: Caller, event: dict[str, Any]) -> None:
    for tools in (["x"] * 21, ["x" * 101], [""]):
        refused = report(bob, event, "ack", *tools)
        assert refused.json["errors"][0]["pointer"].startswith("/run/denied_tools")


def send(agent: Caller, event: dict[str, Any], route: str, **body: Any) -> Any:
    body["claim_generation"] = event["claim_generation"]
    return agent.post(f"A/inbox/{event['event_id']}/{route}", body)


def read_region(world: World, event: dict[str, Any], name: str) -> Any:
    browser = signed_in(world)
    browser.get(f"/events/{event['event_id']}")
    return browser.page.one("div", id=name)


def test_attempts_add_up_but_renewals_and_resumptions_do_not(world: World, bob: Caller) -> None:
    bob.publish(bob)
    claim = bob.post("A/inbox/claim", {}).json
    (event,) = claim["events"]
    for cost in (0.25, 0.5):
        send(bob, event, "renew", run={"cost_usd": cost, "turns": 2, "session_id": "s-1"})
    world.pass_time(61)
    held = [{"event_id": event["event_id"], "claim_generation": 1}]
    (event,) = bob.claim(resume={"claim_id": claim["claim_id"], "events": held})
    send(bob, event, "release", run={"cost_usd": 1})
    send(bob, bob.claim()[0], "release", run={"cost_usd": 0.25, "turns": 1})
    send(bob, bob.claim()[0], "ack", run={"step": "Posting"})
    text = read_region(world, event, "run").text
    assert ("Cost $1.25 Turns 3 Session ID s-1" in text, "Posting" in text) == (True, False)


def test_redaction_hides_the_current_step(world: World, bob: Caller, event: dict[str, Any]) -> None:
    send(bob, event, "renew", run={"step": "Read <prices>"})
    assert "Read <prices>" in read_region(world, event, "run").text
    set_redacted_paths(world, "/n")
    page = signed_in(world, email="b@example.com").get(f"/events/{event['event_id']}").text
    assert ("Current step" in page, "prices" in page) == (True, False)


def test_result_is_markdown_that_cannot_load_or_hide_anything(
    world: World, bob: Caller, event: dict[str, Any]
) -> None:
    hostile = "<img src=x> ![a](//x.example) [b](javascript:c) <https://x.example> &#x202e;"
    send(bob, event, "ack", result=f"# Review\n**Fine**\u202e {hostile}")
    result = read_region(world, event, "result").one("div", dir="auto")
    assert (result.one("h3").text, result.all("img"), result.all("a")) == ("Review", [], [])
    assert ("\u202e" in result.text, hostile in result.text) == (False, True)


def test_result_is_audited_for_each_visit_and_once_for_all_polls(
    world: World, bob: Caller, event: dict[str, Any]
) -> None:
    browser, path = signed_in(world), f"/events/{event['event_id']}"
    poll = {"HX-Request": "true", "HX-Trigger": "poll"}
    send(bob, event, "ack", result="Splendid")
    for _ in range(2):
        assert "Splendid" in browser.get(path, headers=poll).text
    next_poll = browser.page.one("div", id="poll").attributes["hx-get"]
    assert "Splendid" not in browser.get(next_poll, headers=poll).text
    assert "data-keep" in browser.page.one("div", id="result").attributes
    assert actions(world).count(("payload.read", "done")) == 1
    browser.get(path)
    assert actions(world).count(("payload.read", "done")) == 2
