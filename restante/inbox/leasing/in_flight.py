"""Estimate how many events an agent holds, so that most claims can skip the count."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from sqlalchemy.orm import Session

from restante.cache import LRUCache
from restante.context import context
from restante.inbox.reading.summary import InboxSummary, SummaryQuery, refresh_summaries

ESTIMATE_TTL_SECONDS = 1.0
SAFETY_FACTOR = 8
"""Counting is skipped only while the estimate is at most the limit divided by this factor."""
_CACHE_SIZE = 10_000


def summarize_for_claims(
    session: Session, queries: Sequence[SummaryQuery], wanted: Mapping[bytes, int]
) -> dict[bytes, InboxSummary]:
    """Call `refresh_summaries`, and count the events in flight only for agents near their limit.

    `wanted` is the number of events that each agent is about to claim, by agent id.
    """
    estimator = context(session).in_flight or InFlightEstimator()
    assumed = {
        agent_id: estimator.try_reserve(agent_id, count) for agent_id, count in wanted.items()
    }
    queries = [q._replace(count_in_flight=assumed[q.recipient_id] is None) for q in queries]
    summaries = refresh_summaries(session, queries)
    if any(limit not in (None, summaries[id_].max_in_flight) for id_, limit in assumed.items()):
        # A limit has changed since the estimate was made.
        summaries = refresh_summaries(session, [q._replace(count_in_flight=True) for q in queries])
    for agent_id, summary in summaries.items():
        if summary.in_flight is not None:
            estimator.record(agent_id, summary.in_flight + wanted[agent_id], summary.max_in_flight)
    return summaries


@dataclass(slots=True)
class _Estimate:
    counted_at: float
    in_flight: int
    limit: int


class InFlightEstimator:
    """A per-process estimate of how many events each agent has in flight.

    It lets most claims skip the count, which is slow on a busy inbox because it scans entries that
    InnoDB has not purged yet. Each process remembers its last count, adds what it has claimed since
    and subtracts what it has completed. It counts again after one second, or when the estimate
    passes 1/8 of the limit. The margin allows for claims by other processes.
    """

    def __init__(self, *, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._estimates: LRUCache[bytes, _Estimate] = LRUCache(_CACHE_SIZE)

    def try_reserve(self, recipient_id: bytes, count: int) -> int | None:
        """Add `count` to the estimate. Return the limit that it is far below, or None to count."""
        estimate = self._estimates.get(recipient_id)
        if estimate is None or self._clock() - estimate.counted_at >= ESTIMATE_TTL_SECONDS:
            return None
        estimate.in_flight += count
        return estimate.limit if estimate.in_flight * SAFETY_FACTOR <= estimate.limit else None

    def subtract(self, recipient_id: bytes, count: int) -> None:
        """Lower the estimate by the number of events that were completed."""
        if (estimate := self._estimates.get(recipient_id)) is not None:
            estimate.in_flight = max(0, estimate.in_flight - count)

    def record(self, recipient_id: bytes, in_flight: int, limit: int) -> None:
        """Store a new count, which includes the events that are being claimed."""
        self._estimates.put(recipient_id, _Estimate(self._clock(), in_flight, limit))
