"""Concurrent claims get different events and do not block each other."""

from __future__ import annotations

import pytest

from restante.inbox.leasing import claim_order
from restante.lifecycle import State
from tests.databases.races.players import Player, at_once, stop_after
from tests.databases.races.verbs import acking, cancelling, claiming, ids, publishing
from tests.support.factories import AgentInbox

pytestmark = [pytest.mark.quick, pytest.mark.servers_only]


@pytest.mark.parametrize("end", ["commits", "rolls back"])
def test_concurrent_claims_get_disjoint_events_without_waiting(inbox: AgentInbox, end: str) -> None:
    published = [inbox.publish().event_id for _ in range(4)]
    first = Player(inbox.database, claiming(inbox, limit=2), holding=True)
    second = Player(inbox.database, claiming(inbox, limit=9))
    assert ids(second.answer()) == published[2:]
    assert second.tries == 1
    if end == "commits":
        assert ids(first.commit()) == published[:2]
        assert inbox.take() == []
    else:
        first.roll_back()
        assert [e.id for e in inbox.take()] == published[:2]
        assert [inbox.row(e).claim_generation for e in published] == [1] * 4
    assert inbox.database.retries == {}


@pytest.mark.parametrize("order", ["pq", "qp"])
def test_claims_of_different_projects_both_get_all_events(inbox: AgentInbox, order: str) -> None:
    """The first claim asks for more events than exist, so it scans past its own."""
    mine = {p: [inbox.publish(project=p).event_id for _ in range(5)] for p in order}
    waiting = [inbox.publish(project=p, ordering_key="k").event_id for p in order * 3]
    one, two = order
    first = Player(inbox.database, claiming(inbox, one, limit=50), holding=True)
    second = Player(inbox.database, claiming(inbox, two, limit=50))
    assert ids(second.answer()) == [*mine[two], waiting[1]]
    assert ids(first.commit()) == [*mine[one], waiting[0]]
    assert inbox.database.retries == {}


def test_claims_of_different_inboxes_do_not_block(inbox: AgentInbox) -> None:
    other = inbox.tenant.agent()
    for box in (inbox, other):
        for _ in range(3):
            box.publish()
    for one, two in ((inbox, other), (other, inbox)):
        first = Player(inbox.database, claiming(one, limit=50), holding=True)
        second = Player(inbox.database, claiming(two, limit=50), holding=True)
        for player in (first, second):
            assert player.tries == 1
            player.roll_back()


def test_open_claim_takes_no_gap_lock_that_blocks_a_publish(inbox: AgentInbox) -> None:
    first = inbox.publish().event_id
    claimer = Player(inbox.database, claiming(inbox, limit=50), holding=True)
    Player(inbox.database, publishing(inbox)).answer()
    assert ids(claimer.commit()) == [first]
    assert len(inbox.take()) == 1
    assert inbox.database.retries == {}


def test_open_claim_does_not_block_ack_or_cancel(inbox: AgentInbox) -> None:
    """A claim must not keep locks on events that it examined but did not take."""
    keyed = [inbox.publish(ordering_key="k").event_id for _ in range(3)]
    head = inbox.take_one()
    delayed = inbox.publish().event_id
    inbox.release(inbox.take_one(), delay=50)
    inbox.publish()
    claimer = Player(inbox.database, claiming(inbox, limit=50), holding=True)
    acker = Player(inbox.database, acking(inbox, head))
    canceller = Player(inbox.database, cancelling(inbox, delayed))
    assert acker.answer()["status"] == "completed"
    assert canceller.answer() == "cancelled"
    assert inbox.state(keyed[1]) is State.CLAIMABLE
    assert len(claimer.commit().events) == 1


@pytest.mark.slow
def test_concurrent_claimers_take_every_event_once(inbox: AgentInbox) -> None:
    published = inbox.publish_many(inbox.publication(project="pq"[i % 2]) for i in range(120))
    taken: list[bytes] = []
    for _ in range(20):
        answers = at_once(inbox.database, [claiming(inbox, limit=3) for _ in range(4)])
        for answer in answers:
            taken += ids(answer)
        if len(taken) == 120:
            break
    assert len(taken) == len(set(taken)) == 120
    assert set(taken) == {p.event_id for p in published}
    assert {inbox.row(e).claim_generation for e in taken} == {1}


@pytest.mark.parametrize("priorities", [(0,), (0, 1, 0, 2, 0)])
@pytest.mark.parametrize("limits", [(1, 1, 1, 1), (3, 2, 5, 1), (150, 1, 2)])
def test_open_claims_take_consecutive_events_across_projects(
    inbox: AgentInbox, limits: tuple[int, ...], priorities: tuple[int, ...]
) -> None:
    """Each claim gets the next events in order, so none locked an event that it did not take."""
    drawn = [("pqppq"[i % 5], priorities[i // 2 % len(priorities)]) for i in range(160)]
    published = inbox.publish_many(inbox.publication(project=p, priority=n) for p, n in drawn)
    expected = [published[i].event_id for i in sorted(range(160), key=lambda i: -drawn[i][1])]
    players = [Player(inbox.database, claiming(inbox, limit=n), holding=True) for n in limits]
    assert [e for player in players for e in ids(player.commit())] == expected[: sum(limits)]
    assert inbox.database.retries == {}


def test_claim_skips_candidates_that_were_claimed_since_it_listed_them(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    published = [inbox.publish(project=p).event_id for p in "pqpq"]
    with stop_after(monkeypatch, claim_order, "_merged_queue") as stop:
        slow = Player(inbox.database, lambda s: (claiming(inbox, limit=1)(s), inbox.ack(taken[0])))
        stop.wait_until_reached()
        taken = inbox.take(limit=2)
    # The ack ran on another connection while the slow claim's transaction was still open.
    claimed, acked = slow.answer()
    assert (ids(claimed), acked["status"]) == (published[2:3], "completed")
    assert inbox.database.retries == {}
