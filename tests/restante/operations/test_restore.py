"""Test that `restante db restored` never reuses numbers issued after the backup."""

from __future__ import annotations

import pytest

from restante.errors import CursorGone, StaleClaim
from restante.inbox.events.steps import Step
from restante.lifecycle import State
from restante.operations.restore import restore_inboxes
from restante.quarantine.redrive import LaterSettled
from restante.quarantine.selection import select_by_ids
from restante.storage.numbering import SKIP_SIZE
from tests.support.factories import AgentInbox, Tenant, pass_time, set_rules

pytestmark = pytest.mark.quick


def test_old_cursors_claims_and_fences_are_refused(inbox: AgentInbox, tenant: Tenant) -> None:
    tenant.agent()
    inbox.publish(ordering_key="k", backoff=(0.0, 0.0))
    inbox.publish(ordering_key="k")
    done = inbox.publish().event_id
    held = inbox.take(limit=2)
    inbox.ack(held[1])
    epoch = inbox.inbox_row().epoch
    assert restore_inboxes(inbox.database) == 2
    row = inbox.inbox_row()
    assert (row.head, row.oldest_cursor) == (3 + SKIP_SIZE, 3 + SKIP_SIZE)
    assert row.epoch != epoch
    for cursor in (0, 3, 4):
        with pytest.raises(CursorGone):
            inbox.page(after_cursor=cursor)
    with pytest.raises(CursorGone) as gone:
        inbox.page(after_cursor=3 + SKIP_SIZE, epoch=epoch.hex())
    assert gone.value.members["reason"] == "epoch"
    with pytest.raises(StaleClaim):
        inbox.ack(held[0])
    assert inbox.publish().sequence_number == 4 + SKIP_SIZE
    pass_time(inbox.database, 1)
    again = next(e for e in inbox.take() if e.id == held[0].id)
    assert again.generation == 2 + SKIP_SIZE
    assert again.json["fence"] > held[0].json["fence"] + SKIP_SIZE // 2
    inbox.ack(again)
    head = inbox.take_one()
    assert head.json["fence"] > again.json["fence"]
    assert inbox.state(done) is State.COMPLETED


def test_restored_event_continues_after_its_steps(inbox: AgentInbox) -> None:
    inbox.publish(backoff=(0.0, 0.0))
    held = inbox.take_one()
    inbox.renew(held, step=Step("draft", b"1"))
    restore_inboxes(inbox.database)
    with pytest.raises(StaleClaim):
        inbox.renew(held, step=Step("late", b"2"))
    pass_time(inbox.database, 1)
    assert inbox.take_one().json["steps"] == {"draft": 1}


def test_pending_events_below_the_floor_are_claimable(inbox: AgentInbox) -> None:
    event = inbox.publish().event_id
    restore_inboxes(inbox.database)
    assert inbox.page().events == []
    assert inbox.take_one().id == event


def test_retention_keeps_recent_events_below_the_new_floor(inbox: AgentInbox) -> None:
    """After the restore everything lies below the floor."""
    pending = inbox.publish().event_id
    done = inbox.publish(priority=1).event_id
    inbox.ack(inbox.take_one())
    restore_inboxes(inbox.database)
    assert inbox.retain() == 0
    pass_time(inbox.database, days=31)
    set_rules(inbox.database, retention_keeps_unsettled=True)
    assert inbox.retain() == 1
    assert (inbox.state(pending), inbox.row(done)) == (State.CLAIMABLE, None)
    set_rules(inbox.database, retention_keeps_unsettled=False)
    assert inbox.retain() == 1


def test_new_ordering_key_fence_starts_above_lost_range(inbox: AgentInbox) -> None:
    restore_inboxes(inbox.database)
    inbox.publish(ordering_key="first used in the lost time")
    assert inbox.take_one().json["fence"] > SKIP_SIZE


@pytest.mark.parametrize("in_backup", [0, 1])
def test_ordering_sequence_skips_lost_range(inbox: AgentInbox, in_backup: int) -> None:
    if in_backup:
        inbox.publish(ordering_key="k")
        inbox.ack(inbox.take_one())
    restore_inboxes(inbox.database)
    restore_inboxes(inbox.database)
    inbox.publish(ordering_key="k")
    assert inbox.take_one().json["ordering_sequence"] == in_backup + 2 * SKIP_SIZE + 1


def test_skipped_positions_do_not_count_as_settled_events(inbox: AgentInbox) -> None:
    event_id = inbox.publish(ordering_key="k").event_id
    inbox.reject(inbox.take_one())
    restore_inboxes(inbox.database)
    assert not inbox.run(lambda s: select_by_ids(s, inbox.tenant.id, [event_id], to_run=True)).late
    inbox.redrive(event_id)
    inbox.reject(inbox.take_one())
    inbox.publish(ordering_key="k")
    inbox.ack(inbox.take_one())
    with pytest.raises(LaterSettled):
        inbox.redrive(event_id)


def test_scheduled_event_generation_skips_lost_range(
    inbox: AgentInbox,
) -> None:
    inbox.publish(delay_seconds=60)
    restore_inboxes(inbox.database)
    pass_time(inbox.database, 61)
    assert inbox.take_one().generation == SKIP_SIZE + 1
