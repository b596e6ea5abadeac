"""Tests for the events that a claim's `prefetch` adds."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from restante.context import PAGE_BYTES
from restante.inbox.leasing.exchange import settle_and_claim
from restante.inbox.leasing.in_flight import InFlightEstimator
from restante.lifecycle import State
from tests.support.factories import AgentInbox, pass_time
from tests.support.groups import exchange_request, run_group


def publish_plain(inbox: AgentInbox, count: int, priority: int = 0) -> list[bytes]:
    return [e.event_id for e in inbox.publish_many([inbox.publication(priority=priority)] * count)]


def publish_retry(inbox: AgentInbox) -> bytes:
    event_id = inbox.publish().event_id
    inbox.fail(inbox.take_one())
    return event_id


def publish_last_attempt(inbox: AgentInbox) -> bytes:
    return inbox.publish(max_attempts=1).event_id


def publish_assignment(inbox: AgentInbox) -> bytes:
    return inbox.publish(type="work_assignment").event_id


def take_ids(inbox: AgentInbox, limit: int = 1, prefetch: int = 10) -> list[bytes]:
    return [event.id for event in inbox.take(limit=limit, prefetch=prefetch)]


def test_prefetch_adds_events_after_the_limit(inbox: AgentInbox) -> None:
    ids = publish_plain(inbox, 8)
    assert take_ids(inbox, limit=2, prefetch=3) == ids[:5]
    assert inbox.claim(limit=1, prefetch=1, count_cap=1).claimable == 1


@pytest.mark.parametrize("publish", [publish_retry, publish_last_attempt, publish_assignment])
def test_prefetch_stops_before_an_event_that_must_not_wait(
    inbox: AgentInbox, publish: Callable[[AgentInbox], bytes]
) -> None:
    special = publish(inbox)
    before, after = publish_plain(inbox, 2, priority=1), publish_plain(inbox, 1)
    assert take_ids(inbox) == before
    assert take_ids(inbox, limit=2) == [special, *after]


@pytest.mark.parametrize("publish", [publish_retry, publish_last_attempt])
def test_nothing_is_prefetched_behind_a_retry_or_last_attempt(
    inbox: AgentInbox, publish: Callable[[AgentInbox], bytes]
) -> None:
    special, after = publish(inbox), publish_plain(inbox, 3)
    assert take_ids(inbox, limit=2) == [special, after[0]]


def test_events_are_prefetched_behind_an_assignment(inbox: AgentInbox) -> None:
    ids = [publish_assignment(inbox), *publish_plain(inbox, 2)]
    assert take_ids(inbox) == ids


def test_event_that_was_released_without_an_error_is_prefetched_again(inbox: AgentInbox) -> None:
    ids = publish_plain(inbox, 2)
    for event in inbox.take():
        inbox.release(event)
    assert take_ids(inbox) == ids


def test_agent_with_an_hourly_limit_gets_no_prefetched_events(inbox: AgentInbox) -> None:
    inbox.set_limits(max_claims_per_hour=100)
    ids = publish_plain(inbox, 5)
    assert take_ids(inbox, limit=2) == ids[:2]


def test_prefetched_events_count_towards_max_in_flight(inbox: AgentInbox) -> None:
    inbox.database.context.in_flight = InFlightEstimator(clock=lambda: 0.0)
    inbox.set_limits(max_in_flight=20)
    publish_plain(inbox, 30)
    assert [len(take_ids(inbox, prefetch=7)) for _ in range(4)] == [8, 8, 4, 0]


def test_prefetched_events_count_towards_the_size_of_a_claim(inbox: AgentInbox) -> None:
    inbox.publish_many(
        [inbox.publication(payload=b'{"x":"' + b"a" * (PAGE_BYTES // 3) + b'"}')] * 3
    )
    assert len(take_ids(inbox)) == 2


def test_repeated_claim_returns_the_prefetched_events(inbox: AgentInbox) -> None:
    ids = publish_plain(inbox, 6)
    for _ in range(2):
        assert [e.id for e in inbox.take(limit=1, prefetch=2, claim_id="c" * 16)] == ids[:3]


def test_next_claim_of_a_group_starts_where_prefetching_stopped(inbox: AgentInbox) -> None:
    publish_plain(inbox, 2)
    publish_last_attempt(inbox)
    publish_plain(inbox, 5)
    group = [exchange_request(inbox, limit=1, prefetch=3) for _ in range(3)]
    outcomes = run_group(inbox, settle_and_claim, *group)
    assert [len(outcome.claimed.events) for outcome in outcomes] == [2, 1, 4]


def test_lost_responses_quarantine_no_prefetched_event(inbox: AgentInbox) -> None:
    ids = [inbox.publish(max_attempts=attempts).event_id for attempts in (2, 2, 1)]
    for _ in range(2):
        assert take_ids(inbox)[0] == ids[0]
        pass_time(inbox.database, 3600)
        inbox.run_due()
    assert [inbox.state(i) for i in ids] == [State.QUARANTINED, State.CLAIMABLE, State.CLAIMABLE]


def test_claim_announces_the_events_that_it_locked_but_did_not_take(inbox: AgentInbox) -> None:
    for _ in range(2):
        publish_last_attempt(inbox)
    notifications: list[object] = []
    inbox.database.context.on_notify = notifications.extend
    for _ in range(2):
        inbox.take_one(prefetch=5)
        assert len(notifications) == 1
