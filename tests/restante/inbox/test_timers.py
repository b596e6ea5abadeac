"""Tests for timers: lease expiry, delays, event expiry and scheduled events."""

from __future__ import annotations

from datetime import timedelta

import orjson
import pytest

from restante.inbox.stats import load_stats
from restante.inbox.timers import due_inboxes, oldest_due
from restante.lifecycle import State
from restante.storage.clock import database_now
from testkit.entries import find_wrong_entries
from testkit.factories import Mailbox, Tenant, pass_time
from tests.restante.event_states import LONG_SECONDS
from tests.restante.snapshot import only_changing, unchanged


def test_timers_that_are_not_due_change_nothing(mail: Mailbox, gallery: dict[str, bytes]) -> None:
    with unchanged(mail.database):
        assert mail.run_due() == 0
        assert mail.run(lambda s: due_inboxes(s, limit=9)) == []
        assert mail.run(oldest_due) is None


def test_all_due_timers_fire(mail: Mailbox, gallery: dict[str, bytes]) -> None:
    due = ("delayed", "claimed", "asked", "scheduled")
    pass_time(mail.database, LONG_SECONDS + 2000)
    assert mail.run(lambda s: due_inboxes(s, limit=9)) == [mail.id]
    with only_changing(mail.database, *(gallery[name] for name in due)):
        mail.run_due()
    assert {name: mail.state(gallery[name]) for name in due} == {
        "delayed": State.CLAIMABLE,
        "claimed": State.CLAIMABLE,
        "asked": State.CANCELLED,
        "scheduled": State.CLAIMABLE,
    }
    assert mail.state(gallery["waiting"]) is State.WAITING


def test_lease_expiry_counts_as_a_failed_attempt(mail: Mailbox) -> None:
    mail.publish(max_attempts=2, backoff=(0.0, 0.0))
    event = mail.take_one(lease_seconds=5, consumer="laptop")
    pass_time(mail.database, 5)
    assert mail.run_due() == 1
    read = mail.read(event.id)
    assert (read["status"], read["attempts"]) == ("pending", 1)
    assert read["last_error"]["code"] == "lease_expired"
    ((kind, consumer),) = ((e["kind"], e["consumer"]) for e in read["timeline"])
    assert (kind, consumer) == ("lease_expired", "laptop")
    mail.take_one(lease_seconds=5)
    pass_time(mail.database, 5)
    mail.run_due()
    read = mail.read(event.id)
    assert (read["status"], read["attempts"]) == ("quarantined", 2)
    assert read["last_error"]["quarantine_reason"] == "attempts_exhausted"


def test_backoff_starts_at_lease_expiry(mail: Mailbox, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("restante.inbox.transitions.random.random", lambda: 1.0)
    mail.publish(backoff=(20.0, 20.0))
    event = mail.take_one(lease_seconds=5)
    ended = mail.row(event.id).claim_expires_at
    pass_time(mail.database, 15)
    mail.run_due()
    row = mail.row(event.id)
    assert (row.state, row.not_before) == (State.DELAYED, ended + timedelta(seconds=20))


def test_overdue_event_expires_when_its_lease_ends(mail: Mailbox) -> None:
    mail.publish(expires_in_seconds=5)
    event = mail.take_one(lease_seconds=60)
    pass_time(mail.database, 30)
    assert mail.run_due() == 0
    pass_time(mail.database, 30)
    mail.run_due()
    assert mail.state(event.id) is State.EXPIRED


def test_exhausted_attempts_take_precedence_over_expiry(
    mail: Mailbox,
) -> None:
    mail.publish(expires_in_seconds=5, max_attempts=1)
    event = mail.take_one(lease_seconds=60)
    pass_time(mail.database, 61)
    mail.run_due()
    assert mail.state(event.id) is State.QUARANTINED


def test_claimed_event_does_not_expire_during_its_lease(mail: Mailbox) -> None:
    mail.publish(expires_in_seconds=5)
    event = mail.take_one(lease_seconds=60)
    pass_time(mail.database, 59)
    with unchanged(mail.database):
        mail.run_due()
    assert mail.ack(event)["status"] == "completed"


@pytest.mark.parametrize("look", ["claim", "page", "stats", "read_event"])
def test_reads_and_claims_run_due_timers(mail: Mailbox, look: str) -> None:
    scheduled = mail.publish(delay_seconds=5).event_id
    expiring = mail.publish(expires_in_seconds=3).event_id
    event = mail.publish(backoff=(0.0, 0.0)).event_id
    mail.publish(expires_in_seconds=90)
    mail.ack(mail.take(limit=9, lease_seconds=5)[-1])
    assert (mail.state(expiring), mail.state(event)) == (State.CLAIMED, State.CLAIMED)
    pass_time(mail.database, 5)
    match look:
        case "claim":
            assert [e.id for e in mail.take()] == [event, scheduled]
        case "page":
            assert mail.page().claimable == 2
        case "stats":
            actual = mail.run(lambda s: load_stats(s, mail.agent))
            assert (actual["claimable"], actual["scheduled"], actual["claimed"]) == (2, 0, 0)
        case "read_event":
            assert mail.read(scheduled)["sequence_number"] == 4
    assert mail.state(expiring) is State.EXPIRED


def test_due_events_are_numbered_by_time_then_id(mail: Mailbox) -> None:
    now = mail.run(database_now)
    later, sooner = now + timedelta(seconds=50), now + timedelta(seconds=40)
    published = mail.publish_many(
        mail.publication(available_at=at) for at in (later, sooner, later, sooner)
    )
    pass_time(mail.database, 60)
    assert mail.run_due() == 4
    numbers = [mail.row(p.event_id).sequence_number for p in published]
    assert numbers == [3, 1, 4, 2]
    actual = [orjson.loads(text)["event_id"][4:] for text in mail.page().events]
    assert actual == [published[i].event_id.hex() for i in (1, 3, 0, 2)]


def test_expired_scheduled_event_is_never_claimable(mail: Mailbox) -> None:
    event = mail.publish(delay_seconds=5, expires_in_seconds=5).event_id
    pass_time(mail.database, 60)
    assert mail.take() == []
    assert mail.state(event) is State.EXPIRED


def test_one_claim_runs_many_due_timers(mail: Mailbox) -> None:
    mail.publish_many(mail.publication(expires_in_seconds=5) for _ in range(900))
    fresh = mail.publish().event_id
    pass_time(mail.database, 6)
    assert [e.id for e in mail.take(limit=5)] == [fresh]


def test_due_inboxes_lists_idle_inboxes_with_due_timers(mail: Mailbox, tenant: Tenant) -> None:
    others = [tenant.agent() for _ in range(4)]
    began = mail.run(database_now)
    for number, other in enumerate([mail, *others]):
        other.publish(delay_seconds=10 + number)
    busy = others[0]
    busy.publish_many(busy.publication(expires_in_seconds=1) for _ in range(300))
    pass_time(mail.database, 12.5)
    due = sorted([mail.id, others[0].id, others[1].id])
    assert mail.run(lambda s: due_inboxes(s, limit=9)) == due
    assert mail.run(lambda s: due_inboxes(s, limit=9, after=due[0])) == due[1:]
    oldest = mail.run(oldest_due)
    assert timedelta(0) < oldest - began < timedelta(seconds=10)


def test_busy_inbox_does_not_hide_other_due_inboxes(mail: Mailbox, tenant: Tenant) -> None:
    other = tenant.agent()
    mail.publish_many(mail.publication(expires_in_seconds=1) for _ in range(300))
    other.publish(expires_in_seconds=2)
    pass_time(mail.database, 5)
    assert mail.run(lambda s: due_inboxes(s, limit=10)) == sorted([mail.id, other.id])


def test_expiry_timer_is_restored_after_a_delay(mail: Mailbox) -> None:
    event = mail.publish(expires_in_seconds=500).event_id
    mail.release(mail.take_one(), delay=5)
    pass_time(mail.database, 5)
    mail.run_due()
    row = mail.row(event)
    assert (row.state, row.not_before) == (State.CLAIMABLE, None)
    assert row.due_at == row.expires_at


def test_timeline_records_the_expiry_reason(mail: Mailbox) -> None:
    late, old = mail.publish(expires_in_seconds=5).event_id, mail.publish().event_id
    pass_time(mail.database, 6)
    unseen = mail.read(late)["timeline"]
    mail.run_due()
    (entry,) = mail.read(late)["timeline"]
    assert (entry["kind"], entry["reason"]) == ("expired", "expires_at")
    assert [actual["kind"] for actual in unseen] == ["expired"]
    pass_time(mail.database, days=31)
    mail.retain()
    assert mail.read(late)["timeline"] == [entry]
    assert [actual["reason"] for actual in mail.read(old)["timeline"]] == ["retention"]


def test_head_and_waiting_event_that_expire_together_leave_no_claimable_entry(
    mail: Mailbox,
) -> None:
    mail.publish_many([mail.publication(ordering_key="k", expires_in_seconds=5)] * 2)
    pass_time(mail.database, 6)
    assert mail.run_due() == 2
    assert mail.run(lambda s: find_wrong_entries(s.connection())) == []
