"""Tests for timers: lease expiry, delays, event expiry and scheduled events."""

from __future__ import annotations

from datetime import timedelta

import orjson
import pytest

from restante.inbox.reading.event_counts import load_stats
from restante.inbox.state.timers import due_inboxes, oldest_due
from restante.lifecycle import State
from restante.storage.clock import database_now
from tests.restante.event_states import LONG_SECONDS
from tests.restante.snapshot import only_changing, unchanged
from tests.support.databases.entries import find_wrong_entries
from tests.support.factories import AgentInbox, Tenant, pass_time

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("stopped_clock")]


def test_timers_that_are_not_due_change_nothing(
    inbox: AgentInbox, events_by_state: dict[str, bytes]
) -> None:
    with unchanged(inbox.database):
        assert inbox.run_due() == 0
        assert inbox.run(lambda s: due_inboxes(s, limit=9)) == []
        assert inbox.run(oldest_due) is None


def test_all_due_timers_fire(inbox: AgentInbox, events_by_state: dict[str, bytes]) -> None:
    due = ("delayed", "claimed", "asked", "scheduled")
    pass_time(inbox.database, LONG_SECONDS + 2000)
    assert inbox.run(lambda s: due_inboxes(s, limit=9)) == [inbox.id]
    with only_changing(inbox.database, *(events_by_state[name] for name in due)):
        inbox.run_due()
    assert {name: inbox.state(events_by_state[name]) for name in due} == {
        "delayed": State.CLAIMABLE,
        "claimed": State.CLAIMABLE,
        "asked": State.CANCELLED,
        "scheduled": State.CLAIMABLE,
    }
    assert inbox.state(events_by_state["waiting"]) is State.WAITING


def test_lease_expiry_counts_as_a_failed_attempt(inbox: AgentInbox) -> None:
    inbox.publish(max_attempts=2, backoff=(0.0, 0.0))
    event = inbox.take_one(lease_seconds=5, consumer="laptop")
    pass_time(inbox.database, 5)
    assert inbox.run_due() == 1
    read = inbox.read(event.id)
    assert (read["status"], read["attempts"]) == ("pending", 1)
    assert read["last_error"]["code"] == "lease_expired"
    ((kind, consumer),) = ((e["kind"], e["consumer"]) for e in read["timeline"])
    assert (kind, consumer) == ("lease_expired", "laptop")
    inbox.take_one(lease_seconds=5)
    pass_time(inbox.database, 5)
    inbox.run_due()
    read = inbox.read(event.id)
    assert (read["status"], read["attempts"]) == ("quarantined", 2)
    assert read["last_error"]["quarantine_reason"] == "attempts_exhausted"


def test_backoff_starts_at_lease_expiry(inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("restante.inbox.events.retries.random.random", lambda: 1.0)
    inbox.publish(backoff=(20.0, 20.0))
    event = inbox.take_one(lease_seconds=5)
    ended = inbox.row(event.id).claim_expires_at
    pass_time(inbox.database, 15)
    inbox.run_due()
    row = inbox.row(event.id)
    assert (row.state, row.not_before) == (State.DELAYED, ended + timedelta(seconds=20))


def test_overdue_event_expires_when_its_lease_ends(inbox: AgentInbox) -> None:
    inbox.publish(expires_in_seconds=5)
    event = inbox.take_one(lease_seconds=60)
    pass_time(inbox.database, 30)
    assert inbox.run_due() == 0
    pass_time(inbox.database, 30)
    inbox.run_due()
    assert inbox.state(event.id) is State.EXPIRED


def test_exhausted_attempts_take_precedence_over_expiry(
    inbox: AgentInbox,
) -> None:
    inbox.publish(expires_in_seconds=5, max_attempts=1)
    event = inbox.take_one(lease_seconds=60)
    pass_time(inbox.database, 61)
    inbox.run_due()
    assert inbox.state(event.id) is State.QUARANTINED


def test_claimed_event_does_not_expire_during_its_lease(inbox: AgentInbox) -> None:
    inbox.publish(expires_in_seconds=5)
    event = inbox.take_one(lease_seconds=60)
    pass_time(inbox.database, 59)
    with unchanged(inbox.database):
        inbox.run_due()
    assert inbox.ack(event)["status"] == "completed"


@pytest.mark.parametrize("look", ["claim", "page", "stats", "read_event"])
def test_reads_and_claims_run_due_timers(inbox: AgentInbox, look: str) -> None:
    scheduled = inbox.publish(delay_seconds=5).event_id
    expiring = inbox.publish(expires_in_seconds=3).event_id
    event = inbox.publish(backoff=(0.0, 0.0)).event_id
    inbox.publish(expires_in_seconds=90)
    inbox.ack(inbox.take(limit=9, lease_seconds=5)[-1])
    assert (inbox.state(expiring), inbox.state(event)) == (State.CLAIMED, State.CLAIMED)
    pass_time(inbox.database, 5)
    match look:
        case "claim":
            assert [e.id for e in inbox.take()] == [event, scheduled]
        case "page":
            assert inbox.page().claimable == 2
        case "stats":
            actual = inbox.run(lambda s: load_stats(s, inbox.agent))
            assert (actual["claimable"], actual["scheduled"], actual["claimed"]) == (2, 0, 0)
        case "read_event":
            assert inbox.read(scheduled)["sequence_number"] == 4
    assert inbox.state(expiring) is State.EXPIRED


def test_due_events_are_numbered_by_time_then_id(inbox: AgentInbox) -> None:
    now = inbox.run(database_now)
    later, sooner = now + timedelta(seconds=50), now + timedelta(seconds=40)
    published = inbox.publish_many(
        inbox.publication(available_at=at) for at in (later, sooner, later, sooner)
    )
    pass_time(inbox.database, 60)
    assert inbox.run_due() == 4
    numbers = [inbox.row(p.event_id).sequence_number for p in published]
    assert numbers == [3, 1, 4, 2]
    actual = [orjson.loads(text)["event_id"][4:] for text in inbox.page().events]
    assert actual == [published[i].event_id.hex() for i in (1, 3, 0, 2)]


def test_expired_scheduled_event_is_never_claimable(inbox: AgentInbox) -> None:
    event = inbox.publish(delay_seconds=5, expires_in_seconds=5).event_id
    pass_time(inbox.database, 60)
    assert inbox.take() == []
    assert inbox.state(event) is State.EXPIRED


def test_one_claim_runs_many_due_timers(inbox: AgentInbox) -> None:
    inbox.publish_many(inbox.publication(expires_in_seconds=5) for _ in range(900))
    fresh = inbox.publish().event_id
    pass_time(inbox.database, 6)
    assert [e.id for e in inbox.take(limit=5)] == [fresh]


def test_due_inboxes_lists_idle_inboxes_with_due_timers(inbox: AgentInbox, tenant: Tenant) -> None:
    others = [tenant.agent() for _ in range(4)]
    began = inbox.run(database_now)
    for number, other in enumerate([inbox, *others]):
        other.publish(delay_seconds=10 + number)
    busy = others[0]
    busy.publish_many(busy.publication(expires_in_seconds=1) for _ in range(300))
    pass_time(inbox.database, 12.5)
    due = sorted([inbox.id, others[0].id, others[1].id])
    assert inbox.run(lambda s: due_inboxes(s, limit=9)) == due
    assert inbox.run(lambda s: due_inboxes(s, limit=9, after=due[0])) == due[1:]
    oldest = inbox.run(oldest_due)
    assert timedelta(0) < oldest - began < timedelta(seconds=10)


def test_busy_inbox_does_not_hide_other_due_inboxes(inbox: AgentInbox, tenant: Tenant) -> None:
    other = tenant.agent()
    inbox.publish_many(inbox.publication(expires_in_seconds=1) for _ in range(300))
    other.publish(expires_in_seconds=2)
    pass_time(inbox.database, 5)
    assert inbox.run(lambda s: due_inboxes(s, limit=10)) == sorted([inbox.id, other.id])


def test_expiry_timer_is_restored_after_a_delay(inbox: AgentInbox) -> None:
    event = inbox.publish(expires_in_seconds=500).event_id
    inbox.release(inbox.take_one(), delay=5)
    pass_time(inbox.database, 5)
    inbox.run_due()
    row = inbox.row(event)
    assert (row.state, row.not_before) == (State.CLAIMABLE, None)
    assert row.due_at == row.expires_at


def test_timeline_records_the_expiry_reason(inbox: AgentInbox) -> None:
    late, old = inbox.publish(expires_in_seconds=5).event_id, inbox.publish().event_id
    pass_time(inbox.database, 6)
    unseen = inbox.read(late)["timeline"]
    inbox.run_due()
    (entry,) = inbox.read(late)["timeline"]
    assert (entry["kind"], entry["reason"]) == ("expired", "expires_at")
    assert [actual["kind"] for actual in unseen] == ["expired"]
    pass_time(inbox.database, days=31)
    inbox.retain()
    assert inbox.read(late)["timeline"] == [entry]
    assert [actual["reason"] for actual in inbox.read(old)["timeline"]] == ["retention"]


def test_head_and_waiting_event_that_expire_together_leave_no_claimable_entry(
    inbox: AgentInbox,
) -> None:
    inbox.publish_many([inbox.publication(ordering_key="k", expires_in_seconds=5)] * 2)
    pass_time(inbox.database, 6)
    assert inbox.run_due() == 2
    assert inbox.run(lambda s: find_wrong_entries(s.connection())) == []
