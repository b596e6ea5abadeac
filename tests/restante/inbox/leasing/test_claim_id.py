"""Tests for idempotent claims with `claim_id`."""

from __future__ import annotations

import pytest

from restante.errors import NotFound
from restante.inbox.leasing.live_claims import get_claim
from tests.restante.snapshot import unchanged
from tests.support.factories import AgentInbox, pass_time

pytestmark = pytest.mark.quick

CLAIM_ID = "n" * 16


def test_repeated_claim_returns_the_same_events(inbox: AgentInbox) -> None:
    inbox.publish_many(inbox.publication() for _ in range(3))
    first = inbox.take(limit=2, claim_id=CLAIM_ID)
    with unchanged(inbox.database):
        again = inbox.claim(limit=2, claim_id=CLAIM_ID)
    original = [event.json for event in first]
    repeated = [e.json for e in inbox.take(limit=2, claim_id=CLAIM_ID)]
    for event in original + repeated:
        del event["lease_remaining_ms"]
    assert repeated == original
    assert (again.spent, again.claim_id, len(again.events)) == (False, CLAIM_ID, 2)


def test_repeated_claim_preserves_order(inbox: AgentInbox) -> None:
    inbox.publish_many(inbox.publication(priority=n) for n in (0, 7, -3, 7))
    first = [event.id for event in inbox.take(claim_id=CLAIM_ID)]
    assert [event.id for event in inbox.take(claim_id=CLAIM_ID)] == first


def test_repeated_claim_returns_only_events_still_held(inbox: AgentInbox) -> None:
    inbox.publish_many(inbox.publication() for _ in range(3))
    a, b, c = inbox.take(claim_id=CLAIM_ID)
    inbox.ack(a)
    inbox.release(b)
    inbox.take_one()
    assert [e.id for e in inbox.take(claim_id=CLAIM_ID)] == [c.id]


def test_claim_id_is_spent_after_its_leases_expire(inbox: AgentInbox) -> None:
    inbox.publish()
    inbox.take(claim_id=CLAIM_ID, lease_seconds=5)
    pass_time(inbox.database, 10_000)
    claimed = inbox.claim(claim_id=CLAIM_ID)
    assert (claimed.events, claimed.spent, claimed.claimable) == ([], True, 1)
    assert len(inbox.take()) == 1


def test_empty_claim_does_not_store_its_claim_id(inbox: AgentInbox) -> None:
    claimed = inbox.claim(claim_id=CLAIM_ID)
    assert (claimed.events, claimed.spent) == ([], False)
    inbox.publish()
    assert len(inbox.take(claim_id=CLAIM_ID)) == 1


def test_claim_id_is_scoped_to_inbox_and_consumer(inbox: AgentInbox) -> None:
    other = inbox.tenant.agent()
    other.publish()
    inbox.publish_many(inbox.publication() for _ in range(3))
    taken = [
        m.take_one(claim_id=CLAIM_ID, consumer=consumer).id
        for m, consumer in ((inbox, "a"), (inbox, "b"), (inbox, None), (other, "a"))
    ]
    assert len(set(taken)) == 4


def test_server_generated_claim_id_can_be_repeated(inbox: AgentInbox) -> None:
    inbox.publish_many(inbox.publication() for _ in range(2))
    claimed = inbox.claim(limit=1)
    again = inbox.claim(limit=1, claim_id=claimed.claim_id)
    assert [t[:60] for t in again.events] == [t[:60] for t in claimed.events]
    assert len(inbox.take(limit=1)) == 1


def test_client_claim_id_may_use_the_server_prefix(inbox: AgentInbox) -> None:
    for name in ("clm_of-my-own-making", f"clm_{'0f' * 16}", f"clm_{'0f' * 20}"):
        inbox.publish()
        (taken,) = inbox.take(limit=1, claim_id=name)
        assert [e.id for e in inbox.take(claim_id=name)] == [taken.id]


def test_generated_id_of_an_empty_claim_can_be_reused(inbox: AgentInbox) -> None:
    name = inbox.claim().claim_id
    inbox.publish()
    claimed = inbox.claim(claim_id=name)
    assert (len(claimed.events), claimed.spent, claimed.claim_id) == (1, False, name)
    assert len(inbox.take(claim_id=name)) == 1


def test_repeated_claim_works_while_paused_or_at_the_limit(inbox: AgentInbox) -> None:
    inbox.publish()
    inbox.take(claim_id=CLAIM_ID)
    inbox.set_limits(max_in_flight=1)
    assert len(inbox.take(claim_id=CLAIM_ID)) == 1
    inbox.set_limits(paused=True)
    assert len(inbox.take(claim_id=CLAIM_ID)) == 1


def test_claim_that_loses_its_events_to_another_leaves_its_id_unused(inbox: AgentInbox) -> None:
    published = inbox.publish()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("restante.inbox.leasing.claim.lock_next", lambda *_: {inbox.id: []})
        assert inbox.take(claim_id="unused") == []
    assert inbox.take_one(claim_id="unused").id == published.event_id


def test_scheduled_event_has_no_claim_to_look_up(inbox: AgentInbox) -> None:
    scheduled = inbox.publish(delay_seconds=60)
    with pytest.raises(NotFound):
        inbox.run(lambda session: get_claim(session, inbox.agent, scheduled.event_id, 1))
