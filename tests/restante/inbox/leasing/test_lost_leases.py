"""A consumer does not get two events that have lost a lease, if either is on its last attempt."""

from __future__ import annotations

from typing import Any

import pytest

from restante.inbox.events.failures import Failure
from restante.inbox.leasing.exchange import settle_and_claim
from restante.notifications.notify import InboxSignal
from tests.support.factories import AgentInbox, Event, pass_time
from tests.support.groups import exchange_request, run_group

CONSUMER_LOST = Failure("consumer_lost", "The consumer exited while it held the event.")


def publish(inbox: AgentInbox, count: int, **fields: Any) -> list[bytes]:
    return [event.event_id for event in inbox.publish_many([inbox.publication(**fields)] * count)]


def take_ids(inbox: AgentInbox, consumer: str = "worker", **fields: Any) -> list[bytes]:
    return [event.id for event in inbox.take(consumer=consumer, **fields)]


def expire_leases(inbox: AgentInbox) -> None:
    """Let all leases expire, and their retry delays end."""
    pass_time(inbox.database, 1_000)
    inbox.run_due()


def release_after_restart(inbox: AgentInbox, events: list[Event]) -> None:
    for event in events:
        inbox.release(event, delay=0, error=CONSUMER_LOST)


def publish_lost(
    inbox: AgentInbox, count: int, max_attempts: int = 2, **fields: Any
) -> list[bytes]:
    """Publish events that then lose their first lease."""
    ids = publish(inbox, count, max_attempts=max_attempts, **fields)
    inbox.take(limit=1_000)
    expire_leases(inbox)
    return ids


@pytest.mark.parametrize("restarts", ["LLLL", "RRRR", "LRLR", "RRRL"])
@pytest.mark.parametrize("bad_position", [0, 4])
def test_event_that_kills_its_worker_is_quarantined_alone(
    inbox: AgentInbox, restarts: str, bad_position: int
) -> None:
    """After each crash, the leases either lapse (L) or are released by the restarted worker (R)."""
    ids = publish(inbox, 5)
    bad_id, restarts_left = ids[bad_position], list(restarts)
    while held := inbox.take(consumer="worker", limit=5, prefetch=10):
        held += inbox.take(consumer="worker", limit=5)
        if bad_id not in {event.id for event in held}:
            for event in held:
                inbox.ack(event)
        elif restarts_left and restarts_left.pop(0) == "R":
            release_after_restart(inbox, held)
        else:
            expire_leases(inbox)
    statuses = [inbox.read(event_id)["status"] for event_id in ids]
    assert (statuses.pop(bad_position), statuses) == ("quarantined", ["completed"] * 4)


def test_held_back_event_is_claimable_when_the_other_ends(inbox: AgentInbox) -> None:
    _, second = publish_lost(inbox, 2)
    (running,) = inbox.take(consumer="worker")
    result = inbox.claim(consumer="worker")
    assert (result.events, result.claimable, result.is_held_back) == ([], 1, True)
    inbox.ack(running)
    assert take_ids(inbox) == [second]


def test_claim_that_gets_nothing_notifies_nobody(inbox: AgentInbox) -> None:
    """The notification would make the worker claim again, without end."""
    publish_lost(inbox, 3)
    inbox.take_one(consumer="worker")
    signals: list[InboxSignal] = []
    inbox.database.context.on_notify = signals.extend
    assert (take_ids(inbox), signals) == ([], [])


@pytest.mark.all_databases
@pytest.mark.parametrize("options", [{}, {"prefetch": 5}, {"probe": True}])
def test_other_events_pass_many_held_back_events(
    inbox: AgentInbox, options: dict[str, Any]
) -> None:
    publish_lost(inbox, 120, priority=1)
    inbox.take_one(consumer="worker")
    retry = inbox.publish(project="q", max_attempts=2).event_id
    inbox.fail(inbox.take_one("q"))
    new = publish(inbox, 2)
    assert set(take_ids(inbox, limit=4, **options)) == {retry, *new}


def test_last_attempt_and_earlier_attempts_exclude_each_other(inbox: AgentInbox) -> None:
    early, last = publish(inbox, 1), publish(inbox, 3, max_attempts=2)
    later = publish_lost(inbox, 2, max_attempts=3)
    assert take_ids(inbox, "first", limit=2) == [*early, later[0]]
    assert take_ids(inbox, "second") == last[:1]
    assert take_ids(inbox, "first") == later[1:]


def test_ordinary_failure_does_not_hide_a_later_lost_lease(inbox: AgentInbox) -> None:
    ids = publish(inbox, 2, max_attempts=3)
    for event in inbox.take():
        inbox.fail(event)
    inbox.take()
    expire_leases(inbox)
    assert take_ids(inbox) == ids[:1]


def test_ordinary_failure_does_not_hide_an_earlier_crash(inbox: AgentInbox) -> None:
    ids = publish(inbox, 2, max_attempts=3)
    release_after_restart(inbox, inbox.take())
    for event in inbox.take():
        inbox.fail(event)
    assert take_ids(inbox) == ids[:1]


def test_release_does_not_hide_an_earlier_lost_lease(inbox: AgentInbox) -> None:
    ids = publish_lost(inbox, 2)
    for event in [inbox.take_one(consumer=name) for name in ("first", "second")]:
        inbox.release(event)
    assert take_ids(inbox) == ids[:1]


@pytest.mark.all_databases
def test_claims_in_one_transaction_follow_the_rule(inbox: AgentInbox) -> None:
    lost, new = publish_lost(inbox, 6), publish(inbox, 1)
    requests = [exchange_request(inbox, limit=2, consumer=name) for name in ("a", "a", "b")]
    results = run_group(inbox, settle_and_claim, *requests)
    taken = [[Event.of(text).id for text in result.claimed.events] for result in results]
    assert taken == [[lost[0], *new], [], [lost[1]]]


def test_every_worker_of_a_fleet_gets_a_last_attempt(inbox: AgentInbox) -> None:
    ids = publish_lost(inbox, 250)
    taken = [take_ids(inbox, f"worker-{number}", limit=5) for number in range(50)]
    assert taken == [[event_id] for event_id in ids[:50]]


def test_lost_events_run_together_before_their_last_attempt(inbox: AgentInbox) -> None:
    ids = publish_lost(inbox, 5, max_attempts=3)
    assert take_ids(inbox, limit=3) + take_ids(inbox) == ids


def test_last_attempts_without_a_lost_lease_run_together(inbox: AgentInbox) -> None:
    failed = publish(inbox, 3, max_attempts=2)
    for event in inbox.take():
        inbox.fail(event)
    only_attempts = publish(inbox, 3, max_attempts=1)
    assert take_ids(inbox) == [*failed, *only_attempts]


def test_sleep_is_not_a_lost_lease(inbox: AgentInbox) -> None:
    ids = publish(inbox, 3, max_attempts=2)
    for event in inbox.take():
        inbox.fail(event)
    inbox.take(claim_id="before-the-sleep", resumable=True)
    expire_leases(inbox)
    inbox.resume("before-the-sleep")
    assert take_ids(inbox) == ids


def test_redrive_forgets_a_lost_lease(inbox: AgentInbox) -> None:
    ids = publish(inbox, 3, max_attempts=1)
    release_after_restart(inbox, inbox.take())
    for event_id in ids:
        inbox.redrive(event_id)
    assert take_ids(inbox, limit=1) + take_ids(inbox) == ids
