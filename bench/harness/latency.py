"""Measure the time from the start of a publish to the call of the handler."""

from __future__ import annotations

import random
import time
from collections import defaultdict
from collections.abc import Mapping
from contextlib import ExitStack, closing
from itertools import islice
from statistics import median

from bench.harness.clients import Publisher, generate_payloads
from bench.harness.load import run_in_process
from bench.harness.scenario import Context, Result
from bench.harness.workers import IDLE_SECONDS, HandlerLog, start_worker, wait_until
from bench.peers.base import WorkerQueue

BURST = 4
"""The first event of a burst finds the worker idle, and the others make a steady flow."""
BURSTS_PER_ROUND = 4
PAUSE_SECONDS = (0.03, 0.07)
"""The range of the random pause between two events of a burst."""

Bursts = list[list[float]]
"""For each event of each burst, the seconds from the start of its publish to its handler."""


def measure_latency(
    context: Context,
    queues: Mapping[str, WorkerQueue],
    *,
    count: int | None = None,
    size: int = BURST,
    jitter_seconds: float = 0,
) -> dict[str, Bursts]:
    """Start a worker for each queue, and send them bursts of single events in turn.

    Args:
        context: The scenario's input.
        queues: The queue of each system.
        count: The number of bursts. The default depends on the number of rounds.
        size: The number of events in a burst.
        jitter_seconds: The longest random addition to the idle time. Without it, each burst would
            reach a system that polls at the same point of its interval.

    """
    count = 1 + (count or BURSTS_PER_ROUND * context.args.rounds)  # The first burst is a warm-up.
    logs = {system: HandlerLog(count * size) for system in queues}

    def send_bursts() -> dict[str, Bursts]:
        events, bursts = enumerate(generate_payloads(0)), defaultdict(list)
        idle_at = dict.fromkeys(queues, 0.0)
        with ExitStack() as stack:
            publishers = {
                system: stack.enter_context(closing(queue.open_publisher()))
                for system, queue in queues.items()
            }
            for _ in range(count):
                burst = list(islice(events, size))
                for system, publisher in publishers.items():
                    time.sleep(max(0, idle_at[system] - time.monotonic()))
                    bursts[system].append([time_event(publisher, logs[system], *e) for e in burst])
                    pause = IDLE_SECONDS + random.uniform(0, jitter_seconds)
                    idle_at[system] = time.monotonic() + pause
        return {system: own[1:] for system, own in bursts.items()}

    with ExitStack() as stack:
        for system, queue in queues.items():
            stack.enter_context(start_worker(queue, logs[system], context.folder / f"{system}.log"))
        bursts = run_in_process(send_bursts)
    for log in logs.values():
        log.check_exactly_once()
    return bursts


def summarize_latency(bursts: Bursts) -> Result:
    """Return the medians for an idle worker and for a steady flow."""
    idle = median(burst[0] for burst in bursts)
    steady = median(seconds for burst in bursts for seconds in burst[1:])
    return {"idle_ms": round(1000 * idle, 2), "steady_ms": round(1000 * steady, 2)}


def time_event(publisher: Publisher, log: HandlerLog, number: int, body: bytes) -> float:
    """Publish an event, and return the seconds until the log records the id `number`."""
    start = time.monotonic()
    publisher.publish([body])
    time.sleep(random.uniform(*PAUSE_SECONDS))
    wait_until(lambda: log.called_at[number], "the worker to handle an event")
    return log.called_at[number] - start
