"""A client retries a claim with the same claim_id while the first request still runs."""

from __future__ import annotations

import pytest

from restante.inbox.leasing import claim as claim_module
from tests.databases.races.players import Player, at_once, stop_before
from tests.databases.races.verbs import claiming, ids
from tests.support.factories import AgentInbox

pytestmark = pytest.mark.servers_only
NAME = "n" * 16
both = pytest.mark.parametrize("limit", [1, 10], ids=["some left", "all taken"])


@both
def test_retry_waits_and_returns_the_same_events(inbox: AgentInbox, limit: int) -> None:
    published = [inbox.publish().event_id for _ in range(4)]
    first = Player(inbox.database, claiming(inbox, claim_id=NAME, limit=limit), holding=True)
    second = Player(inbox.database, claiming(inbox, claim_id=NAME, limit=limit))
    second.wait_until_blocked()
    taken = ids(first.commit())
    assert taken == published[:limit]
    repeated = second.answer()
    assert (ids(repeated), repeated.spent) == (taken, False)
    assert [inbox.row(e).claim_generation for e in taken] == [1] * len(taken)


@both
def test_claim_id_is_reusable_after_rollback(inbox: AgentInbox, limit: int) -> None:
    published = [inbox.publish().event_id for _ in range(4)]
    first = Player(inbox.database, claiming(inbox, claim_id=NAME, limit=limit), holding=True)
    second = Player(inbox.database, claiming(inbox, claim_id=NAME, limit=limit))
    second.wait_until_blocked()
    first.roll_back()
    # InnoDB removes the claim record before it unlocks the events. The waiting request may find
    # them still locked, and then reports them as claimable.
    answer = second.answer()
    assert ids(answer) or answer.claimable == len(published)
    rest = ids(inbox.claim(claim_id=NAME, limit=limit))
    assert rest == (ids(answer) or published[:limit])
    assert [inbox.row(e).claim_generation for e in rest] == [1] * len(rest)


@both
def test_retry_before_leases_are_granted_returns_the_same_events(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch, limit: int
) -> None:
    published = [inbox.publish().event_id for _ in range(4)]
    with stop_before(monkeypatch, claim_module, "_grant_leases") as stop:
        first = Player(inbox.database, claiming(inbox, claim_id=NAME, limit=limit))
        stop.wait_until_reached()
        second = Player(inbox.database, claiming(inbox, claim_id=NAME, limit=limit))
        second.wait_until_blocked()
        stop.let_go()
    taken = ids(first.answer())
    assert taken == ids(second.answer()) == published[:limit]


def test_different_claim_id_does_not_wait(inbox: AgentInbox) -> None:
    published = [inbox.publish().event_id for _ in range(2)]
    first = Player(inbox.database, claiming(inbox, claim_id=NAME, limit=1), holding=True)
    second = Player(inbox.database, claiming(inbox, claim_id="o" * 16, limit=1))
    assert (ids(second.answer()), second.tries) == (published[1:], 1)
    assert ids(first.commit()) == published[:1]


def test_concurrent_requests_with_one_claim_id_claim_once(inbox: AgentInbox) -> None:
    inbox.publish_many(inbox.publication() for _ in range(20))
    answers = at_once(inbox.database, [claiming(inbox, claim_id=NAME, limit=3) for _ in range(4)])
    assert {tuple(ids(answer)) for answer in answers} == {tuple(ids(answers[0]))}
    assert len(ids(answers[0])) == 3
    assert inbox.claim(limit=100).claimable == 0
