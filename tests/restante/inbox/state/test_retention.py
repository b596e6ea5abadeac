"""Tests for retention, which moves the oldest events to the archive."""

from __future__ import annotations

import pytest
from sqlalchemy import select

from restante.accounts.suspension import set_suspended
from restante.audit.entries import IN_PROCESS
from restante.ids import new_id
from restante.inbox.state import retention
from restante.inbox.state.retention import (
    advance_oldest_cursor,
    archive,
    inboxes_due_for_retention,
    list_used_inboxes,
    prune_scheduled,
)
from restante.lifecycle import State
from restante.models.inbox import ArchivedEvent, EventContent
from tests.restante.snapshot import only_changing, unchanged
from tests.support.factories import AgentInbox, Tenant, pass_time, set_rules

pytestmark = pytest.mark.quick


def archived(inbox: AgentInbox) -> dict[bytes, object]:
    rows = inbox.run(lambda s: s.execute(select(ArchivedEvent.__table__)).all())
    return {row.event_id: row for row in rows}


def oldest_cursor(inbox: AgentInbox) -> int:
    return inbox.inbox_row().oldest_cursor


def test_recent_events_are_not_archived(
    inbox: AgentInbox, events_by_state: dict[str, bytes]
) -> None:
    with unchanged(inbox.database):
        assert inbox.retain() == 0


def test_old_events_are_archived_unless_quarantined(inbox: AgentInbox) -> None:
    kept = inbox.publish().event_id
    inbox.reject(inbox.take_one())
    done = inbox.publish(correlation_id="c").event_id
    inbox.ack(inbox.take_one(), b'{"r":1}')
    cancelled = inbox.publish().event_id
    inbox.cancel(cancelled)
    delayed = inbox.publish().event_id
    inbox.release(inbox.take_one(), delay=10_000_000)
    head = inbox.publish(ordering_key="k").event_id
    waiting = inbox.publish(ordering_key="k").event_id
    pass_time(inbox.database, days=29.9)
    fresh = inbox.publish(ordering_key="k").event_id
    pass_time(inbox.database, days=0.2)
    with only_changing(inbox.database, done, cancelled, delayed, head, waiting, fresh):
        assert inbox.retain() == 5
    rows = archived(inbox)
    assert {e: (rows[e].state, rows[e].reason) for e in rows} == {
        done: (State.COMPLETED, None),
        cancelled: (State.CANCELLED, None),
        delayed: (State.EXPIRED, "retention"),
        head: (State.EXPIRED, "retention"),
        waiting: (State.EXPIRED, "retention"),
    }
    assert [rows[e].payload is None for e in (done, cancelled, delayed, head)] == [
        True,
        True,
        False,
        False,
    ]
    assert (rows[done].result, rows[done].claim_generation) == (b'{"r":1}', 1)
    assert (oldest_cursor(inbox), inbox.state(kept)) == (6, State.QUARANTINED)
    assert inbox.take_one().id == fresh
    numbers = select(EventContent.sequence_number).order_by(EventContent.sequence_number)
    assert inbox.run(lambda s: s.execute(numbers).scalars().all()) == [1, 7]


def test_archived_event_is_still_readable(inbox: AgentInbox) -> None:
    done = inbox.publish().event_id
    inbox.ack(inbox.take_one(), b'{"r":1}')
    waiting = inbox.publish(payload=b'{"x":1}').event_id
    pass_time(inbox.database, days=31)
    inbox.retain()
    body = inbox.read(done)
    assert (body["status"], body["result"], body["payload"]) == ("completed", {"r": 1}, None)
    body = inbox.read(waiting)
    assert (body["status"], body["payload"], body["sequence_number"]) == ("expired", {"x": 1}, 2)


def test_retention_stops_at_a_live_lease_or_recent_event(inbox: AgentInbox) -> None:
    first = inbox.publish(priority=-1).event_id
    inbox.publish(priority=1)
    pass_time(inbox.database, days=31)
    held = inbox.take_one(lease_seconds=500)
    young = inbox.publish().event_id
    assert (inbox.retain(), oldest_cursor(inbox)) == (1, 1)
    assert archived(inbox).keys() == {first}
    inbox.ack(held)
    assert (inbox.retain(), oldest_cursor(inbox)) == (1, 2)
    assert inbox.state(young) is State.CLAIMABLE


def test_keep_unsettled_stops_at_the_first_unsettled_event(inbox: AgentInbox) -> None:
    set_rules(inbox.database, retention_keeps_unsettled=True)
    inbox.publish()
    inbox.ack(inbox.take_one())
    inbox.publish()
    inbox.reject(inbox.take_one())
    pending = inbox.publish().event_id
    later = inbox.publish().event_id
    inbox.cancel(later)
    pass_time(inbox.database, days=400)
    assert (inbox.retain(), oldest_cursor(inbox)) == (1, 2)
    assert inbox.state(pending) is State.CLAIMABLE
    inbox.ack(inbox.take_one())
    assert (inbox.retain(), oldest_cursor(inbox)) == (2, 4)


def test_retention_period_is_configurable(inbox: AgentInbox) -> None:
    set_rules(inbox.database, retention_seconds=0.5 * 86_400)
    inbox.publish()
    pass_time(inbox.database, days=0.49)
    assert inbox.retain() == 0
    pass_time(inbox.database, days=0.02)
    assert inbox.retain() == 1


def test_oldest_cursor_advances_before_each_bounded_batch(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retention, "BATCH_SIZE", 10)
    inbox.publish_many(inbox.publication() for _ in range(25))
    pass_time(inbox.database, days=31)
    steps = []
    for _ in range(3):
        steps.append(
            (inbox.run(lambda s: advance_oldest_cursor(s, inbox.id)), len(archived(inbox)))
        )
        assert inbox.run(lambda s: archive(s, inbox.id)) <= 10
    assert steps == [(10, 0), (20, 10), (25, 20)]
    assert len(archived(inbox)) == 25


def test_old_redriven_event_is_kept_until_final(inbox: AgentInbox) -> None:
    poison = inbox.publish().event_id
    inbox.reject(inbox.take_one())
    pass_time(inbox.database, days=31)
    inbox.publish()
    inbox.retain()
    assert oldest_cursor(inbox) == 1
    inbox.redrive(poison)
    assert inbox.retain() == 0
    event = inbox.take_one()
    inbox.release(event)
    assert inbox.retain() == 0
    inbox.ack(inbox.take_one())
    assert inbox.retain() == 1
    assert archived(inbox)[poison].redriven


def test_old_discarded_event_is_archived(inbox: AgentInbox) -> None:
    poison = inbox.publish().event_id
    inbox.reject(inbox.take_one())
    pass_time(inbox.database, days=31)
    assert (inbox.retain(), oldest_cursor(inbox)) == (0, 1)
    inbox.discard(poison)
    assert inbox.retain() == 1


def test_cancelled_scheduled_events_are_pruned(inbox: AgentInbox) -> None:
    event = inbox.publish(delay_seconds=5000).event_id
    waits = inbox.publish(delay_seconds=50 * 86_400).event_id
    inbox.cancel(event)
    assert inbox.run(prune_scheduled) == 0
    pass_time(inbox.database, days=31)
    with only_changing(inbox.database, event):
        assert inbox.run(prune_scheduled) == 1
    assert inbox.read(event)["status"] == "cancelled"
    assert inbox.state(waits) is State.SCHEDULED


def test_retention_finds_every_due_inbox(inbox: AgentInbox, tenant: Tenant) -> None:
    boxes = sorted([inbox, tenant.agent(), tenant.agent()], key=lambda box: box.id)
    for box in boxes:
        box.publish()
    tenant.agent()
    ids = [box.id for box in boxes]
    assert inbox.run(lambda s: list_used_inboxes(s, after=b"", limit=2)) == ids[:2]
    assert inbox.run(lambda s: list_used_inboxes(s, after=ids[1], limit=2)) == ids[2:]
    pass_time(inbox.database, days=31)
    assert sorted(inbox.run(lambda s: inboxes_due_for_retention(s, [*ids, new_id()]))) == ids
    boxes[0].retain()
    assert sorted(inbox.run(lambda s: inboxes_due_for_retention(s, ids))) == ids[1:]
    assert inbox.run(lambda s: advance_oldest_cursor(s, new_id())) is None
    assert [oldest_cursor(box) for box in boxes] == [1, 0, 0]


def test_pending_event_outlasts_a_long_suspension_by_a_day(inbox: AgentInbox) -> None:
    inbox.publish()
    name = inbox.tenant.id.hex()
    inbox.run(lambda session: set_suspended(session, name, suspended=True, audit=IN_PROCESS))
    pass_time(inbox.database, days=90)
    assert inbox.run(lambda session: list_used_inboxes(session, after=b"", limit=1)) == []
    inbox.run(lambda session: set_suspended(session, name, suspended=False, audit=IN_PROCESS))
    pass_time(inbox.database, days=0.9)
    assert inbox.retain() == 0
    pass_time(inbox.database, days=0.2)
    assert inbox.retain() == 1
