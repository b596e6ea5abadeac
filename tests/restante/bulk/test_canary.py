"""Test canary redrives, which send one event first and the rest if it completes."""

from __future__ import annotations

import pytest
from sqlalchemy import select, update

from restante.bulk import jobs, remaining
from restante.bulk.runner import CANARY_TIMEOUT, tenants_with_due_jobs
from restante.ids import new_id
from restante.inbox.events.failures import Failure
from restante.inbox.state import cancel
from restante.lifecycle import State
from restante.models.bulk import BulkAction, BulkJob, BulkJobItem, JobState
from restante.notifications.presence import write_presence
from tests.databases.races.verbs import asking
from tests.restante.quarantine.factories import (
    EVERYTHING,
    admin_of,
    order,
    poison,
    read,
    run_next_check,
    start,
    start_canary_job,
    stop_canary_job,
    work_off,
)
from tests.support.factories import AgentInbox, pass_time
from tests.support.jobs import make_job

pytestmark = pytest.mark.usefixtures("stopped_clock")


def test_rest_are_redriven_after_canary_completes(inbox: AgentInbox) -> None:
    job_id, ids = start_canary_job(inbox)
    event = inbox.take_one()
    run_next_check(inbox)
    assert inbox.state(ids[1]) is State.QUARANTINED
    inbox.ack(event)
    run_next_check(inbox)
    job = read(inbox, job_id)
    assert [inbox.state(e) for e in ids[1:]] == [State.CLAIMABLE] * 2
    assert (job.state, job.done, job.stop_reason) == (JobState.COMPLETED, 3, None)


@pytest.mark.parametrize("ends", ["fails", "is quarantined", "is cancelled", "waits"])
def test_job_is_cancelled_if_canary_does_not_complete(inbox: AgentInbox, ends: str) -> None:
    job_id, ids = start_canary_job(inbox)
    pass_time(inbox.database, 1)
    if ends == "waits":
        inbox.take_one(lease_seconds=3600)
        pass_time(inbox.database, CANARY_TIMEOUT.total_seconds())
    elif ends == "is cancelled":
        inbox.run(lambda s: cancel.withdraw(s, ids[0], actor="opr_1", reason="no more"))
    else:
        event = inbox.take_one()
        if ends == "fails":
            inbox.release(event, delay=600, error=Failure("timeout", "another cause"))
        else:
            inbox.reject(event, "bad 2")
    run_next_check(inbox)
    job = read(inbox, job_id)
    expected = "canary_late" if ends == "waits" else "canary_failed"
    assert (job.state, job.done, job.stop_reason) == (JobState.CANCELLED, 1, expected)
    pass_time(inbox.database, 3600)
    assert work_off(inbox) == 0
    assert [inbox.state(e) for e in ids[1:]] == [State.QUARANTINED] * 2


def test_canary_is_the_first_redrivable_event(inbox: AgentInbox) -> None:
    ids = poison(inbox, 3)
    job_id = start(inbox, order(EVERYTHING, canary=True))
    inbox.discard(ids[0])
    work_off(inbox)
    job = read(inbox, job_id)
    assert (job.canary_id, job.done, job.skipped) == (ids[1], 1, 1)
    assert inbox.state(ids[2]) is State.QUARANTINED


def test_job_can_be_cancelled_while_awaiting_canary(inbox: AgentInbox) -> None:
    job_id, ids = start_canary_job(inbox)
    ended = inbox.run(lambda s: jobs.cancel_job(s, admin_of(inbox.tenant), job_id))
    assert ended.state is JobState.CANCELLED
    inbox.ack(inbox.take_one())
    run_next_check(inbox)
    assert inbox.state(ids[1]) is State.QUARANTINED


def test_discard_job_has_no_canary(inbox: AgentInbox) -> None:
    ids = poison(inbox, 2)
    start(inbox, order(EVERYTHING, BulkAction.DISCARD, canary=True))
    work_off(inbox)
    assert [inbox.state(e) for e in ids] == [State.CANCELLED] * 2


def list_stopped(inbox: AgentInbox) -> list[bytes | None]:
    found = inbox.run(lambda s: remaining.list_stopped_jobs(s, admin_of(inbox.tenant), limit=9))
    return [job.job_id for job in found]


def test_job_waits_for_days_and_then_continues(inbox: AgentInbox) -> None:
    job_id, _ = start_canary_job(inbox)
    pass_time(inbox.database, days=3)
    work_off(inbox)
    assert read(inbox, job_id).awaits_canary
    pass_time(inbox.database, 2)
    assert inbox.run(tenants_with_due_jobs) == [], "an idle job is checked less often"
    event = inbox.take_one(lease_seconds=600)
    pass_time(inbox.database, 500)
    work_off(inbox)
    assert read(inbox, job_id).awaits_canary, "the timeout starts with the claim"
    inbox.ack(event)
    run_next_check(inbox)
    assert (read(inbox, job_id).state, read(inbox, job_id).done) == (JobState.COMPLETED, 3)


def test_release_without_error_stops_the_canary_timer(inbox: AgentInbox) -> None:
    job_id, _ = start_canary_job(inbox)
    event = inbox.take_one()
    run_next_check(inbox)
    inbox.release(event)
    pass_time(inbox.database, days=1)
    work_off(inbox)
    assert read(inbox, job_id).awaits_canary


def test_waiting_job_does_not_block_other_jobs(inbox: AgentInbox) -> None:
    _, ids = start_canary_job(inbox)
    start(inbox, order([ids[2]], BulkAction.DISCARD))
    work_off(inbox)
    assert inbox.state(ids[2]) is State.CANCELLED


def test_job_stops_if_the_canarys_agent_is_removed(inbox: AgentInbox) -> None:
    job_id, _ = start_canary_job(inbox)
    inbox.set_limits(status="removed")
    run_next_check(inbox)
    assert read(inbox, job_id).stop_reason == "canary_failed"


@pytest.mark.parametrize("online", [0, 1])
def test_canary_goes_to_an_agent_that_is_online(inbox: AgentInbox, online: int) -> None:
    inboxes = [inbox, inbox.tenant.agent()]
    ids = [poison(recipient, 2) for recipient in inboxes]
    inbox.run(lambda s: write_presence(s, [inboxes[online].id]))
    job_id = start(inbox, order(EVERYTHING, canary=True))
    work_off(inbox)
    assert read(inbox, job_id).canary_id == ids[online][0]


def test_member_can_skip_the_wait(inbox: AgentInbox) -> None:
    job_id, ids = start_canary_job(inbox)
    inbox.run(lambda s: remaining.skip_canary(s, admin_of(inbox.tenant), job_id))
    work_off(inbox)
    assert [inbox.state(event_id) for event_id in ids] == [State.CLAIMABLE] * 3


def test_stopped_job_is_continued_once_with_its_remaining_events(inbox: AgentInbox) -> None:
    job_id, ids = stop_canary_job(inbox)
    (later,) = poison(inbox, 1)
    inbox.discard(ids[1])
    assert list_stopped(inbox) == [job_id]
    first, second = (
        inbox.run(lambda s: remaining.continue_job(s, admin_of(inbox.tenant), job_id))
        for _ in range(2)
    )
    work_off(inbox)
    assert first == second == read(inbox, job_id).continued_as
    assert (read(inbox, first).done, read(inbox, first).skipped, list_stopped(inbox)) == (2, 1, [])
    assert [inbox.state(event_id) for event_id in (ids[0], later)] == [State.QUARANTINED] * 2


def test_stopped_job_is_closed_when_other_jobs_resolve_its_events(inbox: AgentInbox) -> None:
    job_id, ids = stop_canary_job(inbox)
    for event_ids, expected in ((ids[1:3], [job_id]), (ids[3:], [])):
        start(inbox, order(event_ids, BulkAction.DISCARD))
        work_off(inbox)
        assert list_stopped(inbox) == expected


def test_old_job_is_pruned_with_its_remaining_events(inbox: AgentInbox) -> None:
    stop_canary_job(inbox)
    for days, expected in ((29, 0), (2, 1)):
        pass_time(inbox.database, days=days)
        assert make_job("cleanup", inbox.database).run_once()["bulk_job"] == expected
    for table in (BulkJob.__table__, BulkJobItem.__table__):
        assert inbox.run(lambda s, table=table: s.execute(select(table)).all()) == []


def test_job_waits_while_its_canary_waits_for_an_answer(inbox: AgentInbox) -> None:
    (job_id, _), expert = start_canary_job(inbox), inbox.tenant.agent()
    inbox.run(asking(inbox, inbox.take_one(), expert))
    for owner in (expert, inbox):
        pass_time(inbox.database, days=1)
        run_next_check(inbox)
        assert read(inbox, job_id).state is JobState.RUNNING
        owner.ack(owner.take_one())
    run_next_check(inbox)
    assert read(inbox, job_id).done == 3


def test_running_job_cannot_be_continued(inbox: AgentInbox) -> None:
    job_id, ids = start_canary_job(inbox)
    assert inbox.run(lambda s: remaining.continue_job(s, admin_of(inbox.tenant), job_id)) is None
    work_off(inbox)
    assert [inbox.state(event_id) for event_id in ids[1:]] == [State.QUARANTINED] * 2


def test_job_stops_if_its_canary_no_longer_exists(inbox: AgentInbox) -> None:
    job_id, ids = start_canary_job(inbox)
    inbox.run(lambda s: s.execute(update(BulkJob).values(canary_id=new_id())))
    run_next_check(inbox)
    assert list_stopped(inbox) == [job_id]
    assert [inbox.state(event_id) for event_id in ids[1:]] == [State.QUARANTINED] * 2
