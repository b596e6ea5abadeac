"""An agent's report on a run reaches the console, and never the sender."""

from __future__ import annotations

from typing import Any

import pytest

from tests.blueprints.console.inboxes.test_redaction import set_redacted_paths
from tests.blueprints.console.support.browser import signed_in
from tests.blueprints.support.world import Caller, World
from tests.support.markers import find_marker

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
