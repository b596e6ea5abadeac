"""A superseding publish races with claims, settlement and other publishes."""

from __future__ import annotations

import pytest

from restante.lifecycle import State
from tests.databases.races.players import Player, at_once
from tests.databases.races.verbs import acking, claiming, ids, publishing, releasing
from tests.support.factories import AgentInbox, Tenant, pass_time

pytestmark = pytest.mark.servers_only

KEY = {"supersedes_key": "k"}


def test_claim_skips_an_event_that_is_being_superseded(inbox: AgentInbox) -> None:
    old = inbox.publish(**KEY)
    publisher = Player(inbox.database, publishing(inbox, **KEY), holding=True)
    claimer = Player(inbox.database, claiming(inbox))
    assert (ids(claimer.answer()), claimer.tries) == ([], 1)
    publisher.roll_back()
    assert inbox.state(old.event_id) is State.CLAIMABLE
    publisher = Player(inbox.database, publishing(inbox, **KEY), holding=True)
    (new,) = publisher.commit()
    assert inbox.state(old.event_id) is State.CANCELLED
    assert [event.id for event in inbox.take()] == [new.event_id]


@pytest.mark.parametrize("key", [None, "o"])
def test_claimed_event_is_not_superseded(inbox: AgentInbox, key: str | None) -> None:
    old = inbox.publish(ordering_key=key, **KEY)
    claimer = Player(inbox.database, claiming(inbox), holding=True)
    publisher = Player(inbox.database, publishing(inbox, ordering_key=key, **KEY))
    publisher.wait_until_blocked()
    assert ids(claimer.commit()) == [old.event_id]
    (new,) = publisher.answer()
    assert inbox.state(old.event_id) is State.CLAIMED
    assert inbox.state(new.event_id) is (State.CLAIMABLE if key is None else State.WAITING)


def test_event_is_superseded_after_claim_rolls_back(inbox: AgentInbox) -> None:
    old = inbox.publish(**KEY)
    claimer = Player(inbox.database, claiming(inbox), holding=True)
    publisher = Player(inbox.database, publishing(inbox, **KEY))
    publisher.wait_until_blocked()
    claimer.roll_back()
    publisher.answer()
    assert inbox.state(old.event_id) is State.CANCELLED


@pytest.mark.parametrize("key", [None, "o"])
@pytest.mark.parametrize("first_is", ["publication", "end"])
def test_released_event_is_superseded_whichever_commits_first(
    inbox: AgentInbox, key: str | None, first_is: str
) -> None:
    for ends, left in ((acking, State.COMPLETED), (releasing, State.CANCELLED)):
        old = inbox.publish(ordering_key=key, **KEY)
        held = inbox.take_one()
        assert held.id == old.event_id
        works = [publishing(inbox, ordering_key=key, **KEY), ends(inbox, held)]
        if first_is == "end":
            works.reverse()
        first = Player(inbox.database, works[0], holding=True)
        second = Player(inbox.database, works[1])
        second.wait_until_blocked()
        first.commit()
        second.answer()
        assert inbox.state(old.event_id) is left
        settle_all(inbox)


def settle_all(inbox: AgentInbox) -> None:
    """Acknowledge all remaining events."""
    pass_time(inbox.database, 3600)
    while events := inbox.take():
        for event in events:
            inbox.ack(event)


def test_concurrent_superseding_publishes_leave_one_event(
    inbox: AgentInbox, tenant: Tenant
) -> None:
    other = tenant.agent()
    to = [(inbox.id, other.id), (other.id, inbox.id)]
    for _ in range(3):
        outcomes = at_once(
            inbox.database,
            [
                publishing(inbox, recipients=to[i % 2], ordering_key=f"o{i}", **KEY)
                for i in range(6)
            ],
        )
        assert not [o for o in outcomes if isinstance(o, BaseException)]
        for box in (inbox, other):
            assert len(box.take()) == 1
        settle_all(inbox)
        settle_all(other)
