"""Ack, renew, release and reject race with lease expiry."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from restante.errors import StaleClaim
from restante.inbox.leasing.settle import Reject, settle_one
from restante.inbox.state import timers
from restante.lifecycle import State
from tests.databases.races.players import Player, stop_before
from tests.databases.races.verbs import acking, cancelling, later, releasing, renewing, scavenging
from tests.support.factories import AgentInbox, Event

pytestmark = pytest.mark.servers_only


def rejecting(inbox: AgentInbox, event: Event) -> Callable[..., Any]:
    order = Reject(event.id, event.generation, "never")
    return lambda session: settle_one(session, inbox.agent, order)


SETTLES = {
    "ack": (acking, State.COMPLETED),
    "renew": (renewing, State.CLAIMED),
    "release": (releasing, State.CLAIMABLE),
    "reject": (rejecting, State.QUARANTINED),
}
each = pytest.mark.parametrize("verb", SETTLES)
keyed = pytest.mark.parametrize("key", [None, "k"], ids=["plain", "keyed"])


def claimed(inbox: AgentInbox, key: str | None) -> Event:
    """Publish two events and claim the first with a 10-second lease."""
    inbox.publish(ordering_key=key, max_attempts=1)
    inbox.publish(ordering_key=key)
    return inbox.take_one(lease_seconds=10)


@each
@keyed
def test_expiry_skips_an_event_that_is_being_settled(
    inbox: AgentInbox, verb: str, key: str | None
) -> None:
    event = claimed(inbox, key)
    settling, state = SETTLES[verb]
    settler = Player(inbox.database, settling(inbox, event), holding=True)
    after = later(inbox, 20)
    scavenger = Player(after.database, scavenging(after))
    assert (scavenger.answer(), scavenger.tries) == (0, 1)
    settler.commit()
    assert inbox.state(event.id) is state
    row = inbox.row(event.id)
    assert after.run_due() == 0
    assert inbox.row(event.id) == row


@each
@keyed
def test_settle_after_expiry_is_stale(inbox: AgentInbox, verb: str, key: str | None) -> None:
    event = claimed(inbox, key)
    settling, _ = SETTLES[verb]
    after = later(inbox, 20)
    scavenger = Player(after.database, scavenging(after), holding=True)
    settler = Player(inbox.database, settling(inbox, event))
    settler.wait_until_blocked()
    assert scavenger.commit() == 1
    with pytest.raises(StaleClaim) as stale:
        settler.answer()
    assert stale.value.members == {"reason": "quarantined", "current_generation": 1}
    assert inbox.state(event.id) is State.QUARANTINED
    assert len(inbox.take()) == 1


@each
def test_settle_succeeds_after_expiry_rolls_back(inbox: AgentInbox, verb: str) -> None:
    event = claimed(inbox, "k")
    settling, state = SETTLES[verb]
    after = later(inbox, 20)
    scavenger = Player(after.database, scavenging(after), holding=True)
    settler = Player(inbox.database, settling(inbox, event))
    settler.wait_until_blocked()
    scavenger.roll_back()
    settler.answer()
    assert inbox.state(event.id) is state


@each
def test_lease_that_expires_during_lock_wait_is_stale(inbox: AgentInbox, verb: str) -> None:
    """The clock is read after the lock is acquired."""
    event = claimed(inbox, None)
    before = inbox.row(event.id)
    other = Player(inbox.database, cancelling(inbox, event.id), holding=True)
    settler = Player(inbox.database, SETTLES[verb][0](inbox, event))
    settler.wait_until_blocked()
    settler.pass_time(11)
    other.roll_back()
    with pytest.raises(StaleClaim) as stale:
        settler.answer()
    assert stale.value.members == {"reason": "lease_expired", "current_generation": 1}
    assert inbox.row(event.id) == before


def test_renewal_between_timer_scan_and_lock_is_kept(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    event = claimed(inbox, None)
    after = later(inbox, 20)
    with stop_before(monkeypatch, timers.locks, "lock_rows") as stop:
        scavenger = Player(after.database, scavenging(after))
        stop.wait_until_reached()
        inbox.renew(event, lease_seconds=500)
        stop.let_go()
        assert scavenger.answer() == 0
    assert inbox.state(event.id) is State.CLAIMED
    assert inbox.ack(event)["status"] == "completed"


def test_ack_between_timer_scan_and_lock_is_kept(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    event = claimed(inbox, None)
    after = later(inbox, 20)
    with stop_before(monkeypatch, timers.locks, "lock_rows") as stop:
        scavenger = Player(after.database, scavenging(after))
        stop.wait_until_reached()
        inbox.ack(event)
        stop.let_go()
        assert scavenger.answer() == 0
    assert inbox.state(event.id) is State.COMPLETED
