"""Test progress reports for running triage jobs."""

from __future__ import annotations

import pytest

from restante.errors import InsufficientScope
from restante.quarantine import progress as module
from restante.quarantine.jobs import TriageAction
from restante.quarantine.progress import JobProgress, list_job_progress
from restante.quarantine.selection import FailureFilter
from testkit.factories import Mailbox, make_tenant, pass_time
from tests.restante.quarantine.factories import EVERYTHING, admin_of, order, poison, start, work_off


def job_progress(mail: Mailbox, chosen=None, **members) -> list[JobProgress]:
    return mail.run(lambda s: list_job_progress(s, admin_of(mail.tenant), chosen, **members))


def test_running_job_reports_remaining_matching_events(mail: Mailbox) -> None:
    first, *_ = poison(mail, 3, message="bad")
    (other,) = poison(mail, 1, message="worse")
    job_id = start(mail, order(EVERYTHING, stagger_seconds=60))
    work_off(mail)
    (progress,) = job_progress(mail)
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
        mail, FailureFilter(failure_signature=progress.remaining[1].failure_signature)
    )
    assert [left.message for left in of_one.remaining] == ["worse"]
    assert [left.count for left in job_progress(mail, [other, None])[0].remaining] == [1]
    assert job_progress(mail, [first])[0].remaining_count == 0
    assert job_progress(mail, job_id=job_id)[0].remaining_count == 3


def test_progress_excludes_events_that_left_or_reentered(mail: Mailbox) -> None:
    first, second, _ = poison(mail, 3)
    start(mail, order(EVERYTHING, TriageAction.DISCARD, stagger_seconds=60))
    mail.discard(first)
    mail.redrive(second)
    mail.fail(mail.take_one())
    assert job_progress(mail)[0].remaining_count == 1


def test_remaining_count_is_capped_and_marked_truncated(mail: Mailbox, monkeypatch) -> None:
    monkeypatch.setattr(module, "SCAN_LIMIT", 2)
    poison(mail, 3)
    start(mail, order(EVERYTHING))
    (progress,) = job_progress(mail)
    assert (progress.remaining_count, progress.truncated) == (2, True)


def test_progress_excludes_finished_jobs_and_other_tenants(mail: Mailbox) -> None:
    poison(mail, 1)
    job_id = start(mail, order(EVERYTHING))
    other = make_tenant(mail.database)
    by_id = mail.run(lambda s: list_job_progress(s, admin_of(other)))
    assert (by_id, mail.run(lambda s: list_job_progress(s, admin_of(other), job_id=job_id))) == (
        [],
        [],
    )
    work_off(mail)
    pass_time(mail.database, 1)
    work_off(mail)
    assert job_progress(mail) == []
    with pytest.raises(InsufficientScope):
        mail.run(lambda s: list_job_progress(s, admin_of(mail.tenant, frozenset())))
