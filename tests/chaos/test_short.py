"""Run a short chaos test. `make chaos` runs for any duration on any database.

A three-node cluster takes a minute to start, so only `make chaos BACKEND=cluster` tests it.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest
from sqlalchemy import make_url

from testkit.servers import Server
from tests.acceptance.seeds import say
from tests.chaos.history import Outcome
from tests.chaos.run import run_faults
from tests.chaos.system import Workload, system
from tests.support.session import known_url

SEED = 20
PACE = 0.35
"""Leases still last one second, so some expire during a fault and some do not."""
# Other tests share the database server, so these faults do not stop it.
FAULTS = (
    "client killed",
    "clients drop_responses",
    "web worker killed",
    "database cut off",
    "database drop_responses",
)


@pytest.mark.timeout(300)
def test_guarantees_hold_under_faults(tmp_path: Path, migrated_on: Callable[[str], str]) -> None:
    if known_url("mariadb") is None:
        pytest.skip("This test runs only on MariaDB, which is not selected or not available.")
    url = make_url(migrated_on("mariadb"))
    server = Server("mariadb", tmp_path, url.port or 0, (), tied=True)
    workload = Workload(producers=1, agents=1, consumers=2, readers=1)
    database = url.database or ""
    with system(
        "mariadb", tmp_path, seed=SEED, workload=workload, server=server, database=database
    ) as one:
        report = run_faults(one, FAULTS, pace=PACE)
    say("\n".join(report.lines()))
    assert report.found == []
    assert [one.name for one in report.faults] == list(FAULTS)
    settled = [c for c in report.calls if c.verb == "ack" and c.outcome is Outcome.OK]
    assert settled, "No ack succeeded."
