"""Test the pruning of the archive and of idle ordering keys."""

from __future__ import annotations

from collections.abc import Mapping

from restante.inbox.archive import find_idle_keys, prune_keys
from testkit.factories import AgentInbox, Event, pass_time, set_rules
from tests.support.jobs import make_job


def run_retention(inbox: AgentInbox, *, after_days: float) -> Mapping[str, int]:
    pass_time(inbox.database, days=after_days)
    return make_job("retention", inbox.database).run_once()


def complete(inbox: AgentInbox, *, failures: int = 0) -> Event:
    """Publish an event with the ordering key `k`, complete it and return its last claim."""
    inbox.publish(ordering_key="k")
    for _ in range(failures):
        inbox.fail(inbox.take_one())
    event = inbox.take_one()
    inbox.ack(event)
    return event


def test_archived_event_is_kept_for_the_archive_period(inbox: AgentInbox) -> None:
    set_rules(inbox.database, archive_seconds=10 * 86_400)
    complete(inbox)
    assert run_retention(inbox, after_days=31)["archived"] == 1
    early, late = run_retention(inbox, after_days=9), run_retention(inbox, after_days=2)
    assert (early["pruned"], early["ordering_keys"]) == (0, 0)
    assert (late["pruned"], late["ordering_keys"]) == (1, 1)


def test_fences_of_a_pruned_key_keep_rising(inbox: AgentInbox) -> None:
    old = complete(inbox, failures=4)
    run_retention(inbox, after_days=31)
    assert run_retention(inbox, after_days=366)["ordering_keys"] == 1
    assert complete(inbox).told["fence"] > old.told["fence"]


def test_key_that_is_used_just_before_its_pruning_stays(inbox: AgentInbox) -> None:
    complete(inbox)
    run_retention(inbox, after_days=31)
    pass_time(inbox.database, days=366)
    found = inbox.run(lambda session: find_idle_keys(session, [inbox.id]))
    inbox.publish(ordering_key="k")
    assert inbox.run(lambda session: prune_keys(session, inbox.id, found[inbox.id])) == 0
    assert not inbox.run(lambda session: find_idle_keys(session, [inbox.id]))
    event = inbox.take_one()
    assert event.told["ordering_sequence"] == 2
    inbox.ack(event)
    run_retention(inbox, after_days=31)
    assert run_retention(inbox, after_days=366)["ordering_keys"] == 1


def test_key_stays_while_an_earlier_event_is_quarantined(inbox: AgentInbox) -> None:
    quarantined = inbox.publish(ordering_key="k")
    inbox.reject(inbox.take_one())
    last = complete(inbox)
    run_retention(inbox, after_days=31)
    assert run_retention(inbox, after_days=366)["ordering_keys"] == 0
    inbox.redrive(quarantined.event_id, force=True)
    event = inbox.take_one()
    assert event.told["fence"] > last.told["fence"]
    inbox.ack(event)
    assert run_retention(inbox, after_days=366)["ordering_keys"] == 1


def test_repeated_publish_finds_an_event_that_has_left_the_archive(inbox: AgentInbox) -> None:
    set_rules(inbox.database, archive_seconds=86_400)
    first = inbox.publish(idempotency_key="once")
    run_retention(inbox, after_days=31)
    assert run_retention(inbox, after_days=2)["pruned"] == 1
    repeat = inbox.publish(idempotency_key="once")
    assert (repeat.event_id, repeat.existing) == (first.event_id, True)
