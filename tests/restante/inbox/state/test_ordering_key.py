"""Tests for ordering keys, which deliver events one at a time in sequence order."""

from __future__ import annotations

import pytest

from restante.inbox.leasing.cursor_commit import commit_through
from restante.lifecycle import State
from tests.restante.snapshot import only_changing
from tests.support.factories import AgentInbox, Tenant, pass_time

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("stopped_clock")]


def publish_three(inbox: AgentInbox, **members: object) -> list[bytes]:
    return [inbox.publish(ordering_key="k", **members).event_id for _ in range(3)]


def states(inbox: AgentInbox, ids: list[bytes]) -> list[State | None]:
    return [inbox.state(event) for event in ids]


def test_one_claim_returns_at_most_one_event_of_a_key(inbox: AgentInbox) -> None:
    ids = publish_three(inbox)
    other = inbox.publish(ordering_key="l").event_id
    free = inbox.publish().event_id
    assert [e.id for e in inbox.take()] == [ids[0], other, free]
    assert inbox.take() == []
    assert states(inbox, ids) == [State.CLAIMED, State.WAITING, State.WAITING]


def test_key_order_ignores_priority(inbox: AgentInbox) -> None:
    ids = [inbox.publish(ordering_key="k", priority=p).event_id for p in (0, 5, 100)]
    order = []
    for number in (1, 2, 3):
        event = inbox.take_one()
        assert event.json["ordering_sequence"] == number
        order.append(event.id)
        inbox.ack(event)
    assert order == ids


@pytest.mark.parametrize("end", ["ack", "reject", "cancel", "commit", "expire", "lease", "retain"])
def test_finishing_the_head_promotes_the_next_event(inbox: AgentInbox, end: str) -> None:
    members = {"expire": {"expires_in_seconds": 500}, "lease": {"max_attempts": 1}}.get(end, {})
    ids = [inbox.publish(ordering_key="k", **members).event_id]
    pass_time(inbox.database, 100)
    ids += [inbox.publish(ordering_key="k").event_id for _ in range(2)]
    changed = ids[:2]
    if end in ("ack", "reject", "lease"):
        event = inbox.take_one(lease_seconds=5)
    match end:
        case "ack":
            with only_changing(inbox.database, *changed):
                inbox.ack(event)
        case "reject":
            with only_changing(inbox.database, *changed):
                inbox.reject(event)
        case "cancel":
            with only_changing(inbox.database, *changed):
                inbox.cancel(ids[0])
        case "commit":
            with only_changing(inbox.database, *changed):
                inbox.run(lambda s: commit_through(s, inbox.agent, 1, None))
        case "expire" | "lease":
            pass_time(inbox.database, 500)
            with only_changing(inbox.database, *changed):
                inbox.run_due()
        case "retain":
            pass_time(inbox.database, days=30, seconds=-50)
            with only_changing(inbox.database, *changed):
                assert inbox.retain() == 1
    assert states(inbox, ids)[1:] == [State.CLAIMABLE, State.WAITING]
    head = inbox.take_one()
    assert (head.id, head.json["ordering_sequence"]) == (ids[1], 2)


def test_finishing_a_waiting_event_does_not_affect_the_head(inbox: AgentInbox) -> None:
    ids = [
        inbox.publish(ordering_key="k", **m).event_id
        for m in ({}, {"expires_in_seconds": 5}, {}, {})
    ]
    head = inbox.take_one(lease_seconds=100)
    inbox.cancel(ids[2])
    pass_time(inbox.database, 6)
    inbox.run_due()
    assert states(inbox, ids) == [State.CLAIMED, State.EXPIRED, State.CANCELLED, State.WAITING]
    inbox.ack(head)
    assert inbox.take_one().id == ids[3]


@pytest.mark.parametrize("back", ["release", "delay", "fail", "lease"])
def test_released_head_remains_the_head(inbox: AgentInbox, back: str) -> None:
    ids = publish_three(inbox, backoff=(0.0, 0.0))
    event = inbox.take_one(lease_seconds=20)
    match back:
        case "release":
            inbox.release(event)
        case "delay":
            inbox.release(event, delay=20)
            assert inbox.take() == []
            pass_time(inbox.database, 20)
        case "fail":
            inbox.fail(event)
        case "lease":
            pass_time(inbox.database, 20)
    again = inbox.take_one()
    assert (again.id, again.generation, again.json["fence"]) == (ids[0], 2, 2)
    assert states(inbox, ids)[1:] == [State.WAITING, State.WAITING]


def test_scheduled_event_joins_its_key_when_due(inbox: AgentInbox) -> None:
    early = inbox.publish(ordering_key="k", delay_seconds=10).event_id
    late = inbox.publish(ordering_key="k").event_id
    assert inbox.state(late) is State.CLAIMABLE
    pass_time(inbox.database, 10)
    head = inbox.take_one()
    assert (head.id, inbox.state(early)) == (late, State.WAITING)
    inbox.ack(head)
    joined = inbox.take_one()
    assert (joined.id, joined.json["ordering_sequence"]) == (early, 2)


def test_keys_are_exact_and_scoped_to_inbox_and_project(inbox: AgentInbox, tenant: Tenant) -> None:
    keys = ["k", "K", "k ", "\u00e9", "e\u0301", "x" * 200]
    for key in keys:
        inbox.publish(ordering_key=key)
    inbox.publish(ordering_key="k", project="q")
    other = tenant.agent()
    other.publish(ordering_key="k")
    assert len(inbox.take()) == len(keys) + 1
    assert len(other.take()) == 1


def test_fences_grow_with_every_claim_of_the_key(inbox: AgentInbox) -> None:
    publish_three(inbox, backoff=(0.0, 0.0))
    fences = []
    while taken := inbox.take(limit=1, lease_seconds=9):
        fences.append(taken[0].json["fence"])
        match len(fences) % 4:
            case 0:
                inbox.ack(taken[0])
            case 1:
                inbox.release(taken[0])
            case 2:
                pass_time(inbox.database, 9)
            case _:
                inbox.fail(taken[0])
    inbox.publish(ordering_key="k")
    fences.append(inbox.take_one().json["fence"])
    assert fences == list(range(1, 14))


def test_waiting_events_are_read_and_counted_as_pending(inbox: AgentInbox) -> None:
    publish_three(inbox)
    page = inbox.page()
    assert (len(page.events), page.claimable) == (3, 1)
    assert [inbox.read(p)["status"] for p in [inbox.publish(ordering_key="k").event_id]] == [
        "pending"
    ]


def test_fan_out_orders_each_inbox_separately(inbox: AgentInbox, tenant: Tenant) -> None:
    other = tenant.agent()
    both = (inbox.id, other.id)
    inbox.publish(ordering_key="k")
    inbox.publish_many(inbox.publication(recipients=both, ordering_key="k") for _ in range(2))
    assert len(inbox.take()) == len(other.take()) == 1
    rows = [inbox.page(), other.page()]
    assert [len(page.events) for page in rows] == [3, 2]
