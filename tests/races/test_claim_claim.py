"""Concurrent claims get different events and do not block each other."""

from __future__ import annotations

import pytest

from restante.inbox.leasing import claim_order
from restante.lifecycle import State
from testkit.factories import Mailbox
from tests.races.players import Player, at_once, stop_after
from tests.races.verbs import acking, cancelling, claiming, ids

pytestmark = pytest.mark.servers_only


@pytest.mark.parametrize("end", ["commits", "rolls back"])
def test_concurrent_claims_get_disjoint_events_without_waiting(mail: Mailbox, end: str) -> None:
    published = [mail.publish().event_id for _ in range(4)]
    first = Player(mail.database, claiming(mail, limit=2), holding=True)
    second = Player(mail.database, claiming(mail, limit=9))
    assert ids(second.answer()) == published[2:]
    assert second.tries == 1
    if end == "commits":
        assert ids(first.commit()) == published[:2]
        assert mail.take() == []
    else:
        first.roll_back()
        assert [e.id for e in mail.take()] == published[:2]
        assert [mail.row(e).claim_generation for e in published] == [1] * 4
    assert mail.database.retries == {}


@pytest.mark.parametrize("order", ["pq", "qp"])
def test_claims_of_different_projects_both_get_all_events(mail: Mailbox, order: str) -> None:
    """The first claim asks for more events than exist, so it scans past its own."""
    mine = {p: [mail.publish(project=p).event_id for _ in range(5)] for p in order}
    waiting = [mail.publish(project=p, ordering_key="k").event_id for p in order * 3]
    one, two = order
    first = Player(mail.database, claiming(mail, one, limit=50), holding=True)
    second = Player(mail.database, claiming(mail, two, limit=50))
    assert ids(second.answer()) == [*mine[two], waiting[1]]
    assert ids(first.commit()) == [*mine[one], waiting[0]]
    assert mail.database.retries == {}


def test_claims_of_different_inboxes_do_not_block(mail: Mailbox) -> None:
    other = mail.tenant.agent()
    for box in (mail, other):
        for _ in range(3):
            box.publish()
    for one, two in ((mail, other), (other, mail)):
        first = Player(mail.database, claiming(one, limit=50), holding=True)
        second = Player(mail.database, claiming(two, limit=50), holding=True)
        for player in (first, second):
            assert player.tries == 1
            player.roll_back()


def test_open_claim_does_not_block_ack_or_cancel(mail: Mailbox) -> None:
    """A claim must not keep locks on events that it examined but did not take."""
    keyed = [mail.publish(ordering_key="k").event_id for _ in range(3)]
    head = mail.take_one()
    delayed = mail.publish().event_id
    mail.release(mail.take_one(), delay=50)
    mail.publish()
    claimer = Player(mail.database, claiming(mail, limit=50), holding=True)
    acker = Player(mail.database, acking(mail, head))
    canceller = Player(mail.database, cancelling(mail, delayed))
    assert acker.answer()["status"] == "completed"
    assert canceller.answer() == "cancelled"
    assert mail.state(keyed[1]) is State.CLAIMABLE
    assert len(claimer.commit().events) == 1


@pytest.mark.slow
def test_concurrent_claimers_take_every_event_once(mail: Mailbox) -> None:
    published = mail.publish_many(mail.publication(project="pq"[i % 2]) for i in range(120))
    taken: list[bytes] = []
    for _ in range(20):
        answers = at_once(mail.database, [claiming(mail, limit=3) for _ in range(4)])
        for answer in answers:
            taken += ids(answer)
        if len(taken) == 120:
            break
    assert len(taken) == len(set(taken)) == 120
    assert set(taken) == {p.event_id for p in published}
    assert {mail.row(e).claim_generation for e in taken} == {1}


@pytest.mark.parametrize("priorities", [(0,), (0, 1, 0, 2, 0)])
@pytest.mark.parametrize("limits", [(1, 1, 1, 1), (3, 2, 5, 1), (150, 1, 2)])
def test_open_claims_take_consecutive_events_across_projects(
    mail: Mailbox, limits: tuple[int, ...], priorities: tuple[int, ...]
) -> None:
    """Each claim gets the next events in order, so none locked an event that it did not take."""
    drawn = [("pqppq"[i % 5], priorities[i // 2 % len(priorities)]) for i in range(160)]
    published = mail.publish_many(mail.publication(project=p, priority=n) for p, n in drawn)
    expected = [published[i].event_id for i in sorted(range(160), key=lambda i: -drawn[i][1])]
    players = [Player(mail.database, claiming(mail, limit=n), holding=True) for n in limits]
    assert [e for player in players for e in ids(player.commit())] == expected[: sum(limits)]
    assert mail.database.retries == {}


def test_claim_skips_candidates_that_were_claimed_since_it_listed_them(
    mail: Mailbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    published = [mail.publish(project=p).event_id for p in "pqpq"]
    with stop_after(monkeypatch, claim_order, "_merged_queue") as stop:
        slow = Player(mail.database, lambda s: (claiming(mail, limit=1)(s), mail.ack(taken[0])))
        stop.wait_until_reached()
        taken = mail.take(limit=2)
    # The ack ran on another connection while the slow claim's transaction was still open.
    claimed, acked = slow.answer()
    assert (ids(claimed), acked["status"]) == (published[2:3], "completed")
    assert mail.database.retries == {}
