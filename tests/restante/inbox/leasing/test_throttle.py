"""Tests for `max_claims_per_hour`."""

from __future__ import annotations

import pytest

from restante.coordination.state import read_state
from restante.inbox.leasing.exchange import settle_and_claim
from restante.inbox.stats import load_stats
from restante.inbox.summary import MAX_POLL_MS, load_initial_state
from restante.notifications.notify import Notification
from restante.notifications.tailer import sweep_inboxes
from testkit.factories import Mailbox, Tenant, pass_time
from tests.races.players import Player
from tests.races.verbs import claiming, ids
from tests.support.groups import exchange_request, run_group
from tests.support.jobs import make_job

CLAIM_ID = "c" * 16


@pytest.fixture
def mail(tenant: Tenant) -> Mailbox:
    """An inbox with ten events, whose agent may claim three in an hour."""
    mail = tenant.agent()
    mail.set_limits(max_claims_per_hour=3)
    mail.publish_many([mail.publication()] * 10)
    return mail


def list_claimable_counts(mail: Mailbox) -> list[int]:
    """Return `claimable` as the page, the state, the statistics and a new stream report it."""
    return [
        mail.page().claimable,
        mail.run(lambda s: read_state(s, mail.agent, limit=1, token=None)).claimable,
        mail.run(lambda s: load_stats(s, mail.agent))["claimable"],
        mail.run(lambda s: load_initial_state(s, mail.agent)).claimable,
    ]


def has_work(mail: Mailbox) -> bool:
    pair = (mail.id, mail.tenant.projects["p"].id)
    return mail.run(lambda session: sweep_inboxes(session, [pair]))[pair].has_work


def test_claim_gets_what_is_left_and_then_nothing_is_claimable(mail: Mailbox) -> None:
    assert len(mail.take(limit=2)) == 2
    assert (list_claimable_counts(mail), has_work(mail)) == ([8] * 4, True)
    partial = mail.claim(limit=5)
    assert (len(partial.events), partial.reason, partial.claimable) == (1, None, 0)
    refused = mail.claim()
    assert (refused.events, refused.reason, refused.claimable) == ([], "throttled", 0)
    assert refused.next_poll_ms == MAX_POLL_MS
    assert (list_claimable_counts(mail), has_work(mail)) == ([0] * 4, False)
    assert mail.run(lambda session: load_stats(session, mail.agent))["pending"] == 7


def test_hour_starts_with_the_first_claim(mail: Mailbox) -> None:
    assert mail.take("q") == []
    pass_time(mail.database, 1800)
    mail.ack(mail.take_one())
    pass_time(mail.database, 3400)
    assert len(mail.take(lease_seconds=43_200)) == 2
    assert 0 < mail.claim().next_poll_ms <= 201_000
    pass_time(mail.database, 201)
    assert has_work(mail)
    assert len(mail.take()) == 3
    assert mail.claim().reason == "throttled"


def test_every_claim_of_an_event_counts(mail: Mailbox) -> None:
    for _ in range(3):
        mail.release(mail.take_one())
    assert mail.claim().reason == "throttled"


def test_repeated_claim_id_counts_once_and_is_answered_while_throttled(mail: Mailbox) -> None:
    for claim_id, count in ((CLAIM_ID, 2), ("d" * 16, 1)):
        first, repeat = (mail.claim(claim_id=claim_id, limit=2) for _ in range(2))
        assert (len(first.events), ids(repeat), repeat.reason) == (count, ids(first), None)


def test_group_shares_the_allowance_of_each_agent(mail: Mailbox, tenant: Tenant) -> None:
    free = tenant.agent()
    free.publish_many([free.publication()] * 4)
    mail.publish(project="q")
    requests = [exchange_request(one, limit=2) for one in (mail, free, mail, mail, free)]
    outcomes = run_group(mail, settle_and_claim, *requests, exchange_request(mail.only("q")))
    assert [(len(o.claimed.events), o.claimed.reason) for o in outcomes] == [
        (2, None),
        (2, None),
        (1, None),
        (0, "throttled"),
        (2, None),
        (0, "throttled"),
    ]


def test_in_flight_limit_is_reported_while_an_allowance_is_left(mail: Mailbox) -> None:
    mail.set_limits(max_in_flight=1)
    mail.take_one()
    assert mail.claim().reason == "in_flight"


def test_end_of_the_hour_notifies_once(mail: Mailbox) -> None:
    mail.take(lease_seconds=43_200)
    notifications: list[Notification] = []
    mail.database.context.on_notify = notifications.extend
    job = make_job("throttles", mail.database)
    assert job.run_once()["agents"] == 0
    pass_time(mail.database, 3601)
    assert [job.run_once()["agents"] for _ in range(2)] == [1, 0]
    assert notifications == [Notification(mail.id, mail.tenant.projects["p"].id, 10)]


@pytest.mark.servers_only
def test_concurrent_claims_share_the_allowance(mail: Mailbox) -> None:
    first = Player(mail.database, claiming(mail, limit=2), holding=True)
    second = Player(mail.database, claiming(mail, limit=2))
    second.wait_until_blocked()
    assert (len(ids(first.commit())), len(ids(second.answer()))) == (2, 1)


@pytest.mark.servers_only
def test_concurrent_repeat_gets_the_events_that_used_up_the_allowance(mail: Mailbox) -> None:
    first = Player(mail.database, claiming(mail, claim_id=CLAIM_ID, limit=5), holding=True)
    second = Player(mail.database, claiming(mail, claim_id=CLAIM_ID, limit=5))
    second.wait_until_blocked()
    taken = ids(first.commit())
    assert (len(taken), ids(second.answer())) == (3, taken)
