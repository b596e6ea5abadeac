"""Compare the default workers of Restante and other queues: backlog drain rate, and latency."""

from __future__ import annotations

import gc
import mmap
import multiprocessing
import os
import random
import signal
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple

from bench import report
from bench.harness.clients import generate_payloads
from bench.harness.comparison import Comparison, summarize
from bench.harness.load import run_in_process
from bench.harness.scenario import Context, Outcome, Result, Target, percentile
from bench.harness.servers import RestanteServer
from bench.harness.system import CPUMeter
from bench.peers import start_peers
from bench.peers.base import REFERENCE, Handler, Peer, WorkerQueue
from bench.peers.restante_http import TITLES, RestantePeer
from testkit.processes import die_with_parent

DEFAULT_PEERS = "pgqueuer,procrastinate,celery"
MIN_SHARE = {"mariadb": 1.0, "mysql": 0.8}
"""The share of PGQueuer's rate that the SDK worker must reach."""
MAX_LATENCY_RATIO = {"mariadb": 4.5, "mysql": 5.5}
"""The limit for the median time from publish to handler, as a multiple of PGQueuer's."""
FIRST_BACKLOG, MAX_BACKLOG = 200, 90_000
WARMUP_PUBLISHES = 2
PAUSE_SECONDS = (0.03, 0.07)
"""The range of the random pause between two publishes to an idle worker."""
POLL_SECONDS = 0.005
TIMEOUT_SECONDS = 60.0


class WorkerTrial(NamedTuple):
    """Events per second and CPU time for the backlog, and the latencies after it, in seconds."""

    rate: float
    cpu_us: dict[str, float]
    latencies: list[float]


class HandlerLog:
    """Records the handler's calls by event id, in memory that forked processes share."""

    def __init__(self, events: int) -> None:
        self._calls = mmap.mmap(-1, events)
        self.called_at = memoryview(mmap.mmap(-1, 8 * events)).cast("d")

    def record(self, payload: dict[str, Any]) -> None:
        self.called_at[payload["id"]] = time.monotonic()
        self._calls[payload["id"]] += 1

    def has_any(self) -> bool:
        return self._calls.find(b"\1") >= 0

    def has_first(self, count: int) -> bool:
        return self._calls.find(b"\0", 0, count) < 0

    def check_exactly_once(self) -> None:
        if wrong := len(self._calls) - self._calls[:].count(1):
            raise RuntimeError(f"{wrong} events were not handled exactly once.")


def run(context: Context) -> Outcome:
    seconds, trials = 2 * context.args.seconds, defaultdict(list)
    rates: dict[Peer, float] = {}

    def measure(peer: Peer) -> WorkerTrial:
        """Run a trial whose backlog lasts for about `seconds` at the peer's previous rate."""
        if peer not in rates:
            rates[peer] = _estimate_rate(context, peer, seconds / 3)
        backlog = max(1, min(MAX_BACKLOG, round(rates[peer] * seconds)))
        trial = run_trial(context, peer, backlog, publishes=context.size(40, short=5))
        rates[peer] = trial.rate
        return trial

    with ExitStack() as stack:
        peers: list[Peer] = []
        for server in context.servers:
            folder = context.subfolder(server, "web")
            app = RestanteServer(server, "bench_worker", folder, require_signatures=True)
            peers.append(RestantePeer(server, stack.enter_context(closing(app))))
        others, skipped = start_peers(context.peer_names(DEFAULT_PEERS), context.folder, stack)
        # A trial waits for an idle CPU itself, after it has published the backlog.
        comparison = Comparison([*peers, *others], skipped, before_trial=lambda: None)
        for number in range(context.args.rounds):
            for peer, trial in comparison.run_round(number, measure):
                trials[peer.title].append(trial)
    results = {**comparison.describe(), "rows": list(build_rows(trials))}
    print("\n", report.format_worker(results), sep="\n")
    failures = Target("worker: failed trials and missing peers", len(comparison.failures), 0)
    return Outcome(results, [*check(results["rows"]), failures])


def build_rows(trials: Mapping[str, Sequence[WorkerTrial]]) -> Iterator[Result]:
    """Yield each system's medians, and its latency percentiles over all rounds."""
    for system, own in trials.items():
        latencies = [1000 * seconds for trial in own for seconds in trial.latencies]
        percentiles = {f"p{p}_ms": round(percentile(latencies, p / 100), 2) for p in (50, 99)}
        yield {"system": system, **summarize(own, trials.get(REFERENCE, ())), **percentiles}


def check(rows: Sequence[Result]) -> Iterator[Target]:
    by_system = {row["system"]: row for row in rows}
    reference = by_system.get(REFERENCE)
    for kind, title in TITLES.items():
        if reference and (row := by_system.get(title)):
            name = f"{kind}: one default worker vs {REFERENCE}"
            yield Target(name, row["share"], MIN_SHARE[kind], at_least=True)
            name = f"{kind}: time from publish to handler vs {REFERENCE}"
            yield Target(name, row["p50_ms"] / reference["p50_ms"], MAX_LATENCY_RATIO[kind])


def _estimate_rate(context: Context, peer: Peer, min_seconds: float) -> float:
    """Warm up with growing backlogs until one lasts for `min_seconds`, and return its rate."""
    backlog = FIRST_BACKLOG
    while True:
        rate = run_trial(context, peer, backlog, publishes=0).rate
        if backlog >= min(MAX_BACKLOG, rate * min_seconds):
            return rate
        backlog = min(MAX_BACKLOG, round(2 * rate * min_seconds))


def run_trial(context: Context, peer: Peer, backlog: int, *, publishes: int) -> WorkerTrial:
    """Let a new worker drain a backlog, and then publish single events while it is idle.

    The drain lasts from the first call of the handler until the server has committed the last ack.

    Raises:
        RuntimeError: An event was not handled exactly once, or was not acknowledged.

    """
    queue = peer.prepare_worker()
    singles = range(backlog, backlog + (publishes and WARMUP_PUBLISHES + publishes))
    log = HandlerLog(singles.stop)
    run_in_process(lambda: _publish_backlog(queue, backlog))
    _wait_until(lambda: queue.count_unacked() == backlog, "the backlog to be stored")
    peer.before_consume()
    context.wait_for_idle_cpu()
    with _start_worker(queue, log.record, context.folder / "worker.log") as pid:
        _wait_until(log.has_any, "the worker to start")
        meter = CPUMeter({"client": [pid], **peer.server_pids()})
        _wait_until(lambda: log.has_first(backlog), "the worker to handle the backlog")
        _wait_until(lambda: not queue.count_unacked(), "the acks of the backlog")
        seconds = time.monotonic() - min(log.called_at[:backlog])
        cpu_us = {name: 1e6 * cpu / backlog for name, cpu in meter.read().items()}
        latencies = []
        if singles:
            context.wait_for_idle_cpu()
            latencies = run_in_process(lambda: _publish_singles(queue, log, singles))
            _wait_until(lambda: not queue.count_unacked(), "the acks of the single events")
    log.check_exactly_once()
    if unacked := queue.count_unacked():
        raise RuntimeError(f"{unacked} events returned to the queue when the worker stopped.")
    return WorkerTrial(backlog / seconds, cpu_us, latencies[WARMUP_PUBLISHES:])


def _publish_backlog(queue: WorkerQueue, count: int) -> None:
    payloads = islice(generate_payloads(0), count)
    with closing(queue.open_publisher()) as publisher:
        while bodies := list(islice(payloads, 100)):
            publisher.publish(bodies)


def _publish_singles(queue: WorkerQueue, log: HandlerLog, ids: range) -> list[float]:
    """Return the seconds from the start of each publish until the call of its handler."""
    latencies = []
    with closing(queue.open_publisher()) as publisher:
        for number, body in zip(ids, islice(generate_payloads(0), ids.start, None), strict=False):
            start = time.monotonic()
            publisher.publish([body])
            time.sleep(random.uniform(*PAUSE_SECONDS))
            _wait_until(lambda n=number: log.called_at[n], "the worker to handle an event")
            latencies.append(log.called_at[number] - start)
    return latencies


@contextmanager
def _start_worker(queue: WorkerQueue, handle: Handler, log_file: Path) -> Iterator[int]:
    """Run the queue's worker in a forked process group, and yield its process id."""
    tie_to_parent = die_with_parent()

    def main() -> None:
        os.setsid()
        tie_to_parent()
        with log_file.open("w") as output:
            os.dup2(output.fileno(), 1)
            os.dup2(output.fileno(), 2)
        gc.freeze()  # The benchmark's own objects must not slow down the worker's collections.
        queue.run_worker(handle)

    process = multiprocessing.get_context("fork").Process(target=main)
    process.start()
    try:
        yield process.pid
    except RuntimeError as error:
        raise RuntimeError(f"{log_file.read_text()[-2000:]}\n{error}") from error
    finally:
        process.terminate()
        process.join(10)
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.join()


def _wait_until(condition: Callable[[], object], description: str) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise RuntimeError(f"Timed out waiting for {description}.")
        time.sleep(POLL_SECONDS)
