"""Test that one query wakes the jobs that have due work, and that they run only then."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from restante.errors import Overloaded
from restante.inbox.timers import TIMER_COLUMNS
from restante_server.jobs.base import Job
from restante_server.jobs.due_work import DueWorkPoller
from testkit.factories import AgentInbox, pass_time
from tests.support.databases import TestDatabase
from tests.support.jobs import make_job


@pytest.mark.parametrize("timer", ["delay", "lease"])
def test_only_jobs_with_due_rows_are_woken(
    database: TestDatabase, inbox: AgentInbox, timer: str
) -> None:
    timers, triage = (
        Mock(
            due_columns=make_job(name, database).due_columns,
            idle_seconds=0,
            recheck=None,
            active_at=0,
        )
        for name in ("timers", "triage")
    )
    due_work = Job(database, "due_work", 0, DueWorkPoller([timers, triage]).run)
    if timer == "delay":
        inbox.publish(delay_seconds=600)
    else:
        inbox.publish()
        inbox.take_one(lease_seconds=600)
    assert due_work.run_once() == {"woken": 0}
    pass_time(database, 601)
    assert due_work.run_once() == {"woken": 1}
    assert (timers.wake.call_count, triage.wake.call_count) == (1, 0)


def test_failed_query_wakes_every_job() -> None:
    timers = Mock(due_columns=TIMER_COLUMNS, recheck=None)
    due_work = Job(
        Mock(run=Mock(side_effect=Overloaded)), "due_work", 0, DueWorkPoller([timers]).run
    )
    with pytest.raises(Overloaded):
        due_work.run_once()
    timers.wake.assert_called_once()
