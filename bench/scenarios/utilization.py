"""Measure how busy each system keeps slow handlers across a network, while a backlog waits."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import ExitStack, closing
from copy import copy
from functools import partial

from bench import report
from bench.harness.comparison import Comparison
from bench.harness.scenario import Context, Outcome
from bench.harness.servers import RestanteServer
from bench.harness.workers import HandlerLog, start_worker, wait_until
from bench.harness.workload import (
    WINDOW_SECONDS,
    Workload,
    calculate_utilization,
    generate_workload,
)
from bench.peers import start_peers
from bench.peers.base import Peer
from bench.peers.restante_callback import CallbackPeer
from bench.peers.restante_http import RestantePeer
from bench.peers.restante_javascript import JavaScriptPeer
from tests.support.tls_endpoint import TLSEndpoint

SHAPES = {"10x0.5": (10, 0.5), "10x5": (10, 5.0), "100x2": (100, 2.0)}
"""The number of slots, and the mean duration of a handler in seconds."""
CONSUMERS = {"callback": "callback", "python": "Python worker", "javascript": "JavaScript worker"}


def run(context: Context) -> Outcome:
    names = context.args.shapes or context.size(list(SHAPES), short=["10x0.5"])
    shapes, measured = [SHAPES[name] for name in names], defaultdict(list)
    with ExitStack() as stack:
        comparison = _start_systems(context, stack)
        for number, shape in enumerate(shapes):
            trial = partial(run_trial, context, generate_workload(*shape))
            shares = dict(comparison.run_round(number, trial))
            for peer in comparison.peers:
                measured[peer.title].append(shares.get(peer))
    rows = [{"system": system, "utilization": shares} for system, shares in measured.items()]
    results = {**comparison.describe(), "shapes": shapes, "rows": rows}
    print("", report.format_utilization(results), sep="\n\n")
    if not rows or any(None in shares for shares in measured.values()):
        raise RuntimeError("A trial failed, or no system was selected. See the output above.")
    return Outcome(results, [comparison.check("utilization")])


def run_trial(context: Context, workload: Workload, peer: Peer) -> float:
    """Return the utilization of a new worker. Raises RuntimeError if the trial is not valid."""
    backlog = len(workload.durations)
    log = HandlerLog(backlog)
    with peer.prepare_remote_worker(workload, context.folder) as queue:
        queue.fill(backlog)
        wait_until(lambda: queue.count_unacked() == backlog, "the backlog to be stored")
        context.wait_for_idle_cpu()
        with start_worker(queue, log, context.folder / "worker.log", grace_seconds=0):
            wait_until(log.has_any, "the worker to start")
            time.sleep(WINDOW_SECONDS)
            log.check_at_most_once()
            acked = backlog - queue.count_unacked()
            return round(calculate_utilization(workload, log.called_at.tolist(), acked), 3)


def _start_systems(context: Context, stack: ExitStack) -> Comparison:
    systems: list[Peer] = []
    endpoint = TLSEndpoint(context.folder)
    adapters: dict[str, Callable[[RestanteServer], Peer]] = {
        "callback": partial(CallbackPeer, endpoint=endpoint),
        "python": RestantePeer,
        "javascript": JavaScriptPeer,
    }
    for backend in context.backends:
        app = RestanteServer(backend, context.folder, settings=endpoint.settings)
        stack.enter_context(closing(app))
        for name in context.args.consumers:
            peer = adapters[name](app)
            peer.title += f", {CONSUMERS[name]}"
            systems.append(peer)
    brokers, skipped = start_peers(context.peers, context.folder, stack)
    for broker in brokers:
        prefetching = copy(broker)
        prefetching.title, prefetching.messages_per_slot = f"{broker.title}, with prefetch", 2
        systems += [broker, prefetching]
    return Comparison(systems, skipped)
