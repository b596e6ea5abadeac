"""An operator's release and early delivery race with acks, claims, cancellations and timers."""

from __future__ import annotations

import pytest

from restante.errors import StaleClaim
from restante.lifecycle import State
from restante.quarantine import remaining
from testkit.factories import Mailbox
from tests.races.players import Player
from tests.races.verbs import (
    acking,
    cancelling,
    delivering_now,
    later,
    operator_releasing,
    scavenging,
)
from tests.restante.quarantine.factories import admin_of
from tests.restante.quarantine.test_canary import stop_canary_job

pytestmark = pytest.mark.servers_only
with_and_without_key = pytest.mark.parametrize("key", [None, "k"])


@with_and_without_key
def test_ack_that_waits_for_a_release_is_stale(mail: Mailbox, key: str | None) -> None:
    mail.publish(ordering_key=key)
    event = mail.take_one()
    release = Player(mail.database, operator_releasing(mail, event), holding=True)
    ack = Player(mail.database, acking(mail, event))
    ack.wait_until_blocked()
    assert release.commit() == [event.id]
    with pytest.raises(StaleClaim) as refusal:
        ack.answer()
    assert (refusal.value.members["reason"], mail.state(event.id)) == ("released", State.CLAIMABLE)


@with_and_without_key
def test_release_that_waits_for_an_ack_changes_nothing(mail: Mailbox, key: str | None) -> None:
    mail.publish(ordering_key=key)
    event = mail.take_one()
    ack = Player(mail.database, acking(mail, event), holding=True)
    release = Player(mail.database, operator_releasing(mail, event))
    release.wait_until_blocked()
    ack.commit()
    assert (release.answer(), mail.state(event.id)) == ([], State.COMPLETED)


@with_and_without_key
def test_release_that_waits_for_the_lease_timer_changes_nothing(
    mail: Mailbox, key: str | None
) -> None:
    mail.publish(ordering_key=key)
    event = mail.take_one(lease_seconds=60)
    timer = Player(later(mail, 60).database, scavenging(mail), holding=True)
    release = Player(mail.database, operator_releasing(mail, event))
    release.wait_until_blocked()
    assert (timer.commit(), release.answer(), mail.row(event.id).attempts) == (1, [], 1)


def test_lease_timer_skips_an_event_that_is_being_released(mail: Mailbox) -> None:
    mail.publish()
    event = mail.take_one(lease_seconds=60)
    release = Player(mail.database, operator_releasing(mail, event), holding=True)
    assert Player(later(mail, 60).database, scavenging(mail)).answer() == 0
    release.commit()
    assert (later(mail, 60).run_due(), mail.row(event.id).attempts) == (0, 0)


@pytest.mark.parametrize("winner", ["operator", "timer"])
def test_scheduled_event_is_appended_once(mail: Mailbox, winner: str) -> None:
    event_id = mail.publish(delay_seconds=60).event_id
    players = [
        (mail.database, delivering_now(mail, event_id)),
        (later(mail, 60).database, scavenging(mail)),
    ]
    first_work, second_work = players if winner == "operator" else players[::-1]
    first = Player(*first_work, holding=True)
    second = Player(*second_work)
    second.wait_until_blocked()
    assert (bool(first.commit()), bool(second.answer())) == (True, False)
    assert (mail.row(event_id).sequence_number, mail.inbox_row().head) == (1, 1)


def test_delay_that_the_timer_ends_is_not_ended_again(mail: Mailbox) -> None:
    mail.publish()
    event = mail.take_one()
    mail.fail(event, delay=60)
    timer = Player(later(mail, 60).database, scavenging(mail), holding=True)
    delivery = Player(mail.database, delivering_now(mail, event.id, event.generation))
    delivery.wait_until_blocked()
    assert (timer.commit(), delivery.answer()) == (1, False)
    assert mail.take_one().id == event.id


def test_cancelled_scheduled_event_is_not_delivered(mail: Mailbox) -> None:
    event_id = mail.publish(delay_seconds=60).event_id
    cancellation = Player(mail.database, cancelling(mail, event_id), holding=True)
    delivery = Player(mail.database, delivering_now(mail, event_id))
    delivery.wait_until_blocked()
    cancellation.commit()
    assert (delivery.answer(), mail.take()) == (False, [])


def test_two_operators_continue_a_stopped_job_once(mail: Mailbox) -> None:
    job_id, _ = stop_canary_job(mail)

    def continuing(session):
        return remaining.continue_job(session, admin_of(mail.tenant), job_id)

    first = Player(mail.database, continuing, holding=True)
    second = Player(mail.database, continuing)
    second.wait_until_blocked()
    assert first.commit() == second.answer() != job_id
