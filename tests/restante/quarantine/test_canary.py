"""Test canary redrives, which send one event first and the rest if it completes."""

from __future__ import annotations

import pytest

from restante.inbox import cancel
from restante.inbox.failures import Failure
from restante.lifecycle import State
from restante.quarantine import jobs
from restante.quarantine.jobs import JobState, TriageAction
from restante.quarantine.runner import CANARY_TIMEOUT
from tests.factories import Mailbox, pass_time
from tests.restante.quarantine.factories import (
    EVERYTHING,
    admin_of,
    order,
    poison,
    read,
    start,
    work_off,
)


def start_canary_job(mail: Mailbox, count: int = 3) -> tuple[bytes, list[bytes]]:
    """Start a job, redrive its canary, and return the job with its events."""
    ids = poison(mail, count)
    job_id = start(mail, order(EVERYTHING, canary=True))
    assert work_off(mail) == 1
    assert [mail.state(e) for e in ids] == [State.CLAIMABLE] + [State.QUARANTINED] * (count - 1)
    assert (read(mail, job_id).canary_id, read(mail, job_id).state) == (ids[0], JobState.RUNNING)
    return job_id, ids


def run_next_check(mail: Mailbox) -> None:
    """Run the worker when its next check is due."""
    pass_time(mail.database, 2)
    work_off(mail)


def test_rest_are_redriven_after_canary_completes(mail: Mailbox) -> None:
    job_id, ids = start_canary_job(mail)
    event = mail.take_one()
    run_next_check(mail)
    assert mail.state(ids[1]) is State.QUARANTINED
    mail.ack(event)
    run_next_check(mail)
    job = read(mail, job_id)
    assert [mail.state(e) for e in ids[1:]] == [State.CLAIMABLE] * 2
    assert (job.state, job.done, job.stop_reason) == (JobState.COMPLETED, 3, None)


def test_stagger_starts_after_canary_completes(mail: Mailbox) -> None:
    ids = poison(mail, 3)
    start(mail, order(EVERYTHING, canary=True, stagger_seconds=60))
    work_off(mail)
    pass_time(mail.database, 300)
    mail.ack(mail.take_one())
    run_next_check(mail)
    assert mail.state(ids[1]) is State.QUARANTINED
    pass_time(mail.database, 60)
    work_off(mail)
    assert [mail.state(e) for e in ids[1:]] == [State.CLAIMABLE, State.QUARANTINED]


@pytest.mark.parametrize("ends", ["fails", "is quarantined", "is cancelled", "waits"])
def test_job_is_cancelled_if_canary_does_not_complete(mail: Mailbox, ends: str) -> None:
    job_id, ids = start_canary_job(mail)
    pass_time(mail.database, 1)
    if ends == "waits":
        pass_time(mail.database, CANARY_TIMEOUT.total_seconds())
    elif ends == "is cancelled":
        mail.run(lambda s: cancel.withdraw(s, ids[0], actor="opr_1", reason="no more"))
    else:
        event = mail.take_one()
        if ends == "fails":
            mail.release(event, delay=600, error=Failure("timeout", "another cause"))
        else:
            mail.reject(event, "bad 2")
    run_next_check(mail)
    job = read(mail, job_id)
    expected = "canary_late" if ends == "waits" else "canary_failed"
    assert (job.state, job.done, job.stop_reason) == (JobState.CANCELLED, 1, expected)
    assert job.canary_until is None
    pass_time(mail.database, 3600)
    assert work_off(mail) == 0
    assert [mail.state(e) for e in ids[1:]] == [State.QUARANTINED] * 2


def test_canary_is_the_first_redrivable_event(mail: Mailbox) -> None:
    ids = poison(mail, 3)
    job_id = start(mail, order(EVERYTHING, canary=True))
    mail.discard(ids[0])
    work_off(mail)
    job = read(mail, job_id)
    assert (job.canary_id, job.done, job.skipped) == (ids[1], 1, 1)
    assert mail.state(ids[2]) is State.QUARANTINED


def test_job_can_be_cancelled_while_awaiting_canary(mail: Mailbox) -> None:
    job_id, ids = start_canary_job(mail)
    ended = mail.run(lambda s: jobs.cancel_job(s, admin_of(mail.tenant), job_id))
    assert (ended.state, ended.canary_until) == (JobState.CANCELLED, None)
    mail.ack(mail.take_one())
    run_next_check(mail)
    assert mail.state(ids[1]) is State.QUARANTINED


def test_discard_job_has_no_canary(mail: Mailbox) -> None:
    ids = poison(mail, 2)
    start(mail, order(EVERYTHING, TriageAction.DISCARD, canary=True))
    work_off(mail)
    assert [mail.state(e) for e in ids] == [State.CANCELLED] * 2
