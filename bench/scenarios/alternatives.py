"""Compare Restante with Restate and Temporal: single publishes, a backlog, and waking a handler."""

from __future__ import annotations

import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from statistics import median
from threading import Barrier, Lock
from typing import NamedTuple

from bench import report
from bench.harness.clients import generate_payloads
from bench.harness.comparison import Comparison, summarize
from bench.harness.latency import measure_latency
from bench.harness.load import BARRIER_TIMEOUT_SECONDS, run_in_process
from bench.harness.scenario import Context, Outcome
from bench.harness.system import CPUMeter
from bench.harness.workers import HandlerLog, check_drained, start_worker, wait_until
from bench.peers import start_systems
from bench.peers.base import Peer, WorkerQueue

SENDERS = 8
PUBLISH_SECONDS = 3.0
SETTLE_SECONDS = 2.0
"""A server's CPU time includes this long after each phase, because it may defer some work."""
WORKER_START_SECONDS = 2.0


class Phase(NamedTuple):
    """Events per second, and the CPU microseconds per event of each kind of server."""

    rate: float
    cpu_us: dict[str, float]


def run(context: Context) -> Outcome:
    trials = defaultdict(list)
    with ExitStack() as stack:
        comparison = Comparison(*start_systems(context, stack))
        for number in range(context.args.rounds):
            for peer, trial in comparison.run_round(number, partial(run_trial, context)):
                trials[peer.title].append(trial)
        queues = {
            peer.title: peer.prepare_worker() for peer in comparison.peers if peer.title in trials
        }
        wakes = measure_latency(context, queues, size=1)
    rows = [
        {
            "system": system,
            "publish": summarize([publish for publish, _ in trials[system]]),
            "backlog": summarize([backlog for _, backlog in trials[system]]),
            "wake_ms": round(1000 * median(seconds for (seconds,) in wakes[system]), 2),
        }
        for system in queues
    ]
    results = {**comparison.describe(), "rows": rows}
    print("", report.format_alternatives(results), sep="\n\n")
    return Outcome(results, [comparison.check("alternatives")])


def run_trial(
    context: Context,
    peer: Peer,
    seconds: float = PUBLISH_SECONDS,
    settle_seconds: float = SETTLE_SECONDS,
) -> tuple[Phase, Phase]:
    """Publish single events for `seconds`, and then let a new worker handle them.

    Raises:
        RuntimeError: An event was not stored, not handled exactly once, or not completed.

    """

    def finish_phase(meter: CPUMeter, elapsed: float) -> Phase:
        time.sleep(settle_seconds)
        cpu_us = {name: 1e6 * cpu / count for name, cpu in meter.read().items()}
        return Phase(count / elapsed, cpu_us)

    context.wait_for_idle_cpu()
    queue = peer.prepare_late_worker(seconds + settle_seconds + WORKER_START_SECONDS)
    meter = CPUMeter(peer.server_pids())
    count, elapsed = run_in_process(partial(_publish, queue, seconds))
    publish = finish_phase(meter, elapsed)
    wait_until(lambda: queue.count_unacked() == count, "the backlog to be stored")

    log, meter = HandlerLog(count), CPUMeter(peer.server_pids())
    with start_worker(queue, log, context.folder / "worker.log"):
        wait_until(lambda: log.has_first(count), "the worker to handle the backlog")
        backlog = finish_phase(meter, max(log.called_at) - min(log.called_at))
        wait_until(lambda: not queue.count_unacked(), "the server to complete the backlog")
    check_drained(queue, log)
    return publish, backlog


def _publish(queue: WorkerQueue, seconds: float) -> tuple[int, float]:
    """Publish from SENDERS threads. Return the number of events, and the seconds that they took."""
    payloads, lock = generate_payloads(0), Lock()
    connected = Barrier(SENDERS, timeout=BARRIER_TIMEOUT_SECONDS)

    def send(_index: int) -> tuple[int, float, float]:
        with closing(queue.open_publisher()) as publisher:
            connected.wait()
            count, start = 0, time.monotonic()
            while time.monotonic() < start + seconds:
                with lock:
                    body = next(payloads)
                publisher.publish([body])
                count += 1
            return count, start, time.monotonic()

    with ThreadPoolExecutor(SENDERS) as pool:
        counts, starts, ends = zip(*pool.map(send, range(SENDERS)), strict=True)
    return sum(counts), max(ends) - min(starts)
