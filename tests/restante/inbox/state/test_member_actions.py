"""Test a member's release of a lease, and delivery of an event before its time."""

from __future__ import annotations

import pytest

from restante.errors import StaleClaim
from restante.lifecycle import State
from tests.databases.races.verbs import delivering_now, member_releasing
from tests.support.factories import AgentInbox, pass_time, set_rules


def test_old_holder_is_stale_even_before_the_next_claim(inbox: AgentInbox) -> None:
    inbox.publish()
    event = inbox.take_one()
    assert inbox.run(member_releasing(inbox, event)) == [event.id]
    for settle in (inbox.ack, inbox.renew, inbox.release, inbox.reject):
        with pytest.raises(StaleClaim) as refusal:
            settle(event)
        assert refusal.value.members["reason"] == "released"
    (entry,) = inbox.read(event.id)["timeline"]
    assert (entry["kind"], entry["actor"], entry["generation"]) == ("lease_released", "opr_1", 1)


def test_release_uses_no_attempt_and_never_quarantines(inbox: AgentInbox) -> None:
    set_rules(inbox.database, max_releases=1)
    event_id = inbox.publish(max_attempts=1).event_id
    for _ in range(3):
        inbox.run(member_releasing(inbox, inbox.take_one()))
    assert (inbox.state(event_id), inbox.row(event_id).attempts) == (State.CLAIMABLE, 0)


def test_newer_claim_and_other_inbox_are_not_released(inbox: AgentInbox) -> None:
    inbox.publish()
    old = inbox.take_one()
    inbox.release(old)
    new = inbox.take_one()
    assert inbox.run(member_releasing(inbox, old)) == []
    assert inbox.run(member_releasing(inbox.tenant.agent(), new)) == []
    assert inbox.ack(new)["status"] == "completed"


def test_released_event_keeps_its_ordering_key_and_frees_its_slot(inbox: AgentInbox) -> None:
    inbox.set_limits(max_in_flight=1)
    head, successor = (inbox.publish(ordering_key="k").event_id for _ in range(2))
    inbox.run(member_releasing(inbox, inbox.take_one()))
    assert (inbox.take_one().id, inbox.state(successor)) == (head, State.WAITING)


def test_release_carries_out_a_requested_cancellation(inbox: AgentInbox) -> None:
    head, successor = (inbox.publish(ordering_key="k").event_id for _ in range(2))
    event = inbox.take_one()
    inbox.cancel(head)
    inbox.run(member_releasing(inbox, event))
    assert (inbox.state(head), inbox.take_one().id) == (State.CANCELLED, successor)


def test_expired_lease_still_counts_as_an_attempt(inbox: AgentInbox) -> None:
    inbox.publish()
    event = inbox.take_one(lease_seconds=10)
    pass_time(inbox.database, 10)
    assert (inbox.run(member_releasing(inbox, event)), inbox.row(event.id).attempts) == ([], 1)


def test_scheduled_event_joins_the_end_of_its_ordering_key(inbox: AgentInbox) -> None:
    scheduled = inbox.publish(ordering_key="k", delay_seconds=600).event_id
    inbox.publish(ordering_key="k")
    assert [inbox.run(delivering_now(inbox, scheduled)) for _ in range(2)] == [True, False]
    assert (inbox.state(scheduled), inbox.row(scheduled).sequence_number) == (State.WAITING, 2)
    inbox.ack(inbox.take_one())
    assert inbox.take_one().id == scheduled


def test_only_the_retry_delay_that_was_seen_is_ended(inbox: AgentInbox) -> None:
    inbox.publish()
    event = inbox.take_one()
    inbox.fail(event, delay=600)
    assert inbox.run(delivering_now(inbox, event.id, event.generation))
    inbox.fail(inbox.take_one(), delay=600)
    assert not inbox.run(delivering_now(inbox, event.id, event.generation))
    assert (inbox.state(event.id), inbox.row(event.id).attempts) == (State.DELAYED, 2)
