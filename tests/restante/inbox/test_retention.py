"""Tests for retention, which moves the oldest events to the archive."""

from __future__ import annotations

import pytest
from sqlalchemy import select

from restante.accounts.suspension import set_suspended
from restante.audit.entries import IN_PROCESS
from restante.inbox import retention
from restante.inbox.retention import (
    advance_oldest_cursor,
    archive,
    inboxes_due_for_retention,
    list_used_inboxes,
    prune_scheduled,
)
from restante.lifecycle import State
from restante.storage.ids import new_id
from restante.storage.tables.inbox import archived_event, event_content
from testkit.factories import Mailbox, Tenant, pass_time, set_rules
from tests.restante.snapshot import only_changing, unchanged


def archived(mail: Mailbox) -> dict[bytes, object]:
    rows = mail.run(lambda s: s.execute(select(archived_event)).all())
    return {row.event_id: row for row in rows}


def oldest_cursor(mail: Mailbox) -> int:
    return mail.inbox_row().oldest_cursor


def test_recent_events_are_not_archived(mail: Mailbox, gallery: dict[str, bytes]) -> None:
    with unchanged(mail.database):
        assert mail.retain() == 0


def test_old_events_are_archived_unless_quarantined(mail: Mailbox) -> None:
    kept = mail.publish().event_id
    mail.reject(mail.take_one())
    done = mail.publish(correlation_id="c").event_id
    mail.ack(mail.take_one(), b'{"r":1}')
    cancelled = mail.publish().event_id
    mail.cancel(cancelled)
    delayed = mail.publish().event_id
    mail.release(mail.take_one(), delay=10_000_000)
    head = mail.publish(ordering_key="k").event_id
    waiting = mail.publish(ordering_key="k").event_id
    pass_time(mail.database, days=29.9)
    fresh = mail.publish(ordering_key="k").event_id
    pass_time(mail.database, days=0.2)
    with only_changing(mail.database, done, cancelled, delayed, head, waiting, fresh):
        assert mail.retain() == 5
    rows = archived(mail)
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
    assert (oldest_cursor(mail), mail.state(kept)) == (6, State.QUARANTINED)
    assert mail.take_one().id == fresh
    numbers = select(event_content.c.sequence_number).order_by(event_content.c.sequence_number)
    assert mail.run(lambda s: s.execute(numbers).scalars().all()) == [1, 7]


def test_archived_event_is_still_readable(mail: Mailbox) -> None:
    done = mail.publish().event_id
    mail.ack(mail.take_one(), b'{"r":1}')
    waiting = mail.publish(payload=b'{"x":1}').event_id
    pass_time(mail.database, days=31)
    mail.retain()
    body = mail.read(done)
    assert (body["status"], body["result"], body["payload"]) == ("completed", {"r": 1}, None)
    body = mail.read(waiting)
    assert (body["status"], body["payload"], body["sequence_number"]) == ("expired", {"x": 1}, 2)


def test_retention_stops_at_a_live_lease_or_recent_event(mail: Mailbox) -> None:
    first = mail.publish(priority=-1).event_id
    mail.publish(priority=1)
    pass_time(mail.database, days=31)
    held = mail.take_one(lease_seconds=500)
    young = mail.publish().event_id
    assert (mail.retain(), oldest_cursor(mail)) == (1, 1)
    assert archived(mail).keys() == {first}
    mail.ack(held)
    assert (mail.retain(), oldest_cursor(mail)) == (1, 2)
    assert mail.state(young) is State.CLAIMABLE


def test_keep_unsettled_stops_at_the_first_unsettled_event(mail: Mailbox) -> None:
    set_rules(mail.database, retention_keeps_unsettled=True)
    mail.publish()
    mail.ack(mail.take_one())
    mail.publish()
    mail.reject(mail.take_one())
    pending = mail.publish().event_id
    later = mail.publish().event_id
    mail.cancel(later)
    pass_time(mail.database, days=400)
    assert (mail.retain(), oldest_cursor(mail)) == (1, 2)
    assert mail.state(pending) is State.CLAIMABLE
    mail.ack(mail.take_one())
    assert (mail.retain(), oldest_cursor(mail)) == (2, 4)


def test_retention_period_is_configurable(mail: Mailbox) -> None:
    set_rules(mail.database, retention_seconds=0.5 * 86_400)
    mail.publish()
    pass_time(mail.database, days=0.49)
    assert mail.retain() == 0
    pass_time(mail.database, days=0.02)
    assert mail.retain() == 1


def test_oldest_cursor_advances_before_each_bounded_batch(
    mail: Mailbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retention, "BATCH_SIZE", 10)
    mail.publish_many(mail.publication() for _ in range(25))
    pass_time(mail.database, days=31)
    steps = []
    for _ in range(3):
        steps.append((mail.run(lambda s: advance_oldest_cursor(s, mail.id)), len(archived(mail))))
        assert mail.run(lambda s: archive(s, mail.id)) <= 10
    assert steps == [(10, 0), (20, 10), (25, 20)]
    assert len(archived(mail)) == 25


def test_old_redriven_event_is_kept_until_final(mail: Mailbox) -> None:
    poison = mail.publish().event_id
    mail.reject(mail.take_one())
    pass_time(mail.database, days=31)
    mail.publish()
    mail.retain()
    assert oldest_cursor(mail) == 1
    mail.redrive(poison)
    assert mail.retain() == 0
    event = mail.take_one()
    mail.release(event)
    assert mail.retain() == 0
    mail.ack(mail.take_one())
    assert mail.retain() == 1
    assert archived(mail)[poison].redriven


def test_old_discarded_event_is_archived(mail: Mailbox) -> None:
    poison = mail.publish().event_id
    mail.reject(mail.take_one())
    pass_time(mail.database, days=31)
    assert (mail.retain(), oldest_cursor(mail)) == (0, 1)
    mail.discard(poison)
    assert mail.retain() == 1


def test_cancelled_scheduled_events_are_pruned(mail: Mailbox) -> None:
    event = mail.publish(delay_seconds=5000).event_id
    waits = mail.publish(delay_seconds=50 * 86_400).event_id
    mail.cancel(event)
    assert mail.run(prune_scheduled) == 0
    pass_time(mail.database, days=31)
    with only_changing(mail.database, event):
        assert mail.run(prune_scheduled) == 1
    assert mail.read(event)["status"] == "cancelled"
    assert mail.state(waits) is State.SCHEDULED


def test_retention_finds_every_due_inbox(mail: Mailbox, tenant: Tenant) -> None:
    boxes = sorted([mail, tenant.agent(), tenant.agent()], key=lambda box: box.id)
    for box in boxes:
        box.publish()
    tenant.agent()
    ids = [box.id for box in boxes]
    assert mail.run(lambda s: list_used_inboxes(s, after=b"", limit=2)) == ids[:2]
    assert mail.run(lambda s: list_used_inboxes(s, after=ids[1], limit=2)) == ids[2:]
    pass_time(mail.database, days=31)
    assert sorted(mail.run(lambda s: inboxes_due_for_retention(s, [*ids, new_id()]))) == ids
    boxes[0].retain()
    assert sorted(mail.run(lambda s: inboxes_due_for_retention(s, ids))) == ids[1:]
    assert mail.run(lambda s: advance_oldest_cursor(s, new_id())) is None
    assert [oldest_cursor(box) for box in boxes] == [1, 0, 0]


def test_pending_event_outlasts_a_long_suspension_by_a_day(mail: Mailbox) -> None:
    mail.publish()
    name = mail.tenant.id.hex()
    mail.run(lambda session: set_suspended(session, name, suspended=True, audit=IN_PROCESS))
    pass_time(mail.database, days=90)
    assert mail.run(lambda session: list_used_inboxes(session, after=b"", limit=1)) == []
    mail.run(lambda session: set_suspended(session, name, suspended=False, audit=IN_PROCESS))
    pass_time(mail.database, days=0.9)
    assert mail.retain() == 0
    pass_time(mail.database, days=0.2)
    assert mail.retain() == 1
