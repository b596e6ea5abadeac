"""Compare one worker on Restante and on other queues: backlog drain rate, and latency."""

from __future__ import annotations

import random
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing
from itertools import islice
from statistics import median
from typing import NamedTuple

from bench import report
from bench.harness.clients import Publisher, generate_payloads
from bench.harness.comparison import Comparison, summarize
from bench.harness.load import run_in_process
from bench.harness.scenario import Context, Outcome, Result, Target
from bench.harness.system import CPUMeter
from bench.harness.workers import IDLE_SECONDS, HandlerLog, start_worker, wait_until
from bench.peers import start_systems
from bench.peers.base import Peer, WorkerQueue
from bench.peers.restante_http import TITLES

FIRST_BACKLOG, MAX_BACKLOG = 500, 90_000
BURST = 4
"""The first event of a burst finds the worker idle, and the others make a steady flow."""
BURSTS_PER_ROUND = 4
PAUSE_SECONDS = (0.03, 0.07)
"""The range of the random pause between two events of a burst."""

Bursts = list[list[float]]
"""For each event of each burst, the seconds from the start of its publish to its handler."""


class WorkerTrial(NamedTuple):
    """Events per second, and CPU microseconds per event, for one backlog."""

    rate: float
    cpu_us: dict[str, float]


def run(context: Context) -> Outcome:
    seconds, trials = 2 * context.args.seconds, defaultdict(list)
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
        # A trial waits for an idle CPU itself, after it has published the backlog.
        comparison = Comparison(peers, skipped, before_trial=lambda: None)
        for number in range(context.args.rounds):
            for peer, trial in comparison.run_round(number, measure):
                trials[peer.title].append(trial)
        bursts = measure_latency(context, [peer for peer in peers if peer.title in trials])
    results = {**comparison.describe(), "rows": list(build_rows(trials, bursts))}
    print("\n", report.format_worker(results), sep="\n")
    failures = Target("worker: failed trials and missing peers", len(comparison.failures), 0)
    return Outcome(results, [*check(results["rows"]), failures])


def build_rows(
    trials: Mapping[str, Sequence[WorkerTrial]], bursts: Mapping[str, Bursts]
) -> Iterator[Result]:
    """Yield each system's medians."""
    for system, own in trials.items():
        idle = median(burst[0] for burst in bursts[system])
        steady = median(seconds for burst in bursts[system] for seconds in burst[1:])
        latencies = {"idle_ms": round(1000 * idle, 2), "steady_ms": round(1000 * steady, 2)}
        yield {"system": system, **summarize(own), **latencies}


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
    run_in_process(lambda: _publish_backlog(queue, backlog))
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
    log.check_exactly_once()
    if unacked := queue.count_unacked():
        raise RuntimeError(f"{unacked} events returned to the queue when the worker stopped.")
    return WorkerTrial(backlog / seconds, cpu_us)


def _publish_backlog(queue: WorkerQueue, count: int) -> None:
    payloads = islice(generate_payloads(0), count)
    with closing(queue.open_publisher()) as publisher:
        while bodies := list(islice(payloads, 100)):
            publisher.publish(bodies)


def measure_latency(context: Context, peers: Sequence[Peer]) -> dict[str, Bursts]:
    """Start a worker for each peer, and send them bursts of single events in turn."""
    count = 1 + BURSTS_PER_ROUND * context.args.rounds  # The first burst is a warm-up.
    queues = {peer.title: peer.prepare_worker() for peer in peers}
    logs = {system: HandlerLog(count * BURST) for system in queues}

    def send_bursts() -> dict[str, Bursts]:
        events, bursts = enumerate(generate_payloads(0)), defaultdict(list)
        idle_at = dict.fromkeys(queues, 0.0)
        with ExitStack() as stack:
            publishers = {
                system: stack.enter_context(closing(queue.open_publisher()))
                for system, queue in queues.items()
            }
            for _ in range(count):
                burst = list(islice(events, BURST))
                for system, publisher in publishers.items():
                    time.sleep(max(0, idle_at[system] - time.monotonic()))
                    bursts[system].append([_time_event(publisher, logs[system], *e) for e in burst])
                    idle_at[system] = time.monotonic() + IDLE_SECONDS
        return {system: own[1:] for system, own in bursts.items()}

    with ExitStack() as stack:
        for system, queue in queues.items():
            stack.enter_context(start_worker(queue, logs[system], context.folder / f"{system}.log"))
        bursts = run_in_process(send_bursts)
    for log in logs.values():
        log.check_exactly_once()
    return bursts


def _time_event(publisher: Publisher, log: HandlerLog, number: int, body: bytes) -> float:
    start = time.monotonic()
    publisher.publish([body])
    time.sleep(random.uniform(*PAUSE_SECONDS))
    wait_until(lambda: log.called_at[number], "the worker to handle an event")
    return log.called_at[number] - start
