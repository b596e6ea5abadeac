"""A producer cannot pose as the server or as another producer."""

from __future__ import annotations

from typing import Any

import pytest
from sqlalchemy.orm import Session

from restante.errors import ValidationFailed
from restante.ids import Prefix, encode_id
from restante.inbox import message, producer_of, publish
from tests.blueprints.support.events import JSON
from tests.blueprints.support.problems import pointers
from tests.support.jobs import make_job
from tests.support.world import Caller, World, unknown_id, verbs

pytestmark = pytest.mark.usefixtures("database")

RESERVED = [
    "meeting_room_post",
    "delivery_report",
    "memory_update",
    "work_assignment",
    "callback_suspended",
    "callback_challenge",
    "callback_test",
    "inbox_updated",
    "a2a.request",
    "restante.anything",
]


def event(agent: Caller, **fields: Any) -> dict[str, Any]:
    return {"recipients": [agent.id], "project": "main", "type": "t", "payload": {}, **fields}


def assert_refused_on_every_route(world: World, agent: Caller, pointer: str, **fields: Any) -> None:
    good, bad = event(agent), event(agent, **fields)
    unaddressed = {name: value for name, value in bad.items() if name != "recipients"}
    assert pointers(agent.post("events", bad)) == [pointer]
    assert pointers(agent.post("A/events", unaddressed)) == [pointer]
    assert pointers(agent.post("events", {"events": [good, good, bad]})) == [f"/events/2{pointer}"]
    turn = agent.post("A/inbox/turn", {"publish": [good, bad]}, headers={"Idempotency-Key": "k"})
    assert pointers(turn) == [f"/publish/1{pointer}"]
    with pytest.raises(ValidationFailed, match=pointer):
        world.state.database.run(lambda s: publish(s, producer_of(s, agent.id), [message(**bad)]))
    assert agent.get("A/inbox").json["events"] == []


def test_server_types_are_refused_on_every_route(world: World, alice: Caller) -> None:
    for name in RESERVED:
        assert_refused_on_every_route(world, alice, "/type", type=name)
        assert_refused_on_every_route(world, alice, "/payload/type", payload={"type": name})


@pytest.mark.parametrize(
    "payload",
    [
        '{ "type"\n:\t"memory_update" }',
        '{"t\\u0079pe":"memory_update"}',
        '{"type":"memory\\u005Fupdate"}',
        '{"type":"a\\u0032a\\u002erequest"}',
        '{"type":"memory_update","type":"note"}',
    ],
)
def test_other_spellings_of_a_server_type_are_refused(alice: Caller, payload: str) -> None:
    text = f'{{"project":"main","type":"t","payload":{payload}}}'
    assert pointers(alice.post("A/events", data=text, content_type=JSON)) == ["/payload/type"]


def test_similar_and_nested_types_are_accepted(alice: Caller) -> None:
    for name in ("restante", "memory_updated", "my.restante.x", "a2a.task"):
        alice.publish(alice, type=name, payload={"type": name})
    alice.publish(alice, payload={"type": ["memory_update"], "quote": {"type": "memory_update"}})


def test_assignment_payload_cannot_name_another_server_type(alice: Caller) -> None:
    for capability in (None, "nobody-has-this"):
        body = {"project": "main", "capability": capability, "candidates": [alice.id]}
        forged = alice.post("assignments", {**body, "payload": {"type": "meeting_room_post"}})
        assert pointers(forged) == ["/payload/type"]
        honest = alice.post("assignments", {**body, "payload": {"type": "work_assignment"}})
        assert honest.status_code == 201


def test_corrects_refuses_unknown_and_foreign_events_alike(
    world: World, alice: Caller, bob: Caller
) -> None:
    world.tenant("rival", "main")
    rival = world.agent("rival", "rival", verbs("main"))
    ids = [unknown_id("evt"), *(one.publish(one)[0]["event_id"] for one in (bob, rival))]
    details = set()
    for event_id in ids:
        assert_refused_on_every_route(world, alice, "/corrects", corrects=event_id)
        (error,) = alice.post("events", event(alice, corrects=event_id)).json["errors"]
        details.add(error["detail"].replace(event_id, ""))
    assert len(details) == 1


def test_corrects_accepts_own_archived_pending_and_scheduled_events(
    world: World, alice: Caller, bob: Caller
) -> None:
    own = bob.publish(alice)
    world.pass_time(31 * 86_400)
    assert make_job("retention", world.state.database).run_once()["archived"] == 1
    own += bob.publish(alice) + bob.publish(alice, delay_seconds=60)
    for one in own:
        bob.publish(alice, corrects=one["event_id"])
        refused = alice.post("events", event(alice, corrects=one["event_id"]))
        assert pointers(refused) == ["/corrects"]


def test_corrects_accepts_an_event_of_the_same_transaction(world: World, alice: Caller) -> None:
    def publish_both(session: Session) -> str:
        producer = producer_of(session, alice.id)
        (first,) = publish(session, producer, [message(**event(alice))])
        first_id = encode_id(Prefix.EVENT, first.event_id)
        publish(session, producer, [message(**event(alice, corrects=first_id))])
        return first_id

    first_id = world.state.database.run(publish_both)
    assert [e["corrects"] for e in alice.claim()] == [None, first_id]
