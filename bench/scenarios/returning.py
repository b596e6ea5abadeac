"""Measure how soon an agent that was offline for a week gets its first and its last event."""

from __future__ import annotations

import time
from contextlib import ExitStack
from functools import partial

from bench import report
from bench.harness.comparison import Comparison
from bench.harness.scenario import Context, Outcome, Result
from bench.harness.workers import HandlerLog, check_drained, start_worker, wait_until
from bench.peers import start_systems
from bench.peers.base import Peer

DRAIN_TIMEOUT_SECONDS = 600.0


def run(context: Context) -> Outcome:
    events = context.size(100_000, short=2_000)
    with ExitStack() as stack:
        comparison = Comparison(*start_systems(context, stack))
        trials = comparison.run_round(0, partial(time_return, context, events=events))
        rows = [row for _, row in trials]
    results = {**comparison.describe(), "events": events, "rows": rows}
    print("\n", report.format_returning(results), sep="\n")
    return Outcome(results, [comparison.check("returning")])


def time_return(context: Context, peer: Peer, events: int) -> Result:
    """Return the times from the start of a worker to the first and the last call of its handler.

    Raises:
        RuntimeError: An event was not waiting, not handled exactly once, or not acknowledged.

    """
    queue, log = peer.prepare_backlog(events), HandlerLog(events)
    if (waiting := queue.count_unacked()) != events:
        raise RuntimeError(f"The backlog has {waiting} of {events} events.")
    context.wait_for_idle_cpu()
    start = time.monotonic()
    with start_worker(queue, log, context.folder / "worker.log"):
        wait_until(log.has_any, "the first event")
        wait_until(lambda: log.called_at[-1], "the last event", DRAIN_TIMEOUT_SECONDS)
        wait_until(lambda: not queue.count_unacked(), "the acks of the backlog")
    check_drained(queue, log)
    return {
        "system": peer.title,
        "first_ms": round(1000 * (min(log.called_at) - start), 1),
        "last_seconds": round(max(log.called_at) - start, 2),
    }
