"""Test an operator's release of a lease, and delivery of an event before its time."""

from __future__ import annotations

import pytest

from restante.errors import StaleClaim
from restante.lifecycle import State
from testkit.factories import Mailbox, pass_time, set_rules
from tests.races.verbs import delivering_now, operator_releasing


def test_old_holder_is_stale_even_before_the_next_claim(mail: Mailbox) -> None:
    mail.publish()
    event = mail.take_one()
    assert mail.run(operator_releasing(mail, event)) == [event.id]
    for settle in (mail.ack, mail.renew, mail.release, mail.reject):
        with pytest.raises(StaleClaim) as refusal:
            settle(event)
        assert refusal.value.members["reason"] == "released"
    (entry,) = mail.read(event.id)["timeline"]
    assert (entry["kind"], entry["actor"], entry["generation"]) == ("lease_released", "opr_1", 1)


def test_release_uses_no_attempt_and_never_quarantines(mail: Mailbox) -> None:
    set_rules(mail.database, max_releases=1)
    event_id = mail.publish(max_attempts=1).event_id
    for _ in range(3):
        mail.run(operator_releasing(mail, mail.take_one()))
    assert (mail.state(event_id), mail.row(event_id).attempts) == (State.CLAIMABLE, 0)


def test_newer_claim_and_other_inbox_are_not_released(mail: Mailbox) -> None:
    mail.publish()
    old = mail.take_one()
    mail.release(old)
    new = mail.take_one()
    assert mail.run(operator_releasing(mail, old)) == []
    assert mail.run(operator_releasing(mail.tenant.agent(), new)) == []
    assert mail.ack(new)["status"] == "completed"


def test_released_event_keeps_its_ordering_key_and_frees_its_slot(mail: Mailbox) -> None:
    mail.set_limits(max_in_flight=1)
    head, successor = (mail.publish(ordering_key="k").event_id for _ in range(2))
    mail.run(operator_releasing(mail, mail.take_one()))
    assert (mail.take_one().id, mail.state(successor)) == (head, State.WAITING)


def test_release_carries_out_a_requested_cancellation(mail: Mailbox) -> None:
    head, successor = (mail.publish(ordering_key="k").event_id for _ in range(2))
    event = mail.take_one()
    mail.cancel(head)
    mail.run(operator_releasing(mail, event))
    assert (mail.state(head), mail.take_one().id) == (State.CANCELLED, successor)


def test_expired_lease_still_counts_as_an_attempt(mail: Mailbox) -> None:
    mail.publish()
    event = mail.take_one(lease_seconds=10)
    pass_time(mail.database, 10)
    assert (mail.run(operator_releasing(mail, event)), mail.row(event.id).attempts) == ([], 1)


def test_scheduled_event_joins_the_end_of_its_ordering_key(mail: Mailbox) -> None:
    scheduled = mail.publish(ordering_key="k", delay_seconds=600).event_id
    mail.publish(ordering_key="k")
    assert [mail.run(delivering_now(mail, scheduled)) for _ in range(2)] == [True, False]
    assert (mail.state(scheduled), mail.row(scheduled).sequence_number) == (State.WAITING, 2)
    mail.ack(mail.take_one())
    assert mail.take_one().id == scheduled


def test_only_the_retry_delay_that_was_seen_is_ended(mail: Mailbox) -> None:
    mail.publish()
    event = mail.take_one()
    mail.fail(event, delay=600)
    assert mail.run(delivering_now(mail, event.id, event.generation))
    mail.fail(mail.take_one(), delay=600)
    assert not mail.run(delivering_now(mail, event.id, event.generation))
    assert (mail.state(event.id), mail.row(event.id).attempts) == (State.DELAYED, 2)
