"""The checks of a trial with jobs of 20 steps, and its table. Restate and DBOS are not started."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Sequence
from pathlib import Path

import pytest

from bench.harness.jobs import STEPS, finish_job, run_step
from bench.harness.scenario import Context
from bench.harness.workers import wait_until
from bench.peers.base import Handler, WorkerQueue
from bench.report import format_jobs
from bench.scenarios.jobs import SINGLE_JOBS, Trial, run_trial
from tests.bench.memory_peer import MemoryPeer

BACKLOG = 3


class JobPeer(MemoryPeer):
    """A queue in shared memory, whose worker runs the `repeated` steps of each job twice."""

    def prepare_job_worker(self, _seconds: float) -> WorkerQueue:
        return self.prepare_worker()

    def publish(self, bodies: Sequence[bytes]) -> None:
        for body in bodies:
            super().publish([body])

    def _run_worker(self, handle: Handler) -> None:
        while True:
            wait_until(self._count_waiting, "a job")
            job = {"id": self._waiting.find(b"\1")}
            for step in (*self._repeated, *range(STEPS)):
                run_step(handle, job, step)
            finish_job(handle, job)
            self._waiting[job["id"]] = 0


def measure(peer: JobPeer, folder: Path) -> Trial:
    return run_trial(Context([], folder, Namespace(quiet_seconds=0)), peer, BACKLOG)


def test_trial_measures_a_backlog_and_single_jobs(tmp_path: Path) -> None:
    trial = measure(JobPeer(), tmp_path)
    assert trial.rate > 0
    assert len(trial.job_seconds) == SINGLE_JOBS


def test_trial_fails_if_a_step_runs_twice(tmp_path: Path) -> None:
    with pytest.raises(RuntimeError, match=f"{BACKLOG + SINGLE_JOBS} events were not handled"):
        measure(JobPeer(repeated=[7]), tmp_path)


def test_table_adds_server_and_database_cpu_and_shows_notes() -> None:
    cpu_us = {"client": 100, "web": 200, "database": 30}
    row = {"system": "Queue", "rate": 5, "rates": [4, 6], "job_ms": 12, "cpu_us": cpu_us}
    table = format_jobs({"rows": [row], "notes": ["It has no server"]})
    assert "| Queue | 5 (4 to 6) | 12.0 ms | 100 µs | 230 µs |\n\n- It has no server." in table
