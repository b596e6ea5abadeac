"""Tests for assignment routing policies."""

from __future__ import annotations

from typing import Any

from sqlalchemy import update

from restante.ids import Prefix, decode_id
from restante.models.accounts import Client
from tests.blueprints.support.assignments import assign
from tests.support.world import Caller, World, verbs


def set_agent(world: World, agent: Caller, **columns: Any) -> None:
    id_ = decode_id(Prefix.AGENT, agent.id)
    changed = update(Client).where(Client.principal_id == id_).values(columns)
    world.state.database.run(lambda s: s.execute(changed))


def test_least_loaded_policy_picks_the_agent_with_fewest_events(
    world: World, one: Caller, two: Caller, producer: Caller
) -> None:
    producer.publish(one)
    assert assign(producer, policy="least_loaded")["agent_id"] == two.id
    for _ in range(3):
        producer.publish(two)
    assert assign(producer, policy="least_loaded")["agent_id"] == one.id


def test_sticky_policy_keeps_a_key_with_its_agent(
    world: World, one: Caller, two: Caller, producer: Caller
) -> None:
    fields = {"policy": "sticky", "sticky_key": "acme/site"}
    first = assign(producer, one, two, **fields)
    agent, other = (one, two) if first["agent_id"] == one.id else (two, one)
    for _ in range(3):
        producer.publish(agent)
    assert assign(producer, one, two, **fields)["agent_id"] == agent.id
    elsewhere = assign(producer, one, two, policy="sticky", sticky_key="another")
    assert elsewhere["agent_id"] == other.id
    set_agent(world, agent, paused=True)
    moved = assign(producer, one, two, **fields)
    assert moved["agent_id"] == other.id
    set_agent(world, agent, paused=False)
    assert assign(producer, one, two, **fields)["agent_id"] == other.id


def test_routing_explains_why_candidates_were_skipped(
    world: World, one: Caller, two: Caller, producer: Caller
) -> None:
    off = world.agent("acme", "off", verbs("main"))
    set_agent(world, off, status="disabled")
    set_agent(world, one, paused=True)
    set_agent(world, two, capabilities=["build"])
    created = assign(producer, off, one, two, capability="build")
    reported = created["routing"][0]
    assert reported["chosen"] == two.id
    assert [c["why"] for c in reported["candidates"]] == [
        "is disabled",
        "lacks the capability build",
        None,
    ]


def test_batch_of_rejections_is_spread_over_other_candidates(
    world: World, one: Caller, two: Caller, producer: Caller
) -> None:
    """Routing must count the events that the same transaction has not written yet."""
    last = world.agent("acme", "last", verbs("main"))
    for _ in range(5):
        producer.publish(two, last)
    for _ in range(4):
        assert assign(producer, one, two, last, policy="least_loaded")["agent_id"] == one.id
    refusal = {"claim_generation": 1, "reason": "no"}
    held = [{"event_id": event["event_id"], **refusal} for event in one.claim(limit=10)]
    assert one.post("A/inbox/settle", {"reject": held}).status_code == 200
    assert [len(agent.claim(limit=10)) for agent in (two, last)] == [7, 7]


def test_sticky_key_follows_a_rerouted_assignment(
    one: Caller, two: Caller, producer: Caller
) -> None:
    fields = {"policy": "sticky", "sticky_key": "acme/site"}
    assign(producer, one, two, **fields)
    (event,) = one.claim()
    one.call_json("POST", f"A/inbox/{event['event_id']}/reject", claim_generation=1, reason="no")
    assign(producer, one, two, **fields)
    assert (len(one.claim()), len(two.claim())) == (0, 2)
