"""A short stress run on each database server. `make stress` runs for as long as you like."""

from __future__ import annotations

from pathlib import Path

import pytest
from sqlalchemy import make_url

from tests.end_to_end.acceptance.seeds import drawn_seed, say
from tests.simulations.chaos.history import Outcome
from tests.simulations.chaos.run import check_run
from tests.simulations.chaos.stress import WORKLOAD
from tests.simulations.chaos.system import system
from tests.support.databases.servers import DatabaseServer
from tests.support.waiting import wait_until

pytestmark = pytest.mark.long_simulation(reason="runs random concurrent writes on each database")

PUBLISHES = 400
WRITES = {"publish", "claim", "ack", "settle", "turn", "release", "reject", "cancel", "redrive"}


@pytest.mark.servers_only
@pytest.mark.timeout(1500)
def test_concurrent_mixes_of_all_writes_keep_every_invariant(
    backend: str, migrated_database_url: str, tmp_path: Path
) -> None:
    seed, url = drawn_seed(), make_url(migrated_database_url)
    say(f"seed {seed}")
    server = DatabaseServer(backend, tmp_path, url.port or 0, (), tied=True)
    with system(
        backend, tmp_path, seed=seed, workload=WORKLOAD, server=server, database=url.database or ""
    ) as installation:

        def has_done_enough() -> bool:
            installation.assert_clients_running()
            if installation.number("SELECT SUM(head) FROM restante_inbox") < 2 * PUBLISHES:
                return False  # Reading the history is slow, so start only near the end.
            verbs = [call.verb for call in installation.calls() if call.outcome is Outcome.OK]
            return set(verbs) >= WRITES and verbs.count("publish") >= PUBLISHES

        wait_until(has_done_enough, "every kind of write has succeeded", timeout_seconds=1200)
        report = check_run(installation, faults=[])
    say("\n".join(report.lines()))
    assert report.found == []
