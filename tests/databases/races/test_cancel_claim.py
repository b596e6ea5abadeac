"""Cancellation races with claims, settlement and scheduling."""

from __future__ import annotations

import pytest

from restante.lifecycle import State
from tests.databases.races.players import Player
from tests.databases.races.verbs import acking, cancelling, claiming, ids, releasing, scavenging
from tests.support.factories import AgentInbox, pass_time

pytestmark = pytest.mark.servers_only


def test_claim_skips_an_event_that_is_being_cancelled(inbox: AgentInbox) -> None:
    event = inbox.publish().event_id
    canceller = Player(inbox.database, cancelling(inbox, event), holding=True)
    claimer = Player(inbox.database, claiming(inbox))
    assert (ids(claimer.answer()), claimer.tries) == ([], 1)
    assert canceller.commit() == "cancelled"
    assert inbox.take() == []

    event = inbox.publish().event_id
    canceller = Player(inbox.database, cancelling(inbox, event), holding=True)
    canceller.roll_back()
    assert inbox.take_one().id == event


def test_cancel_after_claim_only_requests_cancellation(inbox: AgentInbox) -> None:
    event = inbox.publish().event_id
    claimer = Player(inbox.database, claiming(inbox), holding=True)
    canceller = Player(inbox.database, cancelling(inbox, event))
    canceller.wait_until_blocked()
    assert ids(claimer.commit()) == [event]
    assert canceller.answer() == "cancel_requested"
    row = inbox.row(event)
    assert (row.state, row.cancel_requested) == (State.CLAIMED, True)


def test_cancel_succeeds_after_claim_rolls_back(inbox: AgentInbox) -> None:
    event = inbox.publish().event_id
    claimer = Player(inbox.database, claiming(inbox), holding=True)
    canceller = Player(inbox.database, cancelling(inbox, event))
    canceller.wait_until_blocked()
    claimer.roll_back()
    assert canceller.answer() == "cancelled"
    assert inbox.row(event).claim_generation == 0


@pytest.mark.parametrize("key", [None, "k"])
def test_cancel_and_settle_are_consistent_in_either_order(
    inbox: AgentInbox, key: str | None
) -> None:
    for settling, end in ((acking, State.COMPLETED), (releasing, State.CLAIMABLE)):
        for cancel_first in (True, False):
            event_id = inbox.publish(ordering_key=key).event_id
            event = inbox.take_one()
            assert event.id == event_id
            works = [cancelling(inbox, event_id), settling(inbox, event)]
            if not cancel_first:
                works.reverse()
            first = Player(inbox.database, works[0], holding=True)
            second = Player(inbox.database, works[1])
            second.wait_until_blocked()
            first.commit()
            try:
                result = second.answer()
            except Exception as error:  # noqa: BLE001 - the type is asserted below
                result = type(error).__name__
            if cancel_first:
                state = State.CANCELLED if end is State.CLAIMABLE else end
                assert result["status"] == state.name.lower()
            else:
                state = State.CANCELLED if end is State.CLAIMABLE else end
                assert result == ("cancelled" if end is State.CLAIMABLE else "EventFinal")
            assert inbox.state(event_id) is state


def test_event_is_cancelled_even_as_it_becomes_due(inbox: AgentInbox) -> None:
    for cancel_first in (True, False):
        event = inbox.publish(delay_seconds=10).event_id
        pass_time(inbox.database, 10)
        works = [cancelling(inbox, event), scavenging(inbox)]
        if cancel_first:
            canceller = Player(inbox.database, works[0], holding=True)
            scheduler = Player(inbox.database, works[1])
            assert (scheduler.answer(), scheduler.tries) == (0, 1)
            assert canceller.commit() == "cancelled"
            assert inbox.inbox_row().head == 0
        else:
            scheduler = Player(inbox.database, works[1], holding=True)
            canceller = Player(inbox.database, works[0])
            canceller.wait_until_blocked()
            assert scheduler.commit() == 1
            assert canceller.answer() == "cancelled"
            assert inbox.inbox_row().head == 1
        assert inbox.state(event) is State.CANCELLED
