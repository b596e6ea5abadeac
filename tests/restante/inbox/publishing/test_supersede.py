"""Tests for `supersedes_key`, which cancels older unclaimed events with the same key."""

from __future__ import annotations

import pytest

from restante.errors import InboxFull
from restante.inbox.events.publication import Published
from restante.inbox.publishing import supersede
from restante.lifecycle import State
from restante.models.inbox import SupersedeKey
from tests.restante.snapshot import changed_events, snapshot, unchanged
from tests.support.factories import AgentInbox, Tenant, pass_time


def put(inbox: AgentInbox, **members: object) -> Published:
    return inbox.publish(**({"supersedes_key": "price"} | members))


def states(inbox: AgentInbox, *events: Published) -> list[State | None]:
    return [inbox.state(event.event_id) for event in events]


def rows(inbox: AgentInbox) -> int:
    return len(inbox.run(lambda s: s.execute(SupersedeKey.__table__.select()).all()))


def test_older_event_is_cancelled_as_superseded(inbox: AgentInbox) -> None:
    old, bystander = put(inbox), inbox.publish()
    before = snapshot(inbox.database)
    new = put(inbox)
    changed = changed_events(before, snapshot(inbox.database))
    assert changed == {old.event_id, new.event_id}
    actual = inbox.read(old.event_id)
    assert actual["status"] == "cancelled"
    assert [(e["kind"], e["reason"]) for e in actual["timeline"]] == [("cancelled", "superseded")]
    assert actual["payload"] is not None  # Cancelled events keep their payload.
    assert [event.id for event in inbox.take()] == [bystander.event_id, new.event_id]


def test_delayed_and_scheduled_events_are_superseded(
    inbox: AgentInbox,
) -> None:
    delayed = put(inbox)
    inbox.fail(inbox.take_one(), delay=500)
    scheduled = put(inbox, delay_seconds=100)
    assert states(inbox, delayed, scheduled) == [State.CANCELLED, State.SCHEDULED]
    newest = put(inbox)
    assert states(inbox, delayed, scheduled, newest) == [
        State.CANCELLED,
        State.CANCELLED,
        State.CLAIMABLE,
    ]
    pass_time(inbox.database, 600)
    assert [event.id for event in inbox.take()] == [newest.event_id]
    assert rows(inbox) == 1


def test_claimed_event_is_superseded_only_after_release(
    inbox: AgentInbox,
) -> None:
    first = put(inbox)
    held = inbox.take_one()
    second = put(inbox)
    assert states(inbox, first, second) == [State.CLAIMED, State.CLAIMABLE]
    inbox.release(held)
    third = put(inbox)
    assert states(inbox, first, second, third) == [
        State.CANCELLED,
        State.CANCELLED,
        State.CLAIMABLE,
    ]


def test_holder_can_ack_but_expired_lease_is_superseded(inbox: AgentInbox) -> None:
    first = put(inbox)
    held = inbox.take_one()
    put(inbox)
    assert inbox.ack(held)["status"] == "completed"
    inbox.take_one(lease_seconds=10)
    pass_time(inbox.database, 11)
    last = put(inbox)
    assert [event.id for event in inbox.take()] == [last.event_id]
    assert inbox.state(first.event_id) is State.COMPLETED


def test_quarantined_event_is_not_superseded(inbox: AgentInbox) -> None:
    bad = put(inbox)
    inbox.reject(inbox.take_one())
    put(inbox)
    assert inbox.state(bad.event_id) is State.QUARANTINED
    inbox.redrive(bad.event_id)
    newest = put(inbox)
    assert inbox.state(bad.event_id) is State.CANCELLED
    assert [event.id for event in inbox.take()] == [newest.event_id]


@pytest.mark.parametrize(
    "other", [{"supersedes_key": "price "}, {"supersedes_key": None}, {"project": "q"}]
)
def test_supersede_is_scoped_to_key_project_and_inbox(
    inbox: AgentInbox, tenant: Tenant, other: dict[str, object]
) -> None:
    neighbour = tenant.agent()
    elsewhere = neighbour.publish(supersedes_key="price")
    mine = put(inbox)
    put(inbox, **other)
    assert inbox.state(mine.event_id) is State.CLAIMABLE
    assert neighbour.state(elsewhere.event_id) is State.CLAIMABLE


def test_events_of_other_producers_are_not_superseded(inbox: AgentInbox, tenant: Tenant) -> None:
    theirs = put(inbox)
    neighbour = tenant.agent().agent
    own, newer = put(inbox, producer=neighbour), put(inbox, producer=neighbour)
    assert states(inbox, theirs, own, newer) == [State.CLAIMABLE, State.CANCELLED, State.CLAIMABLE]
    put(inbox)
    assert states(inbox, theirs, newer) == [State.CANCELLED, State.CLAIMABLE]


def test_fan_out_supersedes_in_every_inbox(inbox: AgentInbox, tenant: Tenant) -> None:
    neighbour = tenant.agent()
    both = {"recipients": (inbox.id, neighbour.id), "supersedes_key": "k"}
    first = inbox.publish_many([inbox.publication(**both)])
    second = inbox.publish_many([inbox.publication(**both)])
    assert [box.state(e.event_id) for box, e in zip((inbox, neighbour), first, strict=True)] == [
        State.CANCELLED
    ] * 2
    assert [box.state(e.event_id) for box, e in zip((inbox, neighbour), second, strict=True)] == [
        State.CLAIMABLE
    ] * 2


def test_last_event_in_a_batch_supersedes_earlier_ones(inbox: AgentInbox) -> None:
    earlier = [inbox.publication(supersedes_key="k") for _ in range(2)]
    later = inbox.publication(supersedes_key="k", payload=b'{"n":3}', ordering_key="o")
    published = inbox.publish_many([*earlier, inbox.publication(), later])
    assert [p.state for p in published] == [
        State.CANCELLED,
        State.CANCELLED,
        State.CLAIMABLE,
        State.CLAIMABLE,
    ]
    assert [p.state for p in published] == states(inbox, *published)
    assert [p.sequence_number for p in published] == [1, 2, 3, 4]


def test_superseded_head_advances_its_ordering_key(inbox: AgentInbox) -> None:
    head = put(inbox, ordering_key="o")
    waits = inbox.publish(ordering_key="o")
    goes_too = put(inbox, ordering_key="o", supersedes_key="other")
    many = [
        inbox.publication(supersedes_key="price", ordering_key="o"),
        inbox.publication(supersedes_key="other", ordering_key="o"),
    ]
    new = inbox.publish_many(many)
    assert states(inbox, head, waits, goes_too, *new) == [
        State.CANCELLED,
        State.CLAIMABLE,
        State.CANCELLED,
        State.WAITING,
        State.WAITING,
    ]
    order = []
    for _ in range(3):
        event = inbox.take_one()
        order.append(event.id)
        inbox.ack(event)
    assert order == [waits.event_id, *(e.event_id for e in new)]
    assert inbox.take() == []


def test_new_event_becomes_head_after_superseding_the_only_one(inbox: AgentInbox) -> None:
    put(inbox, ordering_key="o")
    new = put(inbox, ordering_key="o")
    event = inbox.take_one()
    assert (event.id, event.json["ordering_sequence"]) == (new.event_id, 2)


def test_superseded_event_sends_the_requested_report(inbox: AgentInbox, tenant: Tenant) -> None:
    producer = tenant.agent()
    old = put(inbox, report=frozenset({"cancelled"}), producer=producer.agent)
    later = put(inbox, report=frozenset({"cancelled"}), delay_seconds=60, producer=producer.agent)
    put(inbox, producer=producer.agent)
    actual = [event.json["payload"] for event in producer.take()]
    assert [(t["status"], t["reason"]) for t in actual] == [("cancelled", "superseded")] * 2
    assert {t["event_id"][4:] for t in actual} == {old.event_id.hex(), later.event_id.hex()}


def test_superseded_event_frees_capacity(inbox: AgentInbox) -> None:
    inbox.set_limits(max_pending=1)
    for _ in range(3):
        newest = put(inbox)
    with unchanged(inbox.database), pytest.raises(InboxFull):
        put(inbox, supersedes_key="other")
    assert inbox.state(newest.event_id) is State.CLAIMABLE


def test_idempotent_repeat_supersedes_nothing(inbox: AgentInbox) -> None:
    first = put(inbox, idempotency_key="i")
    second = put(inbox)
    again = put(inbox, idempotency_key="i")
    assert again.existing
    assert again.event_id == first.event_id
    assert inbox.state(second.event_id) is State.CLAIMABLE


def test_prune_deletes_keys_of_archived_events(inbox: AgentInbox) -> None:
    put(inbox)
    inbox.ack(inbox.take_one())
    kept = put(inbox, supersedes_key="other")
    assert kept.sequence_number == 2
    pass_time(inbox.database, days=40)
    inbox.retain()

    def prune(limit: int) -> int:
        return inbox.run(lambda session: supersede.prune(session, limit=limit))

    assert [prune(1), prune(10), prune(10)] == [1, 1, 0]
    assert rows(inbox) == 0
    put(inbox)
    pass_time(inbox.database, days=1)
    assert prune(10) == 0


def test_supersedes_a_redriven_event_that_waits_behind_a_newer_head(inbox: AgentInbox) -> None:
    keys = {"ordering_key": "k", "supersedes_key": "state"}
    redriven = inbox.publish(**keys).event_id
    inbox.reject(inbox.take_one())
    head = inbox.publish(**keys).event_id
    inbox.redrive(redriven)
    newest = inbox.publish(**keys).event_id
    assert [inbox.state(redriven), inbox.state(head)] == [State.CANCELLED] * 2
    assert inbox.take_one().id == newest


def test_claimed_event_that_is_superseded_twice_is_cancelled_at_its_release(
    inbox: AgentInbox,
) -> None:
    inbox.publish(supersedes_key="k")
    held = inbox.take_one()
    *_, newest = [inbox.publish(supersedes_key="k") for _ in range(2)]
    assert inbox.release(held)["status"] == "cancelled"
    assert [event.id for event in inbox.take()] == [newest.event_id]
