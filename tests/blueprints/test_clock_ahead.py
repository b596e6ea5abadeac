"""Work continues after the database's clock was ahead."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta
from unittest.mock import patch

import pytest
from sqlalchemy import func, select, update

from restante.auth.rate_limits import limit_attempts
from restante.lifecycle import State
from restante.models.callbacks import Callback
from restante.operations.clock_repair import MAX_LEAD_SECONDS
from restante.reporting.stats.samples import find_last_slot
from restante.storage.clock import database_now
from restante.storage.transaction import Database
from restante_server.jobs.base import Job
from tests.blueprints.support.resources import create_resources
from tests.restante.schedules.helpers import START, add_schedule, load_schedule, run_job, set_clock
from tests.support.factories import AgentInbox, pass_time
from tests.support.jobs import make_job
from tests.support.world import World

DAY = 86_400


@contextmanager
def clock_ahead(database: Database, seconds: int = 30 * DAY) -> Iterator[None]:
    pass_time(database, seconds)
    yield
    pass_time(database, -seconds)


def run_clock_job(job: Job, *, seconds_ago: int = 0) -> int:
    """Run a pass as if it were earlier, by both the database's clock and the monotonic clock."""
    with clock_ahead(job.database, -seconds_ago), patch("restante_server.jobs.clock.time") as fake:
        fake.monotonic = lambda: time.monotonic() - seconds_ago
        return job.run_once()["corrected"]


def correct(database: Database, job: Job | None = None) -> int:
    """Run a pass of a job that has seen a steady clock for five minutes."""
    job = job or make_job("clock", database)
    with patch("restante_server.jobs.clock.correct_schedules", return_value=(0, b"")):
        run_clock_job(job, seconds_ago=301)
    return run_clock_job(job)


@pytest.mark.parametrize(
    ("cron", "seconds", "next_at", "corrected"),
    [
        ("* * * * *", 30 * DAY, datetime(2031, 1, 1, 0, 31), 1),
        ("* * * * *", 3600, datetime(2031, 1, 1, 0, 31), 1),
        ("* * * * *", 180, datetime(2031, 1, 1, 0, 34), 0),
        ("0 9 * * *", DAY, datetime(2031, 1, 2, 9), 0),
    ],
)
def test_schedule_continues(
    inbox: AgentInbox,
    caplog: pytest.LogCaptureFixture,
    cron: str,
    seconds: int,
    next_at: datetime,
    corrected: int,
) -> None:
    set_clock(inbox.database, START)
    schedule_id = add_schedule(inbox, cron)
    with clock_ahead(inbox.database, seconds):
        assert run_job(inbox.database)["published"] == 1
    job = make_job("clock", inbox.database)
    assert [run_clock_job(job), run_clock_job(job)] == [corrected, 0]
    assert ("too far in the future" in caplog.text) is bool(corrected)
    assert load_schedule(inbox, schedule_id).next_at == next_at
    set_clock(inbox.database, next_at)
    assert run_job(inbox.database)["published"] == 1


def test_only_leases_and_delays_from_the_wrong_clock_end(inbox: AgentInbox) -> None:
    ids = [inbox.publish().event_id for _ in range(4)]
    with clock_ahead(inbox.database):
        inbox.take_one()
        inbox.fail(inbox.take_one(), delay=60)
    inbox.take_one(lease_seconds=DAY // 2)
    inbox.fail(inbox.take_one(), delay=90 * DAY)
    assert correct(inbox.database) == 2
    assert [*map(inbox.state, ids)] == [
        State.CLAIMABLE,
        State.CLAIMABLE,
        State.CLAIMED,
        State.DELAYED,
    ]
    assert inbox.row(ids[0]).attempts == 0


def test_running_job_resets_rate_limits_and_deletes_future_samples(inbox: AgentInbox) -> None:
    job = make_job("clock", inbox.database)
    job.run_once()
    inbox.set_limits(max_claims_per_hour=1)
    inbox.publish()
    inbox.publish()
    with clock_ahead(inbox.database):
        job.run_once()
        make_job("sample", inbox.database).run_once()
        inbox.ack(inbox.take_one())
        inbox.run(lambda s: limit_attempts(s, "guesser", limit=1))
    assert not inbox.take()
    correct(inbox.database, job)
    pass_time(inbox.database, 61)
    inbox.run(lambda s: limit_attempts(s, "guesser", limit=1))
    assert inbox.take()
    assert inbox.run(find_last_slot) is None


def test_bulk_redrive_continues(world: World) -> None:
    database = world.state.database
    world.pass_time(DAY)
    home = create_resources(world, "acme", "anna")
    admin, path = home.admin_service, f"admin/jobs/{home.ids.job_id}"
    pass_time(database, -DAY)
    correct(database)
    world.pass_time(3600)
    while make_job("bulk_jobs", database).run_once().get("more"):
        pass
    assert admin.get(path).json["state"] == "completed"
    assert admin.get("admin/quarantine").json["groups"] == []


def test_listed_columns_are_reset_only_if_they_are_impossible(world: World) -> None:
    database = world.state.database
    home = create_resources(world, "acme", "anna")
    work = {"project": "main", "candidates": [home.ids.other], "payload": {"type": "t"}}
    assert (
        home.agent.post("assignments", work | {"unread_timeout_seconds": 3600}).status_code == 201
    )
    retry_at = database.run(database_now) + timedelta(minutes=13)
    asked_to_wait = update(Callback).filter_by(status="active").values(failures=1, due_at=retry_at)
    database.run(lambda s: s.execute(asked_to_wait))
    assert correct(database) == 0
    pass_time(database, days=-30)
    assert correct(database)
    for column in MAX_LEAD_SECONDS:
        if column.name != "marked_at":  # Commit marks ignore the clock offset of tests.
            latest = database.run(lambda s, c=column: s.scalar(select(func.max(c))))
            assert latest is None or latest <= database.run(database_now), column


@pytest.mark.parametrize("has_just_started", [True, False])
def test_brief_step_back_destroys_nothing(inbox: AgentInbox, *, has_just_started: bool) -> None:
    job = make_job("clock", inbox.database)
    if not has_just_started:
        run_clock_job(job, seconds_ago=3600)
    ids = [inbox.publish().event_id for _ in range(2)]
    inbox.take_one()
    inbox.fail(inbox.take_one(), delay=60)
    make_job("sample", inbox.database).run_once()
    with clock_ahead(inbox.database, -9000):
        assert [run_clock_job(job, seconds_ago=200), run_clock_job(job)] == [0, 0]
    assert correct(inbox.database, job) == 0
    assert [*map(inbox.state, ids)] == [State.CLAIMED, State.DELAYED]
    assert inbox.run(find_last_slot) is not None


@pytest.mark.parametrize("wrong_time", ["09:30:00", "09:59:55"])
def test_brief_step_back_repeats_no_occurrence(inbox: AgentInbox, wrong_time: str) -> None:
    database, noon = inbox.database, datetime(2031, 1, 1, 12)
    set_clock(database, START)
    schedule_id = add_schedule(inbox)
    set_clock(database, noon)
    assert run_job(database)["published"] == 1
    set_clock(database, datetime.fromisoformat(f"2031-01-01T{wrong_time}"))
    make_job("clock", database).run_once()
    pass_time(database, 10)
    assert not run_job(database).get("published")
    set_clock(database, noon + timedelta(seconds=10))
    assert not run_job(database).get("published")
    assert load_schedule(inbox, schedule_id).next_at == noon + timedelta(hours=1)
