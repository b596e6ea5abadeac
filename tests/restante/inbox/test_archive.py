"""Test the pruning of the archive and of idle ordering keys."""

from __future__ import annotations

from collections.abc import Mapping

from restante.inbox.archive import find_idle_keys, prune_keys
from testkit.factories import Event, Mailbox, pass_time, set_rules
from tests.support.jobs import make_job


def run_retention(mail: Mailbox, *, after_days: float) -> Mapping[str, int]:
    pass_time(mail.database, days=after_days)
    return make_job("retention", mail.database).run_once()


def complete(mail: Mailbox, *, failures: int = 0) -> Event:
    """Publish an event with the ordering key `k`, complete it and return its last claim."""
    mail.publish(ordering_key="k")
    for _ in range(failures):
        mail.fail(mail.take_one())
    event = mail.take_one()
    mail.ack(event)
    return event


def test_archived_event_is_kept_for_the_archive_period(mail: Mailbox) -> None:
    set_rules(mail.database, archive_seconds=10 * 86_400)
    complete(mail)
    assert run_retention(mail, after_days=31)["archived"] == 1
    early, late = run_retention(mail, after_days=9), run_retention(mail, after_days=2)
    assert (early["pruned"], early["ordering_keys"]) == (0, 0)
    assert (late["pruned"], late["ordering_keys"]) == (1, 1)


def test_fences_of_a_pruned_key_keep_rising(mail: Mailbox) -> None:
    old = complete(mail, failures=4)
    run_retention(mail, after_days=31)
    assert run_retention(mail, after_days=366)["ordering_keys"] == 1
    assert complete(mail).told["fence"] > old.told["fence"]


def test_key_that_is_used_just_before_its_pruning_stays(mail: Mailbox) -> None:
    complete(mail)
    run_retention(mail, after_days=31)
    pass_time(mail.database, days=366)
    found = mail.run(lambda session: find_idle_keys(session, [mail.id]))
    mail.publish(ordering_key="k")
    assert mail.run(lambda session: prune_keys(session, mail.id, found[mail.id])) == 0
    assert not mail.run(lambda session: find_idle_keys(session, [mail.id]))
    event = mail.take_one()
    assert event.told["ordering_sequence"] == 2
    mail.ack(event)
    run_retention(mail, after_days=31)
    assert run_retention(mail, after_days=366)["ordering_keys"] == 1


def test_key_stays_while_an_earlier_event_is_quarantined(mail: Mailbox) -> None:
    quarantined = mail.publish(ordering_key="k")
    mail.reject(mail.take_one())
    last = complete(mail)
    run_retention(mail, after_days=31)
    assert run_retention(mail, after_days=366)["ordering_keys"] == 0
    mail.redrive(quarantined.event_id, force=True)
    event = mail.take_one()
    assert event.told["fence"] > last.told["fence"]
    mail.ack(event)
    assert run_retention(mail, after_days=366)["ordering_keys"] == 1


def test_repeated_publish_finds_an_event_that_has_left_the_archive(mail: Mailbox) -> None:
    set_rules(mail.database, archive_seconds=86_400)
    first = mail.publish(idempotency_key="once")
    run_retention(mail, after_days=31)
    assert run_retention(mail, after_days=2)["pruned"] == 1
    repeat = mail.publish(idempotency_key="once")
    assert (repeat.event_id, repeat.existing) == (first.event_id, True)
