"""Work continues after the database's clock was ahead."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta

import pytest
from sqlalchemy import func, select, update

from restante.auth.rate_limits import limit_attempts
from restante.lifecycle import State
from restante.operations.clock_repair import MAX_LEAD_SECONDS
from restante.reporting.stats.samples import find_last_slot
from restante.storage.clock import database_now
from restante.storage.tables.webhooks import callback
from restante.storage.transaction import Database
from testkit.factories import AgentInbox, pass_time
from tests.blueprints.support.resources import create_resources
from tests.blueprints.support.world import World
from tests.restante.schedules.helpers import START, add_schedule, load_schedule, run_job, set_clock
from tests.support.jobs import make_job

DAY = 86_400


@contextmanager
def clock_ahead(database: Database, seconds: int = 30 * DAY) -> Iterator[None]:
    pass_time(database, seconds)
    yield
    pass_time(database, -seconds)


def correct(database: Database) -> int:
    return make_job("clock", database).run_once()["corrected"]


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
    assert [correct(inbox.database), correct(inbox.database)] == [corrected, 0]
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


def test_future_sample_makes_a_running_job_reset_rate_limits(inbox: AgentInbox) -> None:
    job = make_job("clock", inbox.database)
    job.run_once()
    inbox.set_limits(max_claims_per_hour=1)
    inbox.publish()
    inbox.publish()
    with clock_ahead(inbox.database):
        make_job("sampler", inbox.database).run_once()
        inbox.ack(inbox.take_one())
        inbox.run(lambda s: limit_attempts(s, "guesser", limit=1))
    assert not inbox.take()
    job.run_once()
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
    while make_job("triage", database).run_once().get("more"):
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
    retry_at = database.run(database_now) + timedelta(hours=20)
    asked_to_wait = update(callback).filter_by(status="active").values(failures=1, due_at=retry_at)
    database.run(lambda s: s.execute(asked_to_wait))
    assert correct(database) == 0
    pass_time(database, days=-30)
    assert correct(database)
    for column in MAX_LEAD_SECONDS:
        if column.name != "marked_at":  # Commit marks ignore the clock offset of tests.
            latest = database.run(lambda s, c=column: s.scalar(select(func.max(c))))
            assert latest is None or latest <= database.run(database_now), column
