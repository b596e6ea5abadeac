"""A superseding publish races with claims, settlement and other publishes."""

from __future__ import annotations

import pytest

from restante.lifecycle import State
from testkit.factories import Mailbox, Tenant, pass_time
from tests.races.players import Player, at_once
from tests.races.verbs import acking, claiming, ids, publishing, releasing

pytestmark = pytest.mark.servers_only

KEY = {"supersedes_key": "k"}


def test_claim_skips_an_event_that_is_being_superseded(mail: Mailbox) -> None:
    old = mail.publish(**KEY)
    publisher = Player(mail.database, publishing(mail, **KEY), holding=True)
    claimer = Player(mail.database, claiming(mail))
    assert (ids(claimer.answer()), claimer.tries) == ([], 1)
    publisher.roll_back()
    assert mail.state(old.event_id) is State.CLAIMABLE
    publisher = Player(mail.database, publishing(mail, **KEY), holding=True)
    (new,) = publisher.commit()
    assert mail.state(old.event_id) is State.CANCELLED
    assert [event.id for event in mail.take()] == [new.event_id]


@pytest.mark.parametrize("key", [None, "o"])
def test_claimed_event_is_not_superseded(mail: Mailbox, key: str | None) -> None:
    old = mail.publish(ordering_key=key, **KEY)
    claimer = Player(mail.database, claiming(mail), holding=True)
    publisher = Player(mail.database, publishing(mail, ordering_key=key, **KEY))
    publisher.wait_until_blocked()
    assert ids(claimer.commit()) == [old.event_id]
    (new,) = publisher.answer()
    assert mail.state(old.event_id) is State.CLAIMED
    assert mail.state(new.event_id) is (State.CLAIMABLE if key is None else State.WAITING)


def test_event_is_superseded_after_claim_rolls_back(mail: Mailbox) -> None:
    old = mail.publish(**KEY)
    claimer = Player(mail.database, claiming(mail), holding=True)
    publisher = Player(mail.database, publishing(mail, **KEY))
    publisher.wait_until_blocked()
    claimer.roll_back()
    publisher.answer()
    assert mail.state(old.event_id) is State.CANCELLED


@pytest.mark.parametrize("key", [None, "o"])
@pytest.mark.parametrize("first_is", ["publication", "end"])
def test_released_event_is_superseded_whichever_commits_first(
    mail: Mailbox, key: str | None, first_is: str
) -> None:
    for ends, left in ((acking, State.COMPLETED), (releasing, State.CANCELLED)):
        old = mail.publish(ordering_key=key, **KEY)
        held = mail.take_one()
        assert held.id == old.event_id
        works = [publishing(mail, ordering_key=key, **KEY), ends(mail, held)]
        if first_is == "end":
            works.reverse()
        first = Player(mail.database, works[0], holding=True)
        second = Player(mail.database, works[1])
        second.wait_until_blocked()
        first.commit()
        second.answer()
        assert mail.state(old.event_id) is left
        settle_all(mail)


def settle_all(mail: Mailbox) -> None:
    """Acknowledge all remaining events."""
    pass_time(mail.database, 3600)
    while events := mail.take():
        for event in events:
            mail.ack(event)


def test_concurrent_superseding_publishes_leave_one_event(mail: Mailbox, tenant: Tenant) -> None:
    other = tenant.agent()
    to = [(mail.id, other.id), (other.id, mail.id)]
    for _ in range(3):
        outcomes = at_once(
            mail.database,
            [publishing(mail, recipients=to[i % 2], ordering_key=f"o{i}", **KEY) for i in range(6)],
        )
        assert not [o for o in outcomes if isinstance(o, BaseException)]
        for box in (mail, other):
            assert len(box.take()) == 1
        settle_all(mail)
        settle_all(other)
