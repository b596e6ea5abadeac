"""Generate the durations of slow handlers, and calculate how busy these handlers were."""

from __future__ import annotations

import math
import random
import time
from collections.abc import Callable, Mapping, Sequence
from itertools import accumulate
from typing import Any, NamedTuple

WINDOW_SECONDS = 20.0
SIGMA, SEED = 0.8, 1
MIN_FINISHED = 10
OVERLAP_TOLERANCE_SECONDS = 0.1
"""The start of a handler may be recorded late, so it can seem to overlap the next one."""


class Workload(NamedTuple):
    """The number of handlers that may run at once, and the seconds that each event takes, by id."""

    slots: int
    durations: Sequence[float]

    def run_handler(self, record: Callable[[Any], None], payload: Mapping[str, Any]) -> None:
        """Record the start of an event, and sleep for its duration."""
        record(payload)
        time.sleep(self.durations[payload["id"]])


def generate_workload(slots: int, mean_seconds: float) -> Workload:
    """Return the same log-normal durations on every call. They outlast the window."""
    count = slots * (math.ceil(1.5 * WINDOW_SECONDS / mean_seconds) + 3)
    generator, mu = random.Random(SEED), math.log(mean_seconds) - SIGMA**2 / 2
    return Workload(slots, [generator.lognormvariate(mu, SIGMA) for _ in range(count)])


def calculate_utilization(workload: Workload, started_at: Sequence[float], acked: int) -> float:
    """Return the share of the window in which the slots were busy.

    The window begins with the first handler. A handler counts for its planned duration, so a busy
    machine that wakes it late cannot raise the result.

    Args:
        workload: The slots and the planned durations.
        started_at: The time in seconds at which each event started, or 0 if it did not start.
        acked: The number of events that the server has an ack for.

    Raises:
        RuntimeError: The trial did too little work, ran out of events or exceeded its slots.

    """
    first = min(filter(None, started_at), default=0)
    spans = [
        (start - first, start - first + seconds)
        for start, seconds in zip(started_at, workload.durations, strict=True)
        if start and start - first < WINDOW_SECONDS
    ]
    finished = sum(end <= WINDOW_SECONDS for _, end in spans)
    if finished < MIN_FINISHED:
        raise RuntimeError(f"Only {finished} handlers finished. A trial needs {MIN_FINISHED}.")
    if acked < finished / 2:
        raise RuntimeError(f"Only {acked} of {finished} finished events were acknowledged.")
    if len(spans) == len(started_at):
        raise RuntimeError(f"The backlog of {len(spans)} events ran out during the trial.")
    if (last := max(start for start, _ in spans)) < WINDOW_SECONDS / 2:
        raise RuntimeError(f"No handler started after the first {last:.1f} seconds.")
    if (peak := _count_peak(spans)) > workload.slots:
        raise RuntimeError(f"{peak} handlers ran at once in {workload.slots} slots.")
    busy_seconds = sum(min(end, WINDOW_SECONDS) - start for start, end in spans)
    return busy_seconds / (workload.slots * WINDOW_SECONDS)


def _count_peak(spans: Sequence[tuple[float, float]]) -> int:
    changes = [(start, 1) for start, _ in spans]
    changes += [(max(start, end - OVERLAP_TOLERANCE_SECONDS), -1) for start, end in spans]
    return max(accumulate(change for _, change in sorted(changes)))
