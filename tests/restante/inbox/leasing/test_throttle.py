"""Tests for `max_claims_per_hour`."""

from __future__ import annotations

import pytest

from restante.coordination.state import read_state
from restante.inbox.leasing.exchange import settle_and_claim
from restante.inbox.reading.event_counts import load_stats
from restante.inbox.reading.summary import MAX_POLL_MS, load_initial_state
from restante.notifications.notify import InboxSignal
from restante.notifications.tailer import sweep_inboxes
from tests.databases.races.players import Player
from tests.databases.races.verbs import claiming, ids
from tests.support.factories import AgentInbox, Tenant, pass_time
from tests.support.groups import exchange_request, run_group
from tests.support.jobs import make_job

pytestmark = pytest.mark.usefixtures("stopped_clock")

CLAIM_ID = "c" * 16


@pytest.fixture
def inbox(tenant: Tenant) -> AgentInbox:
    """An inbox with ten events, whose agent may claim three in an hour."""
    inbox = tenant.agent()
    inbox.set_limits(max_claims_per_hour=3)
    inbox.publish_many([inbox.publication()] * 10)
    return inbox


def list_claimable_counts(inbox: AgentInbox) -> list[int]:
    """Return `claimable` as the page, the state, the statistics and a new stream report it."""
    return [
        inbox.page().claimable,
        inbox.run(lambda s: read_state(s, inbox.agent, limit=1, token=None)).claimable,
        inbox.run(lambda s: load_stats(s, inbox.agent))["claimable"],
        inbox.run(lambda s: load_initial_state(s, inbox.agent)).claimable(),
    ]


def has_work(inbox: AgentInbox) -> bool:
    pair = (inbox.id, inbox.tenant.projects["p"].id)
    return inbox.run(lambda session: sweep_inboxes(session, [pair]))[pair].has_work


def test_claim_gets_what_is_left_and_then_nothing_is_claimable(inbox: AgentInbox) -> None:
    assert len(inbox.take(limit=2)) == 2
    assert (list_claimable_counts(inbox), has_work(inbox)) == ([8] * 4, True)
    partial = inbox.claim(limit=5)
    assert (len(partial.events), partial.reason, partial.claimable) == (1, None, 0)
    refused = inbox.claim()
    assert (refused.events, refused.reason, refused.claimable) == ([], "throttled", 0)
    assert refused.next_poll_ms == MAX_POLL_MS
    assert (list_claimable_counts(inbox), has_work(inbox)) == ([0] * 4, False)
    assert inbox.run(lambda session: load_stats(session, inbox.agent))["pending"] == 7


def test_hour_starts_with_the_first_claim(inbox: AgentInbox) -> None:
    assert inbox.take("q") == []
    pass_time(inbox.database, 1800)
    inbox.ack(inbox.take_one())
    pass_time(inbox.database, 3400)
    assert len(inbox.take(lease_seconds=43_200)) == 2
    assert 0 < inbox.claim().next_poll_ms <= 201_000
    pass_time(inbox.database, 201)
    assert has_work(inbox)
    assert len(inbox.take()) == 3
    assert inbox.claim().reason == "throttled"


def test_every_claim_of_an_event_counts(inbox: AgentInbox) -> None:
    for _ in range(3):
        inbox.release(inbox.take_one())
    assert inbox.claim().reason == "throttled"


def test_repeated_claim_id_counts_once_and_is_answered_while_throttled(inbox: AgentInbox) -> None:
    for claim_id, count in ((CLAIM_ID, 2), ("d" * 16, 1)):
        first, repeat = (inbox.claim(claim_id=claim_id, limit=2) for _ in range(2))
        assert (len(first.events), ids(repeat), repeat.reason) == (count, ids(first), None)


def test_group_shares_the_allowance_of_each_agent(inbox: AgentInbox, tenant: Tenant) -> None:
    free = tenant.agent()
    free.publish_many([free.publication()] * 4)
    inbox.publish(project="q")
    requests = [exchange_request(one, limit=2) for one in (inbox, free, inbox, inbox, free)]
    outcomes = run_group(inbox, settle_and_claim, *requests, exchange_request(inbox.only("q")))
    assert [(len(o.claimed.events), o.claimed.reason) for o in outcomes] == [
        (2, None),
        (2, None),
        (1, None),
        (0, "throttled"),
        (2, None),
        (0, "throttled"),
    ]


def test_in_flight_limit_is_reported_while_an_allowance_is_left(inbox: AgentInbox) -> None:
    inbox.set_limits(max_in_flight=1)
    inbox.take_one()
    assert inbox.claim().reason == "in_flight"


def test_end_of_the_hour_notifies_once(inbox: AgentInbox) -> None:
    inbox.take(lease_seconds=43_200)
    notifications: list[InboxSignal] = []
    inbox.database.context.on_notify = notifications.extend
    job = make_job("throttles", inbox.database)
    assert job.run_once()["agents"] == 0
    pass_time(inbox.database, 3601)
    assert [job.run_once()["agents"] for _ in range(2)] == [1, 0]
    assert notifications == [InboxSignal(inbox.id, inbox.tenant.projects["p"].id, 10)]


@pytest.mark.servers_only
def test_concurrent_claims_share_the_allowance(inbox: AgentInbox) -> None:
    first = Player(inbox.database, claiming(inbox, limit=2), holding=True)
    second = Player(inbox.database, claiming(inbox, limit=2))
    second.wait_until_blocked()
    assert (len(ids(first.commit())), len(ids(second.answer()))) == (2, 1)


@pytest.mark.servers_only
def test_concurrent_repeat_gets_the_events_that_used_up_the_allowance(inbox: AgentInbox) -> None:
    first = Player(inbox.database, claiming(inbox, claim_id=CLAIM_ID, limit=5), holding=True)
    second = Player(inbox.database, claiming(inbox, claim_id=CLAIM_ID, limit=5))
    second.wait_until_blocked()
    taken = ids(first.commit())
    assert (len(taken), ids(second.answer())) == (3, taken)
