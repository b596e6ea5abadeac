"""A member's release and early delivery race with acks, claims, cancellations and timers."""

from __future__ import annotations

import pytest

from restante.bulk import remaining
from restante.errors import StaleClaim
from restante.lifecycle import State
from tests.databases.races.players import Player
from tests.databases.races.verbs import (
    acking,
    cancelling,
    delivering_now,
    later,
    member_releasing,
    scavenging,
)
from tests.restante.quarantine.factories import admin_of, stop_canary_job
from tests.support.factories import AgentInbox

pytestmark = pytest.mark.servers_only
with_and_without_key = pytest.mark.parametrize("key", [None, "k"])


@with_and_without_key
def test_ack_that_waits_for_a_release_is_stale(inbox: AgentInbox, key: str | None) -> None:
    inbox.publish(ordering_key=key)
    event = inbox.take_one()
    release = Player(inbox.database, member_releasing(inbox, event), holding=True)
    ack = Player(inbox.database, acking(inbox, event))
    ack.wait_until_blocked()
    assert release.commit() == [event.id]
    with pytest.raises(StaleClaim) as refusal:
        ack.answer()
    assert (refusal.value.members["reason"], inbox.state(event.id)) == ("released", State.CLAIMABLE)


@with_and_without_key
def test_release_that_waits_for_an_ack_changes_nothing(inbox: AgentInbox, key: str | None) -> None:
    inbox.publish(ordering_key=key)
    event = inbox.take_one()
    ack = Player(inbox.database, acking(inbox, event), holding=True)
    release = Player(inbox.database, member_releasing(inbox, event))
    release.wait_until_blocked()
    ack.commit()
    assert (release.answer(), inbox.state(event.id)) == ([], State.COMPLETED)


@with_and_without_key
def test_release_that_waits_for_the_lease_timer_changes_nothing(
    inbox: AgentInbox, key: str | None
) -> None:
    inbox.publish(ordering_key=key)
    event = inbox.take_one(lease_seconds=60)
    timer = Player(later(inbox, 60).database, scavenging(inbox), holding=True)
    release = Player(inbox.database, member_releasing(inbox, event))
    release.wait_until_blocked()
    assert (timer.commit(), release.answer(), inbox.row(event.id).attempts) == (1, [], 1)


def test_lease_timer_skips_an_event_that_is_being_released(inbox: AgentInbox) -> None:
    inbox.publish()
    event = inbox.take_one(lease_seconds=60)
    release = Player(inbox.database, member_releasing(inbox, event), holding=True)
    assert Player(later(inbox, 60).database, scavenging(inbox)).answer() == 0
    release.commit()
    assert (later(inbox, 60).run_due(), inbox.row(event.id).attempts) == (0, 0)


@pytest.mark.parametrize("winner", ["member", "timer"])
def test_scheduled_event_is_appended_once(inbox: AgentInbox, winner: str) -> None:
    event_id = inbox.publish(delay_seconds=60).event_id
    players = [
        (inbox.database, delivering_now(inbox, event_id)),
        (later(inbox, 60).database, scavenging(inbox)),
    ]
    first_work, second_work = players if winner == "member" else players[::-1]
    first = Player(*first_work, holding=True)
    second = Player(*second_work)
    second.wait_until_blocked()
    assert (bool(first.commit()), bool(second.answer())) == (True, False)
    assert (inbox.row(event_id).sequence_number, inbox.inbox_row().head) == (1, 1)


def test_delay_that_the_timer_ends_is_not_ended_again(inbox: AgentInbox) -> None:
    inbox.publish()
    event = inbox.take_one()
    inbox.fail(event, delay=60)
    timer = Player(later(inbox, 60).database, scavenging(inbox), holding=True)
    delivery = Player(inbox.database, delivering_now(inbox, event.id, event.generation))
    delivery.wait_until_blocked()
    assert (timer.commit(), delivery.answer()) == (1, False)
    assert inbox.take_one().id == event.id


def test_cancelled_scheduled_event_is_not_delivered(inbox: AgentInbox) -> None:
    event_id = inbox.publish(delay_seconds=60).event_id
    cancellation = Player(inbox.database, cancelling(inbox, event_id), holding=True)
    delivery = Player(inbox.database, delivering_now(inbox, event_id))
    delivery.wait_until_blocked()
    cancellation.commit()
    assert (delivery.answer(), inbox.take()) == (False, [])


def test_two_members_continue_a_stopped_job_once(inbox: AgentInbox) -> None:
    job_id, _ = stop_canary_job(inbox)

    def continuing(session):
        return remaining.continue_job(session, admin_of(inbox.tenant), job_id)

    first = Player(inbox.database, continuing, holding=True)
    second = Player(inbox.database, continuing)
    second.wait_until_blocked()
    assert first.commit() == second.answer() != job_id
