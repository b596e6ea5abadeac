"""Tests for `supersedes_key`, which cancels older unclaimed events with the same key."""

from __future__ import annotations

import pytest

from restante.errors import InboxFull
from restante.inbox.publishing import supersede
from restante.inbox.publishing.publication import Published
from restante.lifecycle import State
from restante.storage.tables.inbox import supersede_key as noted
from testkit.factories import Mailbox, Tenant, pass_time
from tests.restante.snapshot import changed_events, snapshot, unchanged


def put(mail: Mailbox, **members: object) -> Published:
    return mail.publish(**({"supersedes_key": "price"} | members))


def states(mail: Mailbox, *events: Published) -> list[State | None]:
    return [mail.state(event.event_id) for event in events]


def rows(mail: Mailbox) -> int:
    return len(mail.run(lambda s: s.execute(noted.select()).all()))


def test_older_event_is_cancelled_as_superseded(mail: Mailbox) -> None:
    old, bystander = put(mail), mail.publish()
    before = snapshot(mail.database)
    new = put(mail)
    changed = changed_events(before, snapshot(mail.database))
    assert changed == {old.event_id, new.event_id}
    actual = mail.read(old.event_id)
    assert actual["status"] == "cancelled"
    assert [(e["kind"], e["reason"]) for e in actual["timeline"]] == [("cancelled", "superseded")]
    assert actual["payload"] is not None  # Cancelled events keep their payload.
    assert [event.id for event in mail.take()] == [bystander.event_id, new.event_id]


def test_delayed_and_scheduled_events_are_superseded(
    mail: Mailbox,
) -> None:
    delayed = put(mail)
    mail.fail(mail.take_one(), delay=500)
    scheduled = put(mail, delay_seconds=100)
    assert states(mail, delayed, scheduled) == [State.CANCELLED, State.SCHEDULED]
    newest = put(mail)
    assert states(mail, delayed, scheduled, newest) == [
        State.CANCELLED,
        State.CANCELLED,
        State.CLAIMABLE,
    ]
    pass_time(mail.database, 600)
    assert [event.id for event in mail.take()] == [newest.event_id]
    assert rows(mail) == 1


def test_claimed_event_is_superseded_only_after_release(
    mail: Mailbox,
) -> None:
    first = put(mail)
    held = mail.take_one()
    second = put(mail)
    assert states(mail, first, second) == [State.CLAIMED, State.CLAIMABLE]
    mail.release(held)
    third = put(mail)
    assert states(mail, first, second, third) == [State.CANCELLED, State.CANCELLED, State.CLAIMABLE]


def test_holder_can_ack_but_expired_lease_is_superseded(mail: Mailbox) -> None:
    first = put(mail)
    held = mail.take_one()
    put(mail)
    assert mail.ack(held)["status"] == "completed"
    mail.take_one(lease_seconds=10)
    pass_time(mail.database, 11)
    last = put(mail)
    assert [event.id for event in mail.take()] == [last.event_id]
    assert mail.state(first.event_id) is State.COMPLETED


def test_quarantined_event_is_not_superseded(mail: Mailbox) -> None:
    bad = put(mail)
    mail.reject(mail.take_one())
    put(mail)
    assert mail.state(bad.event_id) is State.QUARANTINED
    mail.redrive(bad.event_id)
    newest = put(mail)
    assert mail.state(bad.event_id) is State.CANCELLED
    assert [event.id for event in mail.take()] == [newest.event_id]


@pytest.mark.parametrize(
    "other", [{"supersedes_key": "price "}, {"supersedes_key": None}, {"project": "q"}]
)
def test_supersede_is_scoped_to_key_project_and_inbox(
    mail: Mailbox, tenant: Tenant, other: dict[str, object]
) -> None:
    neighbour = tenant.agent()
    elsewhere = neighbour.publish(supersedes_key="price")
    mine = put(mail)
    put(mail, **other)
    assert mail.state(mine.event_id) is State.CLAIMABLE
    assert neighbour.state(elsewhere.event_id) is State.CLAIMABLE


def test_events_of_other_producers_are_not_superseded(mail: Mailbox, tenant: Tenant) -> None:
    theirs = put(mail)
    neighbour = tenant.agent().agent
    own, newer = put(mail, producer=neighbour), put(mail, producer=neighbour)
    assert states(mail, theirs, own, newer) == [State.CLAIMABLE, State.CANCELLED, State.CLAIMABLE]
    put(mail)
    assert states(mail, theirs, newer) == [State.CANCELLED, State.CLAIMABLE]


def test_fan_out_supersedes_in_every_inbox(mail: Mailbox, tenant: Tenant) -> None:
    neighbour = tenant.agent()
    both = {"recipients": (mail.id, neighbour.id), "supersedes_key": "k"}
    first = mail.publish_many([mail.publication(**both)])
    second = mail.publish_many([mail.publication(**both)])
    assert [box.state(e.event_id) for box, e in zip((mail, neighbour), first, strict=True)] == [
        State.CANCELLED
    ] * 2
    assert [box.state(e.event_id) for box, e in zip((mail, neighbour), second, strict=True)] == [
        State.CLAIMABLE
    ] * 2


def test_last_event_in_a_batch_supersedes_earlier_ones(mail: Mailbox) -> None:
    alike = mail.publication(supersedes_key="k", payload=b'{"n":1}', extra_payloads=(b'{"n":2}',))
    later = mail.publication(supersedes_key="k", payload=b'{"n":3}', ordering_key="o")
    published = mail.publish_many([alike, mail.publication(), later])
    assert [p.state for p in published] == [
        State.CANCELLED,
        State.CANCELLED,
        State.CLAIMABLE,
        State.CLAIMABLE,
    ]
    assert [p.state for p in published] == states(mail, *published)
    assert [p.sequence_number for p in published] == [1, 2, 3, 4]


def test_superseded_head_advances_its_ordering_key(mail: Mailbox) -> None:
    head = put(mail, ordering_key="o")
    waits = mail.publish(ordering_key="o")
    goes_too = put(mail, ordering_key="o", supersedes_key="other")
    many = [
        mail.publication(supersedes_key="price", ordering_key="o"),
        mail.publication(supersedes_key="other", ordering_key="o"),
    ]
    new = mail.publish_many(many)
    assert states(mail, head, waits, goes_too, *new) == [
        State.CANCELLED,
        State.CLAIMABLE,
        State.CANCELLED,
        State.WAITING,
        State.WAITING,
    ]
    order = []
    for _ in range(3):
        event = mail.take_one()
        order.append(event.id)
        mail.ack(event)
    assert order == [waits.event_id, *(e.event_id for e in new)]
    assert mail.take() == []


def test_new_event_becomes_head_after_superseding_the_only_one(mail: Mailbox) -> None:
    put(mail, ordering_key="o")
    new = put(mail, ordering_key="o")
    event = mail.take_one()
    assert (event.id, event.told["ordering_sequence"]) == (new.event_id, 2)


def test_superseded_event_sends_the_requested_report(mail: Mailbox, tenant: Tenant) -> None:
    producer = tenant.agent()
    old = put(mail, report=frozenset({"cancelled"}), producer=producer.agent)
    later = put(mail, report=frozenset({"cancelled"}), delay_seconds=60, producer=producer.agent)
    put(mail, producer=producer.agent)
    actual = [event.told["payload"] for event in producer.take()]
    assert [(t["status"], t["reason"]) for t in actual] == [("cancelled", "superseded")] * 2
    assert {t["event_id"][4:] for t in actual} == {old.event_id.hex(), later.event_id.hex()}


def test_superseded_event_frees_capacity(mail: Mailbox) -> None:
    mail.set_limits(max_pending=1)
    for _ in range(3):
        newest = put(mail)
    with unchanged(mail.database), pytest.raises(InboxFull):
        put(mail, supersedes_key="other")
    assert mail.state(newest.event_id) is State.CLAIMABLE


def test_idempotent_repeat_supersedes_nothing(mail: Mailbox) -> None:
    first = put(mail, idempotency_key="i")
    second = put(mail)
    again = put(mail, idempotency_key="i")
    assert again.existing
    assert again.event_id == first.event_id
    assert mail.state(second.event_id) is State.CLAIMABLE


def test_prune_deletes_keys_of_archived_events(mail: Mailbox) -> None:
    put(mail)
    mail.ack(mail.take_one())
    kept = put(mail, supersedes_key="other")
    assert kept.sequence_number == 2
    pass_time(mail.database, days=40)
    mail.retain()

    def prune(limit: int) -> int:
        return mail.run(lambda session: supersede.prune(session, limit=limit))

    assert [prune(1), prune(10), prune(10)] == [1, 1, 0]
    assert rows(mail) == 0
    put(mail)
    pass_time(mail.database, days=1)
    assert prune(10) == 0


def test_supersedes_a_redriven_event_that_waits_behind_a_newer_head(mail: Mailbox) -> None:
    keys = {"ordering_key": "k", "supersedes_key": "state"}
    redriven = mail.publish(**keys).event_id
    mail.reject(mail.take_one())
    head = mail.publish(**keys).event_id
    mail.redrive(redriven)
    newest = mail.publish(**keys).event_id
    assert [mail.state(redriven), mail.state(head)] == [State.CANCELLED] * 2
    assert mail.take_one().id == newest
