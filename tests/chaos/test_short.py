"""Run a short chaos test. `make chaos` runs for any duration on any database.

A three-node cluster takes a minute to start, so only `make chaos BACKEND=cluster` tests it.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.acceptance.seeds import say
from tests.chaos.faults import CRASHES
from tests.chaos.history import Outcome
from tests.chaos.run import run_faults
from tests.chaos.system import Workload, system

SEED = 20
PACE = 0.35
"""Leases still last one second, so some expire during a fault and some do not."""
FAULTS = (*CRASHES, "clients drop_responses", "database cut off", "database drop_responses")


@pytest.mark.servers_only
@pytest.mark.timeout(600)
def test_guarantees_hold_under_faults(backend: str, tmp_path: Path) -> None:
    workload = Workload(producers=1, gap_seconds=0.4, consumers=3, readers=1, webhooks=1)
    with system(backend, tmp_path, seed=SEED, workload=workload) as deployment:
        report = run_faults(deployment, FAULTS, pace=PACE)
    say("\n".join(report.lines()))
    assert report.found == []
    assert [fault.name for fault in report.faults] == list(FAULTS)
    assert {"ack", "delivery"} <= {call.verb for call in report.calls if call.outcome is Outcome.OK}
