"""Test progress reports for running bulk jobs."""

from __future__ import annotations

import pytest

from restante.bulk import progress as module
from restante.bulk.progress import JobProgress, list_job_progress
from restante.bulk.runner import run_batch
from restante.errors import InsufficientScope
from restante.inbox.reading.event_filter import EventFilter
from restante.models.bulk import BulkAction
from tests.restante.quarantine.factories import EVERYTHING, admin_of, order, poison, start, work_off
from tests.support.factories import AgentInbox, make_tenant, pass_time

pytestmark = pytest.mark.quick


def job_progress(inbox: AgentInbox, chosen=None, **members) -> list[JobProgress]:
    return inbox.run(lambda s: list_job_progress(s, admin_of(inbox.tenant), chosen, **members))


def test_running_job_reports_remaining_matching_events(inbox: AgentInbox) -> None:
    first, *_ = poison(inbox, 3, message="bad")
    (other,) = poison(inbox, 1, message="worse")
    job_id = start(inbox, order(EVERYTHING))
    inbox.run(lambda s: run_batch(s, job_id, limit=1))
    (progress,) = job_progress(inbox)
    assert progress.job.job_id == job_id
    assert [(left.code, left.message, left.count) for left in progress.remaining] == [
        ("boom", "bad", 2),
        ("boom", "worse", 1),
    ]
    assert (
        progress.remaining_count,
        progress.truncated,
        progress.count_for_cause(progress.remaining[1].failure_signature),
    ) == (3, False, 1)
    (of_one,) = job_progress(
        inbox, EventFilter(failure_signature=progress.remaining[1].failure_signature)
    )
    assert [left.message for left in of_one.remaining] == ["worse"]
    assert [left.count for left in job_progress(inbox, [other, None])[0].remaining] == [1]
    assert job_progress(inbox, [first])[0].remaining_count == 0
    assert job_progress(inbox, job_id=job_id)[0].remaining_count == 3


def test_progress_excludes_events_that_left_or_reentered(inbox: AgentInbox) -> None:
    first, second, _ = poison(inbox, 3)
    start(inbox, order(EVERYTHING, BulkAction.DISCARD))
    inbox.discard(first)
    inbox.redrive(second)
    inbox.fail(inbox.take_one())
    assert job_progress(inbox)[0].remaining_count == 1


def test_remaining_count_is_capped_and_marked_truncated(inbox: AgentInbox, monkeypatch) -> None:
    monkeypatch.setattr(module, "SCAN_LIMIT", 2)
    poison(inbox, 3)
    start(inbox, order(EVERYTHING))
    (progress,) = job_progress(inbox)
    assert (progress.remaining_count, progress.truncated) == (2, True)


def test_progress_excludes_finished_jobs_and_other_tenants(inbox: AgentInbox) -> None:
    poison(inbox, 1)
    job_id = start(inbox, order(EVERYTHING))
    other = make_tenant(inbox.database)
    by_id = inbox.run(lambda s: list_job_progress(s, admin_of(other)))
    assert (by_id, inbox.run(lambda s: list_job_progress(s, admin_of(other), job_id=job_id))) == (
        [],
        [],
    )
    work_off(inbox)
    pass_time(inbox.database, 1)
    work_off(inbox)
    assert job_progress(inbox) == []
    with pytest.raises(InsufficientScope):
        inbox.run(lambda s: list_job_progress(s, admin_of(inbox.tenant, frozenset())))
