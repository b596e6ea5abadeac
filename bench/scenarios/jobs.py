"""Compare Restante with Restate and DBOS on jobs of 20 sequential or 200 parallel steps."""

from __future__ import annotations

import time
from collections import defaultdict
from contextlib import ExitStack, closing
from functools import partial
from itertools import islice
from statistics import median
from typing import NamedTuple

from bench import report
from bench.harness.clients import generate_payloads
from bench.harness.comparison import Comparison, summarize
from bench.harness.jobs import JOBS_AT_ONCE, PARALLEL, SEQUENTIAL, JobShape
from bench.harness.latency import time_event
from bench.harness.load import run_in_process
from bench.harness.scenario import Context, Outcome, Result
from bench.harness.system import CPUMeter
from bench.harness.workers import HandlerLog, check_drained, start_worker, wait_until
from bench.peers import start_systems
from bench.peers.base import Peer, WorkerQueue
from bench.peers.restante_http import RestantePeer
from bench.peers.restante_javascript import JavaScriptPeer

BACKLOG_SECONDS = 2.0
MIN_BACKLOG, MAX_BACKLOG = 48, 320
SINGLE_JOBS = 5
WORKER_START_SECONDS = 2.0
SETTLE_SECONDS = 0.1
"""The time that a system gets to complete a job whose handler has returned."""


class Trial(NamedTuple):
    """Steps per second and CPU microseconds per step in a backlog, and the times of single jobs."""

    rate: float
    cpu_us: dict[str, float]
    job_seconds: list[float]


def run(context: Context) -> Outcome:
    with ExitStack() as stack:
        systems, skipped = start_systems(context, stack)
        peers = []
        for peer in systems:
            peers.append(peer)
            if isinstance(peer, RestantePeer):
                peers.append(JavaScriptPeer(peer.app))
                peers[-1].title += ", JavaScript worker"
                peer.title += ", Python worker"
        comparison = Comparison(peers, skipped)
        rows = compare_sequential_jobs(context, comparison)
        parallel_rows = compare_parallel_jobs(context, comparison)
    results = {**comparison.describe(), "rows": rows, "parallel_rows": parallel_rows}
    print("", report.format_jobs(results), report.format_parallel_job(results), sep="\n\n")
    return Outcome(results, [comparison.check("jobs")])


def compare_sequential_jobs(context: Context, comparison: Comparison) -> list[Result]:
    """Return each system's rate and CPU time in a backlog, and the time of one job alone."""
    trials: dict[str, list[Trial]] = defaultdict(list)

    def measure(peer: Peer) -> Trial:
        """Run a trial whose backlog lasts for about BACKLOG_SECONDS at the peer's previous rate."""
        rate = trials[peer.title][-1].rate if peer.title in trials else 0
        backlog = JOBS_AT_ONCE * round(rate * BACKLOG_SECONDS / SEQUENTIAL.steps / JOBS_AT_ONCE)
        return run_trial(context, peer, SEQUENTIAL, max(MIN_BACKLOG, min(MAX_BACKLOG, backlog)))

    for number in range(context.args.rounds):
        for peer, trial in comparison.run_round(number, measure):
            trials[peer.title].append(trial)
    return [
        {
            "system": system,
            **summarize(own),
            "job_ms": round(1000 * median(each for trial in own for each in trial.job_seconds), 2),
        }
        for system, own in trials.items()
    ]


def compare_parallel_jobs(context: Context, comparison: Comparison) -> list[Result]:
    """Return each system's steps per second in one job alone. The backlog is only a warm-up."""
    rates: dict[str, list[int]] = defaultdict(list)
    measure = partial(run_trial, context, shape=PARALLEL, backlog=1)
    for number in range(context.args.rounds):
        for peer, trial in comparison.run_round(number, measure):
            rates[peer.title].append(round(PARALLEL.steps / median(trial.job_seconds)))
    return [
        {"system": system, "rate": round(median(own)), "rates": own}
        for system, own in rates.items()
    ]


def run_trial(context: Context, peer: Peer, shape: JobShape, backlog: int) -> Trial:
    """Let a new worker run a backlog of jobs, and then single jobs.

    Raises:
        RuntimeError: A step did not run exactly once, or a job was not completed.

    """
    context.wait_for_idle_cpu()
    queue = peer.prepare_job_worker(shape, WORKER_START_SECONDS)
    queue.fill(backlog)
    peer.before_consume()
    log, steps = HandlerLog((backlog + SINGLE_JOBS) * shape.ids_per_job), backlog * shape.steps
    with start_worker(queue, log, context.folder / "worker.log") as pid:
        wait_until(log.has_any, "the worker to start")
        meter = CPUMeter({"client": [pid], **peer.server_pids()})
        wait_until(lambda: log.has_first(backlog * shape.ids_per_job), "the backlog to end")
        time.sleep(SETTLE_SECONDS)
        cpu_us = {name: 1e6 * cpu / steps for name, cpu in meter.read().items()}
        seconds = max(log.called_at) - min(filter(None, log.called_at))
        job_seconds = run_in_process(partial(_time_single_jobs, queue, log, shape, backlog))
        wait_until(lambda: not queue.count_unacked(), "the jobs to be completed")
    check_drained(queue, log)
    return Trial(steps / seconds, cpu_us, job_seconds)


def _time_single_jobs(
    queue: WorkerQueue, log: HandlerLog, shape: JobShape, first: int
) -> list[float]:
    """Return the seconds from the start of each job's publish until its last step has returned."""
    seconds = []
    with closing(queue.open_publisher()) as publisher:
        for job, body in islice(enumerate(generate_payloads(0)), first, first + SINGLE_JOBS):
            time.sleep(SETTLE_SECONDS)
            seconds.append(time_event(publisher, log, job * shape.ids_per_job + shape.steps, body))
    return seconds
