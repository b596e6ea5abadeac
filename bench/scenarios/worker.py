"""Compare one worker on Restante and on other queues: backlog drain rate, and latency."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack
from statistics import median
from typing import NamedTuple

from bench import report
from bench.harness.comparison import Comparison, summarize
from bench.harness.latency import Bursts, measure_latency, summarize_latency
from bench.harness.scenario import Context, Outcome, Result, Target
from bench.harness.system import CPUMeter
from bench.harness.workers import HandlerLog, check_drained, start_worker, wait_until
from bench.peers import start_systems
from bench.peers.bare_flask import start_bare_flask
from bench.peers.base import Peer, Workspace
from bench.peers.restante_http import TITLES, RestantePeer

FIRST_BACKLOG, MAX_BACKLOG = 500, 90_000


class WorkerTrial(NamedTuple):
    """Events per second, and CPU microseconds per event, for one backlog."""

    rate: float
    cpu_us: dict[str, float]
    publish_rate: float


def run(context: Context) -> Outcome:
    seconds, trials = context.args.seconds, defaultdict(list)
    rates: dict[Peer, float] = {}

    def measure(peer: Peer) -> WorkerTrial:
        """Run a trial whose backlog lasts for about `seconds` at the peer's previous rate."""
        if peer not in rates:
            rates[peer] = _estimate_rate(context, peer, seconds / 3)
        backlog = max(1, min(MAX_BACKLOG, round(rates[peer] * seconds)))
        trial = run_trial(context, peer, backlog)
        rates[peer] = trial.rate
        return trial

    with ExitStack() as stack:
        peers, skipped = start_systems(context, stack)
        ordered = [
            RestantePeer(peer.app, ordered=True) for peer in peers if isinstance(peer, RestantePeer)
        ]
        comparison = Comparison([*peers, *ordered], skipped)
        for number in range(context.args.rounds):
            for peer, trial in comparison.run_round(number, measure):
                trials[peer.title].append(trial)
        queues = {peer.title: peer.prepare_worker() for peer in peers if peer.title in trials}
        workspace = Workspace(context.folder, stack)
        for backend in context.backends:
            queues[f"{TITLES[backend.kind]}, floor"] = start_bare_flask(workspace, backend)
        bursts = measure_latency(context, queues)
    results = {**comparison.describe(), "rows": list(build_rows(trials, bursts))}
    print("", report.format_worker(results), report.format_latency(results), sep="\n\n")
    return Outcome(results, [*check(results["rows"]), comparison.check("worker")])


def build_rows(
    trials: Mapping[str, Sequence[WorkerTrial]], bursts: Mapping[str, Bursts]
) -> Iterator[Result]:
    """Yield each system's medians. A system that got no bursts has no latencies."""
    for system, own in trials.items():
        floor = bursts.get(f"{system}, floor")
        yield {
            "system": system,
            **summarize(own),
            "publish_rate": round(median(trial.publish_rate for trial in own)),
            **(summarize_latency(bursts[system]) if system in bursts else {}),
            "floor_ms": summarize_latency(floor)["idle_ms"] if floor else None,
        }


def check(rows: Sequence[Result]) -> Iterator[Target]:
    rates = {row["system"]: row["rate"] for row in rows}
    if {TITLES["mariadb"], "PGQueuer"} <= rates.keys():
        share = rates[TITLES["mariadb"]] / rates["PGQueuer"]
        yield Target("mariadb: one default worker vs PGQueuer", share, 1.0, at_least=True)


def _estimate_rate(context: Context, peer: Peer, min_seconds: float) -> float:
    """Warm up with growing backlogs until one lasts for `min_seconds`, and return its rate."""
    backlog = FIRST_BACKLOG
    while True:
        rate = run_trial(context, peer, backlog).rate
        if backlog >= min(MAX_BACKLOG, rate * min_seconds):
            return rate
        backlog = min(MAX_BACKLOG, round(2 * rate * min_seconds))


def run_trial(context: Context, peer: Peer, backlog: int) -> WorkerTrial:
    """Let a new worker drain a backlog.

    The drain lasts from the first call of the handler until the server has committed the last ack.

    Raises:
        RuntimeError: An event was not handled exactly once, or was not acknowledged.

    """
    queue = peer.prepare_worker()
    log = HandlerLog(backlog)
    publish_rate = backlog / queue.fill(backlog)
    wait_until(lambda: queue.count_unacked() == backlog, "the backlog to be stored")
    peer.before_consume()
    context.wait_for_idle_cpu()
    with start_worker(queue, log, context.folder / "worker.log") as pid:
        wait_until(log.has_any, "the worker to start")
        meter = CPUMeter({"client": [pid], **peer.server_pids()})
        wait_until(lambda: log.has_first(backlog), "the worker to handle the backlog")
        wait_until(lambda: not queue.count_unacked(), "the acks of the backlog")
        seconds = time.monotonic() - min(log.called_at[:backlog])
        cpu_us = {name: 1e6 * cpu / backlog for name, cpu in meter.read().items()}
    check_drained(queue, log)
    return WorkerTrial(backlog / seconds, cpu_us, publish_rate)
