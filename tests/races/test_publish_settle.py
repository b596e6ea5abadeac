"""Publishing races with settling the head of the same ordering key."""

from __future__ import annotations

import pytest

from restante.lifecycle import State
from testkit.factories import Mailbox
from tests.races.players import Player, at_once
from tests.races.verbs import acking, cancelling, publishing, releasing

pytestmark = pytest.mark.servers_only


def test_ack_promotes_a_concurrently_published_event(mail: Mailbox) -> None:
    mail.publish(ordering_key="k")
    head = mail.take_one()
    publisher = Player(mail.database, publishing(mail, ordering_key="k"), holding=True)
    acker = Player(mail.database, acking(mail, head))
    acker.wait_until_blocked()
    (new,) = publisher.commit()
    assert new.state is State.WAITING
    acker.answer()
    assert mail.take_one().id == new.event_id


def test_event_published_after_ack_becomes_head(mail: Mailbox) -> None:
    mail.publish(ordering_key="k")
    head = mail.take_one()
    acker = Player(mail.database, acking(mail, head), holding=True)
    publisher = Player(mail.database, publishing(mail, ordering_key="k"))
    publisher.wait_until_blocked()
    acker.commit()
    (new,) = publisher.answer()
    assert new.state is State.CLAIMABLE
    assert mail.take_one().told["fence"] == 2


@pytest.mark.parametrize("first", ["publish", "settle"])
def test_ordering_key_stays_usable_after_rollback(mail: Mailbox, first: str) -> None:
    mail.publish(ordering_key="k")
    head = mail.take_one()
    works = [publishing(mail, ordering_key="k"), acking(mail, head)]
    if first == "settle":
        works.reverse()
    one = Player(mail.database, works[0], holding=True)
    two = Player(mail.database, works[1])
    two.wait_until_blocked()
    one.roll_back()
    two.answer()
    if first == "publish":
        assert (mail.state(head.id), mail.take()) == (State.COMPLETED, [])
        assert mail.publish(ordering_key="k").state is State.CLAIMABLE
    else:
        assert mail.state(head.id) is State.CLAIMED
        mail.ack(head)
        assert len(mail.take()) == 1


def test_released_head_stays_ahead_of_a_concurrent_publish(mail: Mailbox) -> None:
    mail.publish(ordering_key="k")
    head = mail.take_one()
    publisher = Player(mail.database, publishing(mail, ordering_key="k"), holding=True)
    releaser = Player(mail.database, releasing(mail, head))
    releaser.wait_until_blocked()
    publisher.commit()
    releaser.answer()
    assert [e.id for e in mail.take()] == [head.id]


def test_other_ordering_keys_are_not_blocked(mail: Mailbox) -> None:
    mail.publish(ordering_key="k")
    mail.publish(ordering_key="l")
    k, other = mail.take(limit=2)
    holder = Player(mail.database, acking(mail, k), holding=True)
    second = Player(mail.database, acking(mail, other))
    assert (second.answer()["status"], second.tries) == ("completed", 1)
    third = Player(mail.database, publishing(mail, ordering_key="m"))
    assert third.answer()[0].state is State.CLAIMABLE
    holder.commit()


def test_ordering_key_stays_in_order_under_contention(mail: Mailbox) -> None:
    """At most one event is in flight during concurrent publishes, acks and cancels."""
    done: list[int] = []
    published = cancelled = 0
    for turn in range(12):
        held = mail.take(limit=5)
        assert len(held) <= 1
        works = [publishing(mail, ordering_key="k") for _ in range(2)]
        published += 2
        works += [acking(mail, event) for event in held]
        if turn % 3 == 0:
            latest = mail.publish(ordering_key="k").event_id
            cancelled += 1
            works.append(cancelling(mail, latest))
        for outcome in at_once(mail.database, works):
            assert not isinstance(outcome, Exception), outcome
        done += [event.told["ordering_sequence"] for event in held]
    while held := mail.take():
        done += [event.told["ordering_sequence"] for event in held]
        mail.ack(held[0])
    assert done == sorted(done)
    assert len(done) == published
    assert max(done) == published + cancelled
