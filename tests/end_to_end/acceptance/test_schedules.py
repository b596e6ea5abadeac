"""Real processes publish each occurrence of a schedule exactly once."""

from __future__ import annotations

import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from datetime import datetime, timedelta
from pathlib import Path

import pytest
from sqlalchemy import func, select

from restante.ids import Prefix, encode_id
from restante.models.schedules import Schedule
from restante.storage.clock import database_now
from restante.storage.engine import make_engine
from restante.storage.transaction import Database
from tests.restante.schedules.helpers import add_schedule, list_origins, set_clock
from tests.support.factories import Tenant, make_tenant
from tests.support.paths import ROOT
from tests.support.serving import RestanteProcess, Serve, environment
from tests.support.waiting import wait_until

pytestmark = pytest.mark.long_simulation(
    reason="runs several processes through crashes and clock changes"
)

LEAP_DAY_SUNDAY = "0 0 29 2 */7"
"""This fired in 2004, and does not fire again while the test runs."""


@pytest.fixture
def tenant(migrated_database_url: str) -> Iterator[Tenant]:
    database = Database(make_engine(migrated_database_url))
    yield make_tenant(database)
    database.engine.dispose()


def count_due(tenant: Tenant) -> int:
    return tenant.database.run(
        lambda s: s.execute(
            select(func.count()).where(Schedule.next_at <= database_now(s))
        ).scalar_one()
    )


@pytest.mark.servers_only
@pytest.mark.parametrize(
    ("day", "expected"),
    [
        # Berlin skips from 2:00 to 3:00 at 01:00 UTC.
        ("2031-03-30", {"30 2": "01:00", "30 *": "00:30 01:30 02:30", "*/30 2": ""}),
        # Berlin goes back from 3:00 to 2:00 at 01:00 UTC.
        (
            "2031-10-26",
            {"30 2": "00:30", "30 *": "00:30 01:30 02:30", "*/30 2": "00:00 00:30 01:00 01:30"},
        ),
    ],
)
def test_three_processes_publish_once_when_the_clocks_change(
    tenant: Tenant, migrated_database_url: str, day: str, expected: dict[str, str]
) -> None:
    start = datetime.fromisoformat(day) - timedelta(minutes=29)
    set_clock(tenant.database, start)
    inboxes, wanted = [tenant.agent() for _ in range(8)], Counter[tuple[str, str]]()
    for inbox in inboxes:
        for time_fields, times in expected.items():
            raw_id = add_schedule(inbox, f"{time_fields} * * *", timezone="Europe/Berlin")
            wanted.update(
                (encode_id(Prefix.SCHEDULE, raw_id), f"{day}T{at}") for at in times.split()
            )
    argv = [
        sys.executable,
        "-m",
        "tests.end_to_end.acceptance.clock_stepper",
        migrated_database_url,
    ]
    with ExitStack() as stack:
        pipe = subprocess.PIPE
        processes = [
            stack.enter_context(
                subprocess.Popen(argv, stdin=pipe, stdout=pipe, text=True, cwd=ROOT)
            )
            for _ in range(3)
        ]
        published = 0
        for step in range(7):
            for process in processes:
                print(start + step * timedelta(minutes=30), file=process.stdin, flush=True)
            published += sum(int(process.stdout.readline()) for process in processes)
    assert Counter(origin for inbox in inboxes for origin in list_origins(inbox)) == wanted
    assert published == wanted.total()


@pytest.mark.servers_only
def test_three_maintenance_processes_publish_a_backlog_once_although_one_is_killed(
    tenant: Tenant, migrated_database_url: str, tmp_path: Path
) -> None:
    inboxes = [tenant.agent() for _ in range(10)]
    set_clock(tenant.database, datetime(2004, 1, 1))
    ids = [add_schedule(inbox, LEAP_DAY_SUNDAY) for _ in range(30) for inbox in inboxes]
    tenant.database.clock_offset = timedelta(0)
    env = environment(migrated_database_url, {"RESTANTE_INSTANCE": str(tmp_path / "instance")})
    with ExitStack() as stack:
        processes = [
            RestanteProcess(["maintain"], log=tmp_path / f"{n}.log", env=env) for n in range(3)
        ]
        for process in processes:
            stack.callback(process.stop)
        wait_until(lambda: count_due(tenant) < len(ids), "the first occurrences")
        processes[0].kill()
        wait_until(lambda: count_due(tenant) == 0, "the last occurrence")
    published = sorted(origin for inbox in inboxes for origin in list_origins(inbox))
    assert published == [(encode_id(Prefix.SCHEDULE, i), "2004-02-29T00:00") for i in ids]


def test_running_server_publishes_an_occurrence_that_becomes_due(
    tenant: Tenant, migrated_database_url: str, serve: Serve, tmp_path: Path
) -> None:
    inbox = tenant.agent()
    serve(migrated_database_url, workers=1, settings={"RESTANTE_INSTANCE": str(tmp_path / "i")})
    set_clock(tenant.database, datetime(2004, 1, 1))
    add_schedule(inbox, LEAP_DAY_SUNDAY)
    wait_until(lambda: inbox.inbox_row().head == 1, "the occurrence")
