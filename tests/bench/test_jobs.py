"""The checks of a trial with jobs, and their tables. Restate and DBOS are not started."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import orjson
import pytest

from bench.harness.comparison import Comparison
from bench.harness.jobs import PARALLEL, SEQUENTIAL, JobShape
from bench.harness.scenario import Context
from bench.harness.workers import wait_until
from bench.peers.base import Handler, WorkerQueue
from bench.report import format_jobs, format_parallel_job
from bench.scenarios.jobs import SINGLE_JOBS, Trial, compare_parallel_jobs, run_trial
from tests.bench.memory_peer import MemoryPeer

BACKLOG = 3


class JobPeer(MemoryPeer):
    """A queue in shared memory, whose worker runs the `repeated` steps of each job twice."""

    title = "Queue"

    def prepare_job_worker(self, shape: JobShape, _seconds: float) -> WorkerQueue:
        return self.prepare_worker()._replace(run_worker=partial(self._run_jobs, shape))

    def publish(self, bodies: Sequence[bytes]) -> None:
        for body in bodies:
            super().publish([body])

    def _run_jobs(self, shape: JobShape, handle: Handler) -> None:
        while True:
            wait_until(self._count_waiting, "a job")
            job = {"id": self._waiting.find(b"\1")}
            for step in (*self._repeated, *range(shape.steps)):
                shape.run_step(handle, job, step)
            shape.finish_job(handle, job)
            self._waiting[job["id"]] = 0


def measure(peer: JobPeer, folder: Path) -> Trial:
    return run_trial(Context([], folder, Namespace(quiet_seconds=0)), peer, SEQUENTIAL, BACKLOG)


def test_trial_measures_a_backlog_and_single_jobs(tmp_path: Path) -> None:
    trial = measure(JobPeer(), tmp_path)
    assert trial.rate > 0
    assert len(trial.job_seconds) == SINGLE_JOBS


def test_trial_fails_if_a_step_runs_twice(tmp_path: Path) -> None:
    with pytest.raises(RuntimeError, match=f"{BACKLOG + SINGLE_JOBS} events were not handled"):
        measure(JobPeer(repeated=[7]), tmp_path)


def test_parallel_job_has_a_rate_only_if_each_step_runs_once(tmp_path: Path) -> None:
    faulty = JobPeer(repeated=[199])
    faulty.title = "Faulty queue"
    comparison = Comparison([JobPeer(), faulty], {})
    context = Context([], tmp_path, Namespace(quiet_seconds=0, rounds=1))
    (row,) = compare_parallel_jobs(context, comparison)
    table = format_parallel_job({**comparison.describe(), "parallel_rows": [row]})
    assert row["rate"] > 0
    assert f"| Queue | {row['rate']:,} (" in table
    assert "- Faulty queue failed a trial: 6 events were not handled exactly once." in table


@pytest.mark.parametrize(("shape", "size"), [(SEQUENTIAL, 100), (PARALLEL, 1000)])
def test_step_result_has_the_documented_size(shape: JobShape, size: int) -> None:
    result = shape.run_step(lambda _: None, {"id": 1}, 0)
    assert len(orjson.dumps(result)) == pytest.approx(size, abs=5)


def test_table_adds_server_and_database_cpu_and_shows_notes() -> None:
    cpu_us = {"client": 100, "web": 200, "database": 30}
    row = {"system": "Queue", "rate": 5, "rates": [4, 6], "job_ms": 12, "cpu_us": cpu_us}
    table = format_jobs({"rows": [row], "notes": ["It has no server"]})
    assert "| Queue | 5 (4 to 6) | 12.0 ms | 100 µs | 230 µs |\n\n- It has no server." in table
