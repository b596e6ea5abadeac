"""Run a short chaos test. `make chaos` runs for any duration on any database.

A three-node cluster takes a minute to start, so only `make chaos BACKEND=cluster` tests it.
"""

from __future__ import annotations

import signal
from pathlib import Path

import pytest

from tests.end_to_end.acceptance.seeds import say
from tests.simulations.chaos import run
from tests.simulations.chaos.faults import CRASHES
from tests.simulations.chaos.history import Outcome
from tests.simulations.chaos.run import run_faults
from tests.simulations.chaos.system import ChaosWorkload, system
from tests.support.waiting import wait_until

pytestmark = pytest.mark.long_simulation(reason="injects faults under load for minutes")

SEED = 20
PACE = 0.35
"""Leases still last one second, so some expire during a fault and some do not."""
FAULTS = (*CRASHES, "clients drop_responses", "database cut off", "database drop_responses")


@pytest.mark.servers_only
@pytest.mark.timeout(600)
def test_guarantees_hold_under_faults(backend: str, tmp_path: Path) -> None:
    workload = ChaosWorkload(producers=1, gap_seconds=0.4, consumers=3, readers=1, webhooks=1)
    with system(backend, tmp_path, seed=SEED, workload=workload) as deployment:
        report = run_faults(deployment, FAULTS, pace=PACE)
    say("\n".join(report.lines()))
    assert report.found == []
    assert {f.name for f in report.faults if f.completed >= run.MIN_COMPLETED} == set(FAULTS)
    assert {"ack", "delivery"} <= {call.verb for call in report.calls if call.outcome is Outcome.OK}


def test_run_fails_if_the_system_does_not_recover(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def stop_producers(*_: object, **__: object) -> None:
        deployment.clients["producer-0"].signal(signal.SIGSTOP)
        wait_until(
            lambda: not deployment.number(run.UNSETTLED), "empty inboxes", timeout_seconds=120
        )
        monkeypatch.setattr(run, "RECOVERY_SECONDS", 1)
        monkeypatch.setattr(run, "QUIET_SECONDS", 1)

    monkeypatch.setattr(run, "inject", stop_producers)
    workload = ChaosWorkload(producers=1, slow_share=0, readers=0, webhooks=0)
    with system("sqlite", tmp_path, seed=SEED, workload=workload) as deployment:
        assert run_faults(deployment, ["client stopped"]).found[0].rule == "enough_work"
