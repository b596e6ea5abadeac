"""A late ack races with the next claim of the same event."""

from __future__ import annotations

import pytest

from restante.errors import StaleClaim
from restante.lifecycle import State
from testkit.factories import Mailbox, pass_time
from tests.races.players import Player
from tests.races.verbs import acking, claiming, ids, later

pytestmark = pytest.mark.servers_only


def test_ack_after_reclaim_is_stale(mail: Mailbox) -> None:
    mail.publish(backoff=(0.0, 0.0))
    old = mail.take_one(lease_seconds=10)
    after = later(mail, 20)
    claimer = Player(after.database, claiming(after), holding=True)
    acker = Player(mail.database, acking(mail, old))
    acker.wait_until_blocked()
    assert ids(claimer.commit()) == [old.id]
    with pytest.raises(StaleClaim) as stale:
        acker.answer()
    assert stale.value.members == {"reason": "reclaimed", "current_generation": 2}
    row = mail.row(old.id)
    assert (row.state, row.claim_generation, row.attempts) == (State.CLAIMED, 2, 2)


def test_uncommitted_ack_prevents_reclaim(mail: Mailbox) -> None:
    mail.publish(backoff=(0.0, 0.0))
    old = mail.take_one(lease_seconds=10)
    after = later(mail, 20)
    acker = Player(mail.database, acking(mail, old), holding=True)
    claimer = Player(after.database, claiming(after))
    assert (ids(claimer.answer()), claimer.tries) == ([], 1)
    assert acker.commit()["status"] == "completed"
    pass_time(mail.database, 20)
    assert mail.take() == []
    row = mail.row(old.id)
    assert (row.state, row.claim_generation) == (State.COMPLETED, 1)


def test_concurrent_acks_return_the_same_result(mail: Mailbox) -> None:
    mail.publish()
    event = mail.take_one()
    first = Player(mail.database, acking(mail, event), holding=True)
    second = Player(mail.database, acking(mail, event))
    second.wait_until_blocked()
    result = first.commit()
    assert second.answer() == result
