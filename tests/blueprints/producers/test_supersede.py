"""`supersedes_key` through the API, on each database."""

from __future__ import annotations

import pytest

from tests.blueprints.support.problems import pointers
from tests.support.world import Caller, World, verbs

pytestmark = pytest.mark.usefixtures("database")


@pytest.fixture
def agent(world: World) -> Caller:
    return world.agent("acme", "alice", verbs("main"))


def test_newer_event_cancels_the_older_one(agent: Caller) -> None:
    (old,) = agent.publish(agent, supersedes_key="price")
    again = agent.post(
        "A/events",
        {"project": "main", "type": "t", "payload": {}, "supersedes_key": "price"},
    )
    assert again.status_code == 201, again.text
    receipt = agent.get(f"events/{old['event_id']}").json
    assert receipt["status"] == "cancelled"
    read = agent.get(f"A/inbox/{old['event_id']}").json
    assert [(entry["kind"], entry["reason"]) for entry in read["timeline"]] == [
        ("cancelled", "superseded")
    ]
    assert len(agent.claim()) == 1


def test_superseding_within_a_batch_reports_each_status(agent: Caller) -> None:
    one = {"recipients": [agent.id], "project": "main", "type": "t", "payload": {}}
    body = {"events": [one | {"supersedes_key": "k"}] * 2}
    response = agent.post("events", body)
    assert [event["status"] for event in response.json["events"]] == ["cancelled", "pending"]


def test_publish_in_a_turn_supersedes(agent: Caller) -> None:
    (old,) = agent.publish(agent, supersedes_key="k")
    one = {"recipients": [agent.id], "project": "main", "type": "t", "payload": {}}
    response = agent.post(
        "A/inbox/turn",
        {"publish": [one | {"supersedes_key": "k"}]},
        headers={"Idempotency-Key": "turn"},
    )
    assert response.status_code == 200, response.text
    assert agent.get(f"events/{old['event_id']}").json["status"] == "cancelled"


@pytest.mark.parametrize("key", ["", "x" * 201, 7])
def test_invalid_supersedes_key_returns_422(agent: Caller, key: object) -> None:
    body = {"project": "main", "type": "t", "payload": {}, "supersedes_key": key}
    assert pointers(agent.post("A/events", body)) == ["/supersedes_key"]
    assert agent.claim() == []
