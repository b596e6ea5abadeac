"""Test which quarantined events a bulk job selects."""

from __future__ import annotations

import pytest
from sqlalchemy import update

from restante.bulk import jobs
from restante.errors import ValidationFailed
from restante.ids import new_id
from restante.inbox.events import failures
from restante.inbox.reading.event_filter import EventFilter
from restante.lifecycle import State
from restante.models.accounts import Client
from restante.models.bulk import BulkAction, JobState
from restante.models.inbox import Inbox
from restante.quarantine import selection
from restante.quarantine.causes import list_groups
from restante.quarantine.redrive import DEDUP_HORIZON
from tests.restante.quarantine.factories import (
    EVERYTHING,
    admin_of,
    order,
    poison,
    read,
    start,
    work_off,
)
from tests.support.factories import AgentInbox, pass_time


def test_out_of_order_events_need_force(inbox: AgentInbox) -> None:
    ids = [inbox.publish(ordering_key="k").event_id for _ in range(3)]
    inbox.reject(inbox.take_one())
    inbox.ack(inbox.take_one())
    inbox.reject(inbox.take_one())
    result = inbox.run(lambda s: jobs.preview_job(s, admin_of(inbox.tenant), order(EVERYTHING)))
    assert (result.matched, result.later_settled, result.total) == (2, 1, 1)
    start(inbox, order(EVERYTHING))
    work_off(inbox)
    assert [inbox.state(e) for e in ids] == [
        State.QUARANTINED,
        State.COMPLETED,
        State.CLAIMABLE,
    ]
    start(inbox, order(EVERYTHING, force=True))
    work_off(inbox)
    assert inbox.state(ids[0]) is State.WAITING


def test_events_beyond_dedup_horizon_need_force(inbox: AgentInbox) -> None:
    ids = poison(inbox, 1)
    head = DEDUP_HORIZON + 1
    for more, forgotten in ((0, 0), (1, 1)):
        moved = update(Inbox).where(Inbox.recipient_id == inbox.id).values(head=head + more)
        inbox.run(lambda s, moved=moved: s.execute(moved))
        result = inbox.run(lambda s: jobs.preview_job(s, admin_of(inbox.tenant), order(EVERYTHING)))
        assert (result.beyond_dedup_horizon, result.total) == (forgotten, 1 - forgotten)
    job_id = start(inbox, order(EVERYTHING))
    assert read(inbox, job_id).state is JobState.COMPLETED
    assert inbox.state(ids[0]) is State.QUARANTINED
    start(inbox, order(EVERYTHING, force=True))
    work_off(inbox)
    assert inbox.state(ids[0]) is State.CLAIMABLE


def test_a_discard_job_needs_no_force(inbox: AgentInbox) -> None:
    ids = [inbox.publish(ordering_key="k").event_id for _ in range(2)]
    inbox.reject(inbox.take_one())
    inbox.ack(inbox.take_one())
    start(inbox, order(EVERYTHING, BulkAction.DISCARD))
    work_off(inbox)
    assert [inbox.state(e) for e in ids] == [State.CANCELLED, State.COMPLETED]


def test_superseded_events_are_excluded_from_redrive(inbox: AgentInbox) -> None:
    gone, other = poison(inbox, 2)
    inbox.run(lambda s: failures.mark_superseded(s, gone, new_id()))
    for action, meant in ((BulkAction.REDRIVE, 1), (BulkAction.DISCARD, 2)):
        asked = order(EVERYTHING, action, force=True)
        result = inbox.run(
            lambda s, asked=asked: jobs.preview_job(s, admin_of(inbox.tenant), asked)
        )
        assert (result.matched, result.total) == (meant, meant)
    with pytest.raises(ValidationFailed) as refused:
        start(inbox, order([other, gone]))
    (fault,) = refused.value.members["errors"]
    assert fault["pointer"] == "/event_ids/1"
    assert "superseded_by" in fault["detail"]
    start(inbox, order([gone], BulkAction.DISCARD))
    work_off(inbox)
    assert inbox.state(gone) is State.CANCELLED


def remove(inbox: AgentInbox) -> None:
    gone = update(Client).where(Client.principal_id == inbox.id).values(status="removed")
    inbox.run(lambda s: s.execute(gone))


def test_events_of_removed_agent_are_not_redriven(inbox: AgentInbox) -> None:
    """They are counted separately and can still be discarded."""
    gone = inbox.tenant.agent()
    (left,) = poison(gone, 1)
    late = [gone.publish(ordering_key="k").event_id for _ in range(2)]
    gone.reject(gone.take_one())
    gone.ack(gone.take_one())
    poison(inbox, 2)
    remove(gone)
    for more in ({}, {"force": True}):
        asked = order(EVERYTHING, **more)
        result = inbox.run(
            lambda s, asked=asked: jobs.preview_job(s, admin_of(inbox.tenant), asked)
        )
        assert (result.matched, result.removed, result.total, result.later_settled) == (4, 2, 2, 0)
        assert [many for _, many in result.inboxes] == [2]
    start(inbox, order(EVERYTHING, force=True))
    work_off(inbox)
    assert [inbox.state(event_id) for event_id in (left, late[0])] == [State.QUARANTINED] * 2
    with pytest.raises(ValidationFailed) as refused:
        start(inbox, order([left], BulkAction.AMEND, amended_payload=b"{}"))
    assert "Discard the event" in refused.value.members["errors"][0]["detail"]
    discard = order(EVERYTHING, BulkAction.DISCARD)
    result = inbox.run(lambda s: jobs.preview_job(s, admin_of(inbox.tenant), discard))
    assert (result.matched, result.removed, result.total) == (2, None, 2)
    start(inbox, discard)
    work_off(inbox)
    assert inbox.state(left) is State.CANCELLED


@pytest.mark.parametrize("action", [BulkAction.REDRIVE, BulkAction.AMEND])
def test_event_is_skipped_if_agent_is_removed_during_job(
    inbox: AgentInbox, action: BulkAction
) -> None:
    (event_id,) = poison(inbox, 1)
    payload = b'{"n":1}' if action is BulkAction.AMEND else None
    job_id = start(inbox, order([event_id], action, force=True, amended_payload=payload))
    remove(inbox)
    work_off(inbox)
    result = read(inbox, job_id)
    assert (result.done, result.skipped, inbox.state(event_id)) == (0, 1, State.QUARANTINED)


def test_each_filter_field_narrows_the_selection(inbox: AgentInbox) -> None:
    first = poison(inbox, 1, message="one")
    pass_time(inbox.database, 60)
    poison(inbox, 1, message="two", project="q")
    other = inbox.tenant.agent()
    poison(other, 1, message="three")
    admin = admin_of(inbox.tenant)

    def found(**members) -> int:
        wanted = order(EventFilter(**members))
        return inbox.run(lambda s: jobs.preview_job(s, admin, wanted)).matched

    groups = {g.message: g for g in inbox.run(lambda s: list_groups(s, admin, EVERYTHING))}
    assert found() == 3
    assert found(failure_signature=groups["one"].failure_signature) == 1
    assert found(recipient_id=other.id) == 1
    assert found(project_id=inbox.tenant.projects["q"].id) == 1
    assert found(code="nobody's") == 0
    assert found(quarantine_reason="attempts_exhausted") == 3
    assert found(quarantine_reason="rejected") == 0
    assert found(until=groups["two"].first_at) == 1
    assert found(since=groups["two"].first_at) == 2
    assert groups["one"].sample_id == first[0]


def test_selection_is_capped_and_reports_it(inbox: AgentInbox, monkeypatch) -> None:
    ids = poison(inbox, 3)
    monkeypatch.setattr(selection, "MAX_JOB_EVENTS", 2)
    result = inbox.run(lambda s: jobs.preview_job(s, admin_of(inbox.tenant), order(EVERYTHING)))
    assert (result.matched, result.capped) == (2, True)
    start(inbox, order(EVERYTHING))
    work_off(inbox)
    assert [inbox.state(e) for e in ids] == [
        State.CLAIMABLE,
        State.CLAIMABLE,
        State.QUARANTINED,
    ]
