"""A late ack races with the next claim of the same event."""

from __future__ import annotations

import pytest

from restante.errors import StaleClaim
from restante.lifecycle import State
from tests.databases.races.players import Player
from tests.databases.races.verbs import acking, claiming, ids, later
from tests.support.factories import AgentInbox, pass_time

pytestmark = [pytest.mark.quick, pytest.mark.servers_only]


def test_ack_after_reclaim_is_stale(inbox: AgentInbox) -> None:
    inbox.publish(backoff=(0.0, 0.0))
    old = inbox.take_one(lease_seconds=10)
    after = later(inbox, 20)
    claimer = Player(after.database, claiming(after), holding=True)
    acker = Player(inbox.database, acking(inbox, old))
    acker.wait_until_blocked()
    assert ids(claimer.commit()) == [old.id]
    with pytest.raises(StaleClaim) as stale:
        acker.answer()
    assert stale.value.members == {"reason": "reclaimed", "current_generation": 2}
    row = inbox.row(old.id)
    assert (row.state, row.claim_generation, row.attempts) == (State.CLAIMED, 2, 2)


def test_uncommitted_ack_prevents_reclaim(inbox: AgentInbox) -> None:
    inbox.publish(backoff=(0.0, 0.0))
    old = inbox.take_one(lease_seconds=10)
    after = later(inbox, 20)
    acker = Player(inbox.database, acking(inbox, old), holding=True)
    claimer = Player(after.database, claiming(after))
    assert (ids(claimer.answer()), claimer.tries) == ([], 1)
    assert acker.commit()["status"] == "completed"
    pass_time(inbox.database, 20)
    assert inbox.take() == []
    row = inbox.row(old.id)
    assert (row.state, row.claim_generation) == (State.COMPLETED, 1)


def test_concurrent_acks_return_the_same_result(inbox: AgentInbox) -> None:
    inbox.publish()
    event = inbox.take_one()
    first = Player(inbox.database, acking(inbox, event), holding=True)
    second = Player(inbox.database, acking(inbox, event))
    second.wait_until_blocked()
    result = first.commit()
    assert second.answer() == result
