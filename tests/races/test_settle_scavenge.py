"""Ack, renew, release and reject race with lease expiry."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from restante.errors import StaleClaim
from restante.inbox import timers
from restante.inbox.leasing.settle import Reject, settle_one
from restante.lifecycle import State
from testkit.factories import Event, Mailbox
from tests.races.players import Player, stop_before
from tests.races.verbs import acking, cancelling, later, releasing, renewing, scavenging

pytestmark = pytest.mark.servers_only


def rejecting(mail: Mailbox, event: Event) -> Callable[..., Any]:
    order = Reject(event.id, event.generation, "never")
    return lambda session: settle_one(session, mail.agent, order)


SETTLES = {
    "ack": (acking, State.COMPLETED),
    "renew": (renewing, State.CLAIMED),
    "release": (releasing, State.CLAIMABLE),
    "reject": (rejecting, State.QUARANTINED),
}
each = pytest.mark.parametrize("verb", SETTLES)
keyed = pytest.mark.parametrize("key", [None, "k"], ids=["plain", "keyed"])


def claimed(mail: Mailbox, key: str | None) -> Event:
    """Publish two events and claim the first with a 10-second lease."""
    mail.publish(ordering_key=key, max_attempts=1)
    mail.publish(ordering_key=key)
    return mail.take_one(lease_seconds=10)


@each
@keyed
def test_expiry_skips_an_event_that_is_being_settled(
    mail: Mailbox, verb: str, key: str | None
) -> None:
    event = claimed(mail, key)
    settling, state = SETTLES[verb]
    settler = Player(mail.database, settling(mail, event), holding=True)
    after = later(mail, 20)
    scavenger = Player(after.database, scavenging(after))
    assert (scavenger.answer(), scavenger.tries) == (0, 1)
    settler.commit()
    assert mail.state(event.id) is state
    row = mail.row(event.id)
    assert after.run_due() == 0
    assert mail.row(event.id) == row


@each
@keyed
def test_settle_after_expiry_is_stale(mail: Mailbox, verb: str, key: str | None) -> None:
    event = claimed(mail, key)
    settling, _ = SETTLES[verb]
    after = later(mail, 20)
    scavenger = Player(after.database, scavenging(after), holding=True)
    settler = Player(mail.database, settling(mail, event))
    settler.wait_until_blocked()
    assert scavenger.commit() == 1
    with pytest.raises(StaleClaim) as stale:
        settler.answer()
    assert stale.value.members == {"reason": "quarantined", "current_generation": 1}
    assert mail.state(event.id) is State.QUARANTINED
    assert len(mail.take()) == 1


@each
def test_settle_succeeds_after_expiry_rolls_back(mail: Mailbox, verb: str) -> None:
    event = claimed(mail, "k")
    settling, state = SETTLES[verb]
    after = later(mail, 20)
    scavenger = Player(after.database, scavenging(after), holding=True)
    settler = Player(mail.database, settling(mail, event))
    settler.wait_until_blocked()
    scavenger.roll_back()
    settler.answer()
    assert mail.state(event.id) is state


@each
def test_lease_that_expires_during_lock_wait_is_stale(mail: Mailbox, verb: str) -> None:
    """The clock is read after the lock is acquired."""
    event = claimed(mail, None)
    before = mail.row(event.id)
    other = Player(mail.database, cancelling(mail, event.id), holding=True)
    settler = Player(mail.database, SETTLES[verb][0](mail, event))
    settler.wait_until_blocked()
    settler.pass_time(11)
    other.roll_back()
    with pytest.raises(StaleClaim) as stale:
        settler.answer()
    assert stale.value.members == {"reason": "lease_expired", "current_generation": 1}
    assert mail.row(event.id) == before


def test_renewal_between_timer_scan_and_lock_is_kept(
    mail: Mailbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    event = claimed(mail, None)
    after = later(mail, 20)
    with stop_before(monkeypatch, timers.locks, "lock_rows") as stop:
        scavenger = Player(after.database, scavenging(after))
        stop.wait_until_reached()
        mail.renew(event, lease_seconds=500)
        stop.let_go()
        assert scavenger.answer() == 0
    assert mail.state(event.id) is State.CLAIMED
    assert mail.ack(event)["status"] == "completed"


def test_ack_between_timer_scan_and_lock_is_kept(
    mail: Mailbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    event = claimed(mail, None)
    after = later(mail, 20)
    with stop_before(monkeypatch, timers.locks, "lock_rows") as stop:
        scavenger = Player(after.database, scavenging(after))
        stop.wait_until_reached()
        mail.ack(event)
        stop.let_go()
        assert scavenger.answer() == 0
    assert mail.state(event.id) is State.COMPLETED
