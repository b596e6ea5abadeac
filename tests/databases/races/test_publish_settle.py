"""Publishing races with settling the head of the same ordering key."""

from __future__ import annotations

import pytest

from restante.lifecycle import State
from tests.databases.races.players import Player, at_once
from tests.databases.races.verbs import acking, cancelling, publishing, releasing
from tests.support.factories import AgentInbox

pytestmark = [pytest.mark.quick, pytest.mark.servers_only]


def test_event_published_during_an_ack_is_claimed_next(inbox: AgentInbox) -> None:
    inbox.publish(ordering_key="k")
    head = inbox.take_one()
    publisher = Player(inbox.database, publishing(inbox, ordering_key="k"), holding=True)
    inbox.ack(head)
    (new,) = publisher.commit()
    assert new.state is State.WAITING
    assert inbox.take_one().id == new.event_id


def test_event_published_after_ack_becomes_head(inbox: AgentInbox) -> None:
    inbox.publish(ordering_key="k")
    head = inbox.take_one()
    acker = Player(inbox.database, acking(inbox, head), holding=True)
    publisher = Player(inbox.database, publishing(inbox, ordering_key="k"))
    publisher.wait_until_blocked()
    acker.commit()
    (new,) = publisher.answer()
    assert new.state is State.CLAIMABLE
    assert inbox.take_one().json["fence"] == 2


@pytest.mark.parametrize("first", ["publish", "settle"])
def test_ordering_key_stays_usable_after_rollback(inbox: AgentInbox, first: str) -> None:
    inbox.publish(ordering_key="k")
    head = inbox.take_one()
    works = [publishing(inbox, ordering_key="k"), acking(inbox, head)]
    if first == "settle":
        works.reverse()
    one = Player(inbox.database, works[0], holding=True)
    two = Player(inbox.database, works[1])
    if first == "settle":
        two.wait_until_blocked()
    else:
        two.answer()
    one.roll_back()
    two.answer()
    if first == "publish":
        assert (inbox.state(head.id), inbox.take()) == (State.COMPLETED, [])
        assert inbox.publish(ordering_key="k").state is State.CLAIMABLE
    else:
        assert inbox.state(head.id) is State.CLAIMED
        inbox.ack(head)
        assert len(inbox.take()) == 1


def test_released_head_stays_ahead_of_a_concurrent_publish(inbox: AgentInbox) -> None:
    inbox.publish(ordering_key="k")
    head = inbox.take_one()
    publisher = Player(inbox.database, publishing(inbox, ordering_key="k"), holding=True)
    releaser = Player(inbox.database, releasing(inbox, head))
    releaser.wait_until_blocked()
    publisher.commit()
    releaser.answer()
    assert [e.id for e in inbox.take()] == [head.id]


def test_other_ordering_keys_are_not_blocked(inbox: AgentInbox) -> None:
    inbox.publish(ordering_key="k")
    inbox.publish(ordering_key="l")
    k, other = inbox.take(limit=2)
    holder = Player(inbox.database, acking(inbox, k), holding=True)
    second = Player(inbox.database, acking(inbox, other))
    assert (second.answer()["status"], second.tries) == ("completed", 1)
    third = Player(inbox.database, publishing(inbox, ordering_key="m"))
    assert third.answer()[0].state is State.CLAIMABLE
    holder.commit()


def test_ordering_key_stays_in_order_under_contention(inbox: AgentInbox) -> None:
    """At most one event is in flight during concurrent publishes, acks and cancels."""
    done: list[int] = []
    published = cancelled = 0
    for turn in range(12):
        held = inbox.take(limit=5)
        assert len(held) <= 1
        works = [publishing(inbox, ordering_key="k") for _ in range(2)]
        published += 2
        works += [acking(inbox, event) for event in held]
        if turn % 3 == 0:
            latest = inbox.publish(ordering_key="k").event_id
            cancelled += 1
            works.append(cancelling(inbox, latest))
        for outcome in at_once(inbox.database, works):
            assert not isinstance(outcome, Exception), outcome
        done += [event.json["ordering_sequence"] for event in held]
    while held := inbox.take():
        done += [event.json["ordering_sequence"] for event in held]
        inbox.ack(held[0])
    assert done == sorted(done)
    assert len(done) == published
    assert max(done) == published + cancelled
