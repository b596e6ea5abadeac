"""Sample inbox statistics and update the metrics of this process.

`write_sample` stores the statistics in the database, so that Prometheus scrapes and charts do
not have to count events. `save_history` adds this process's completions and failures to the history.
`MetricsUpdater` publishes this process's counters and loads the last sample.
"""

from __future__ import annotations

import heapq
import time
from collections import Counter, deque
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime
from functools import partial

from restante.inbox.timers import oldest_due
from restante.reporting.stats import samples
from restante.reporting.stats.arrivals import count_arrivals, save_arrivals
from restante.reporting.stats.counters import CounterBuffer, add_counts
from restante.reporting.stats.depths import INBOXES_PER_BATCH, InboxDepth, measure_depths
from restante.reporting.stats.inbox_history import write_depth_history
from restante.reporting.stats.tenant_history import write_tenant_depths
from restante.session import Session
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id
from restante.storage.lookups import find_tenant_ids
from restante.storage.transaction import Database
from restante_server import metrics
from restante_server.jobs.base import Job, JobResult
from restante_server.metrics import Metrics
from restante_server.streams import OpenStreams

TOP_INBOXES = 20
"""The number of fullest inboxes that get their own depth metric."""
SAMPLE_SECONDS = 45.0
"""The charts need a sample in every minute, and a job's pause varies by 20%."""
COUNTS_PER_BATCH = 200
RATE_WINDOW_SECONDS = 60.0
PASSES_PER_SAMPLE = 3


def write_sample(job: Job) -> JobResult:
    """Write a sample, unless another process has taken the current time slot."""
    slot = job.database.run(samples.reserve_slot)
    if slot is None:
        return {"samples": 0}
    inboxes = _load_depths(job)
    now, oldest_timer = job.database.run(_load_now_and_oldest_timer)
    record_arrivals(job)
    written: list[InboxDepth] = []
    for start in range(0, len(inboxes), INBOXES_PER_BATCH):
        batch = inboxes[start : start + INBOXES_PER_BATCH]
        written += job.database.run(partial(_write_batch, at=now, batch=batch))
    values = _compute_sample(written, now, oldest_timer)
    job.database.run(lambda session: samples.write_samples(session, slot, values))
    # Write the tenant totals last, because they mark the slot's inbox depths as complete.
    tenants = job.database.run(lambda session: write_tenant_depths(session, now, written))
    return {"samples": len(values), "tenants": tenants}


def record_arrivals(job: Job) -> None:
    """Add the events that have arrived since the last pass to the history."""
    after: bytes | None = b""
    while after is not None and not job.is_stopping:
        batch = job.database.run(partial(count_arrivals, after=after))
        if batch.marks:
            job.database.run(partial(save_arrivals, batch=batch))
        after = batch.next_after


def _load_depths(job: Job) -> list[InboxDepth]:
    result: list[InboxDepth] = []
    after: bytes | None = b""
    while after is not None:
        batch, after = job.database.run(partial(measure_depths, after=after))
        result += batch
    return result


def _write_batch(session: Session, at: datetime, batch: list[InboxDepth]) -> list[InboxDepth]:
    """Write and return the depths of those inboxes whose tenant has not been deleted meanwhile."""
    existing = find_tenant_ids(session, [depth.recipient_id for depth in batch])
    if batch := [depth for depth in batch if depth.recipient_id in existing]:
        write_depth_history(session, at, batch)
    return batch


def _compute_sample(
    inboxes: Iterable[InboxDepth], now: datetime, oldest_timer: datetime | None
) -> samples.SampleValues:
    totals = {inbox.recipient_id: total for inbox in inboxes if (total := inbox.total).pending}
    pending = sum(total.pending for total in totals.values())
    oldest = min((total.oldest_at for total in totals.values() if total.oldest_at), default=None)
    deepest = heapq.nlargest(TOP_INBOXES, ((total.pending, key) for key, total in totals.items()))
    values: samples.SampleValues = {
        (encode_id(Prefix.AGENT, recipient_id), samples.Measure.PENDING): count
        for count, recipient_id in deepest
    }
    values[samples.GLOBAL_SCOPE, samples.Measure.PENDING] = pending
    values[samples.GLOBAL_SCOPE, samples.Measure.DEPTH_OF_THE_REST] = pending - sum(
        count for count, _ in deepest
    )
    values[samples.GLOBAL_SCOPE, samples.Measure.OLDEST_PENDING_AGE] = _age_seconds(oldest, now)
    values[samples.GLOBAL_SCOPE, samples.Measure.OLDEST_TIMER_AGE] = _age_seconds(oldest_timer, now)
    return values


def _age_seconds(since: datetime | None, now: datetime) -> float:
    return 0.0 if since is None else max(0.0, (now - since).total_seconds())


def _load_now_and_oldest_timer(session: Session) -> tuple[datetime, datetime | None]:
    return database_now(session), oldest_due(session)


def save_history(job: Job, counters: CounterBuffer) -> JobResult:
    """Write the counts that this process has buffered."""
    counts = counters.drain()
    keys = sorted(counts)
    try:
        for start in range(0, len(keys), COUNTS_PER_BATCH):
            batch = {key: counts[key] for key in keys[start : start + COUNTS_PER_BATCH]}
            job.database.run(partial(add_counts, counts=batch))
            for key in batch:
                del counts[key]
    finally:
        counters.restore(counts)
    return {"inboxes": len({key.recipient_id for key in keys})}


@dataclass
class MetricsUpdater:
    """The objects whose counters a process publishes as metrics."""

    process_metrics: Metrics
    databases: list[Database]
    streams: OpenStreams | None = None

    def __post_init__(self) -> None:
        self._retries: Counter[str] = Counter()
        self._notification_count = 0
        self._pass_number = 0
        self._expiry_counts: deque[tuple[float, float]] = deque()

    def run(self, job: Job) -> JobResult:
        """Update the metrics, and load the last sample on every third pass."""
        if self.streams is not None:
            metrics.STREAMS.set(len(self.streams))
            notifications = self.streams.hub.wake_count
            metrics.NOTIFICATIONS.inc(notifications - self._notification_count)
            self._notification_count = notifications
        retries: Counter[str] = sum((database.retries for database in self.databases), Counter())
        for statement, count in (retries - self._retries).items():
            metrics.RETRIES.labels(statement).inc(count)
        self._retries = retries
        metrics.LEASE_EXPIRY_RATE.set(self._lease_expiry_rate())
        if self._pass_number % PASSES_PER_SAMPLE == 0:
            self.process_metrics.sample = job.database.run(samples.latest_samples)
        self._pass_number += 1
        return {"streams": len(self.streams or ())}

    def _lease_expiry_rate(self) -> float:
        now = time.monotonic()
        self._expiry_counts.append((now, self.process_metrics.expired_leases))
        while (
            len(self._expiry_counts) > 2 and self._expiry_counts[1][0] <= now - RATE_WINDOW_SECONDS
        ):
            self._expiry_counts.popleft()
        (since, before), (_, after) = self._expiry_counts[0], self._expiry_counts[-1]
        return (after - before) / (now - since) if now > since else 0.0
