"""Test the pruning of the archive."""

from __future__ import annotations

from collections.abc import Mapping

from tests.support.factories import AgentInbox, Event, pass_time, set_rules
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
    assert (early["pruned"], late["pruned"]) == (0, 1)


def test_counters_of_a_key_continue_after_its_events_are_pruned(inbox: AgentInbox) -> None:
    old = complete(inbox, failures=4)
    run_retention(inbox, after_days=31)
    assert run_retention(inbox, after_days=366)["pruned"] == 1
    new = complete(inbox)
    assert new.json["fence"] > old.json["fence"]
    assert new.json["ordering_sequence"] == 2


def test_repeated_publish_finds_an_event_that_has_left_the_archive(inbox: AgentInbox) -> None:
    set_rules(inbox.database, archive_seconds=86_400)
    first = inbox.publish(idempotency_key="once")
    run_retention(inbox, after_days=31)
    assert run_retention(inbox, after_days=2)["pruned"] == 1
    repeat = inbox.publish(idempotency_key="once")
    assert (repeat.event_id, repeat.existing) == (first.event_id, True)
