"""Test that `restante db restored` never reuses numbers issued after the backup."""

from __future__ import annotations

import pytest

from restante.errors import CursorGone, StaleClaim
from restante.lifecycle import State
from restante.operations.restore import SKIP_SIZE, restore_inboxes
from testkit.factories import Mailbox, Tenant, pass_time, set_rules


def restore(mail: Mailbox) -> int:
    done, after = 0, b""
    while True:
        last, number = mail.run(lambda s, a=after: restore_inboxes(s, a))
        done += number
        if last is None:
            return done
        after = last


def test_old_cursors_claims_and_fences_are_refused(mail: Mailbox, tenant: Tenant) -> None:
    tenant.agent()
    mail.publish(ordering_key="k", backoff=(0.0, 0.0))
    mail.publish(ordering_key="k")
    done = mail.publish().event_id
    held = mail.take(limit=2)
    mail.ack(held[1])
    epoch = mail.inbox_row().epoch
    assert restore(mail) == 2
    row = mail.inbox_row()
    assert (row.head, row.oldest_cursor) == (3 + SKIP_SIZE, 3 + SKIP_SIZE)
    assert row.epoch != epoch
    for cursor in (0, 3, 4):
        with pytest.raises(CursorGone):
            mail.page(after_cursor=cursor)
    with pytest.raises(CursorGone) as gone:
        mail.page(after_cursor=3 + SKIP_SIZE, epoch=epoch.hex())
    assert gone.value.members["reason"] == "epoch"
    with pytest.raises(StaleClaim):
        mail.ack(held[0])
    assert mail.publish().sequence_number == 4 + SKIP_SIZE
    pass_time(mail.database, 1)
    again = next(e for e in mail.take() if e.id == held[0].id)
    assert again.generation == 2 + SKIP_SIZE
    assert again.told["fence"] > held[0].told["fence"] + SKIP_SIZE // 2
    mail.ack(again)
    head = mail.take_one()
    assert head.told["fence"] > again.told["fence"]
    assert mail.state(done) is State.COMPLETED


def test_pending_events_below_the_floor_are_claimable(mail: Mailbox) -> None:
    event = mail.publish().event_id
    restore(mail)
    assert mail.page().events == []
    assert mail.take_one().id == event


def test_retention_keeps_recent_events_below_the_new_floor(mail: Mailbox) -> None:
    """After the restore everything lies below the floor."""
    pending = mail.publish().event_id
    done = mail.publish(priority=1).event_id
    mail.ack(mail.take_one())
    restore(mail)
    assert mail.retain() == 0
    pass_time(mail.database, days=31)
    set_rules(mail.database, retention_keeps_unsettled=True)
    assert mail.retain() == 1
    assert (mail.state(pending), mail.row(done)) == (State.CLAIMABLE, None)
    set_rules(mail.database, retention_keeps_unsettled=False)
    assert mail.retain() == 1


def test_new_ordering_key_fence_starts_above_lost_range(mail: Mailbox) -> None:
    restore(mail)
    mail.publish(ordering_key="first used in the lost time")
    assert mail.take_one().told["fence"] > SKIP_SIZE


def test_scheduled_event_generation_skips_lost_range(
    mail: Mailbox,
) -> None:
    mail.publish(delay_seconds=60)
    restore(mail)
    pass_time(mail.database, 61)
    assert mail.take_one().generation == SKIP_SIZE + 1
