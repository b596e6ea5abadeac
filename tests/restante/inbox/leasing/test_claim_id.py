"""Tests for idempotent claims with `claim_id`."""

from __future__ import annotations

from testkit.factories import Mailbox, pass_time
from tests.restante.snapshot import unchanged

CLAIM_ID = "n" * 16


def test_repeated_claim_returns_the_same_events(mail: Mailbox) -> None:
    mail.publish_many(mail.publication() for _ in range(3))
    first = mail.take(limit=2, claim_id=CLAIM_ID)
    with unchanged(mail.database):
        again = mail.claim(limit=2, claim_id=CLAIM_ID)
    original = [event.told for event in first]
    repeated = [e.told for e in mail.take(limit=2, claim_id=CLAIM_ID)]
    for event in original + repeated:
        del event["lease_remaining_ms"]
    assert repeated == original
    assert (again.spent, again.claim_id, len(again.events)) == (False, CLAIM_ID, 2)


def test_repeated_claim_preserves_order(mail: Mailbox) -> None:
    mail.publish_many(mail.publication(priority=n) for n in (0, 7, -3, 7))
    first = [event.id for event in mail.take(claim_id=CLAIM_ID)]
    assert [event.id for event in mail.take(claim_id=CLAIM_ID)] == first


def test_repeated_claim_returns_only_events_still_held(mail: Mailbox) -> None:
    mail.publish_many(mail.publication() for _ in range(3))
    a, b, c = mail.take(claim_id=CLAIM_ID)
    mail.ack(a)
    mail.release(b)
    mail.take_one()
    assert [e.id for e in mail.take(claim_id=CLAIM_ID)] == [c.id]


def test_claim_id_is_spent_after_its_leases_expire(mail: Mailbox) -> None:
    mail.publish()
    mail.take(claim_id=CLAIM_ID, lease_seconds=5)
    pass_time(mail.database, 10_000)
    claimed = mail.claim(claim_id=CLAIM_ID)
    assert (claimed.events, claimed.spent, claimed.claimable) == ([], True, 1)
    assert len(mail.take()) == 1


def test_empty_claim_does_not_store_its_claim_id(mail: Mailbox) -> None:
    claimed = mail.claim(claim_id=CLAIM_ID)
    assert (claimed.events, claimed.spent) == ([], False)
    mail.publish()
    assert len(mail.take(claim_id=CLAIM_ID)) == 1


def test_claim_id_is_scoped_to_inbox_and_consumer(mail: Mailbox) -> None:
    other = mail.tenant.agent()
    other.publish()
    mail.publish_many(mail.publication() for _ in range(3))
    taken = [
        m.take_one(claim_id=CLAIM_ID, consumer=consumer).id
        for m, consumer in ((mail, "a"), (mail, "b"), (mail, None), (other, "a"))
    ]
    assert len(set(taken)) == 4


def test_server_generated_claim_id_can_be_repeated(mail: Mailbox) -> None:
    mail.publish_many(mail.publication() for _ in range(2))
    claimed = mail.claim(limit=1)
    again = mail.claim(limit=1, claim_id=claimed.claim_id)
    assert [t[:60] for t in again.events] == [t[:60] for t in claimed.events]
    assert len(mail.take(limit=1)) == 1


def test_client_claim_id_may_use_the_server_prefix(mail: Mailbox) -> None:
    for name in ("clm_of-my-own-making", f"clm_{'0f' * 16}", f"clm_{'0f' * 20}"):
        mail.publish()
        (taken,) = mail.take(limit=1, claim_id=name)
        assert [e.id for e in mail.take(claim_id=name)] == [taken.id]


def test_generated_id_of_an_empty_claim_can_be_reused(mail: Mailbox) -> None:
    name = mail.claim().claim_id
    mail.publish()
    claimed = mail.claim(claim_id=name)
    assert (len(claimed.events), claimed.spent, claimed.claim_id) == (1, False, name)
    assert len(mail.take(claim_id=name)) == 1


def test_repeated_claim_works_while_paused_or_at_the_limit(mail: Mailbox) -> None:
    mail.publish()
    mail.take(claim_id=CLAIM_ID)
    mail.set_limits(max_in_flight=1)
    assert len(mail.take(claim_id=CLAIM_ID)) == 1
    mail.set_limits(paused=True)
    assert len(mail.take(claim_id=CLAIM_ID)) == 1
