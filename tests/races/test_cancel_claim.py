"""Cancellation races with claims, settlement and scheduling."""

from __future__ import annotations

import pytest

from restante.lifecycle import State
from testkit.factories import Mailbox, pass_time
from tests.races.players import Player
from tests.races.verbs import acking, cancelling, claiming, ids, releasing, scavenging

pytestmark = pytest.mark.servers_only


def test_claim_skips_an_event_that_is_being_cancelled(mail: Mailbox) -> None:
    event = mail.publish().event_id
    canceller = Player(mail.database, cancelling(mail, event), holding=True)
    claimer = Player(mail.database, claiming(mail))
    assert (ids(claimer.answer()), claimer.tries) == ([], 1)
    assert canceller.commit() == "cancelled"
    assert mail.take() == []

    event = mail.publish().event_id
    canceller = Player(mail.database, cancelling(mail, event), holding=True)
    canceller.roll_back()
    assert mail.take_one().id == event


def test_cancel_after_claim_only_requests_cancellation(mail: Mailbox) -> None:
    event = mail.publish().event_id
    claimer = Player(mail.database, claiming(mail), holding=True)
    canceller = Player(mail.database, cancelling(mail, event))
    canceller.wait_until_blocked()
    assert ids(claimer.commit()) == [event]
    assert canceller.answer() == "cancel_requested"
    row = mail.row(event)
    assert (row.state, row.cancel_requested) == (State.CLAIMED, True)


def test_cancel_succeeds_after_claim_rolls_back(mail: Mailbox) -> None:
    event = mail.publish().event_id
    claimer = Player(mail.database, claiming(mail), holding=True)
    canceller = Player(mail.database, cancelling(mail, event))
    canceller.wait_until_blocked()
    claimer.roll_back()
    assert canceller.answer() == "cancelled"
    assert mail.row(event).claim_generation == 0


@pytest.mark.parametrize("key", [None, "k"])
def test_cancel_and_settle_are_consistent_in_either_order(mail: Mailbox, key: str | None) -> None:
    for settling, end in ((acking, State.COMPLETED), (releasing, State.CLAIMABLE)):
        for cancel_first in (True, False):
            event_id = mail.publish(ordering_key=key).event_id
            event = mail.take_one()
            assert event.id == event_id
            works = [cancelling(mail, event_id), settling(mail, event)]
            if not cancel_first:
                works.reverse()
            first = Player(mail.database, works[0], holding=True)
            second = Player(mail.database, works[1])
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
            assert mail.state(event_id) is state


def test_event_is_cancelled_even_as_it_becomes_due(mail: Mailbox) -> None:
    for cancel_first in (True, False):
        event = mail.publish(delay_seconds=10).event_id
        pass_time(mail.database, 10)
        works = [cancelling(mail, event), scavenging(mail)]
        if cancel_first:
            canceller = Player(mail.database, works[0], holding=True)
            scheduler = Player(mail.database, works[1])
            assert (scheduler.answer(), scheduler.tries) == (0, 1)
            assert canceller.commit() == "cancelled"
            assert mail.inbox_row().head == 0
        else:
            scheduler = Player(mail.database, works[1], holding=True)
            canceller = Player(mail.database, works[0])
            canceller.wait_until_blocked()
            assert scheduler.commit() == 1
            assert canceller.answer() == "cancelled"
            assert mail.inbox_row().head == 1
        assert mail.state(event) is State.CANCELLED
