"""Sample inbox statistics and update the metrics of this process.

`SamplerJob` stores the statistics in the database, so that Prometheus scrapes and console pages do
not have to count events. `MetricsJob` publishes this process's counters and loads the last sample.
"""

from __future__ import annotations

import heapq
import time
from collections import Counter, deque
from collections.abc import Iterable, Mapping
from datetime import datetime
from functools import partial

from sqlalchemy.orm import Session

from restante.auth.access_tokens import Claims
from restante.auth.tenant_limiter import TenantLimiter
from restante.inbox.timers import oldest_due
from restante.notifications.streams import OpenStreams
from restante.stats.depths import INBOXES_PER_BATCH, InboxDepth, measure_depths
from restante.stats.inbox_history import write_depth_history, write_latest_depths
from restante.stats.samples import (
    GLOBAL_SCOPE,
    SLOT_SECONDS,
    Measure,
    SampleValues,
    latest_samples,
    reserve_slot,
    write_samples,
)
from restante.stats.tenant_history import DepthSnapshot, write_snapshots
from restante.stats.usage import QuotaUse, list_measured_usage
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id
from restante.storage.lookups import find_tenant_ids
from restante.storage.transaction import Database
from restante_server import metrics
from restante_server.jobs.base import BackgroundJob
from restante_server.metrics import Metrics

TOP_INBOXES = 20
"""The number of fullest inboxes that get their own depth metric."""
MIN_PAUSE_FACTOR = 9
"""The minimum pause after a pass, as a multiple of the pass's duration."""
RATE_WINDOW_SECONDS = 60.0
PASSES_PER_SAMPLE = 3


class SamplerJob(BackgroundJob):
    """A job that writes a sample every 15 seconds. The first process to take a time slot writes it."""

    name = "sampler"
    pause_seconds = SLOT_SECONDS / 3

    def __init__(self, database: Database) -> None:
        super().__init__()
        self._database = database

    def next_pause(self, took_seconds: float) -> float:
        """Limit the job to a tenth of the time, because a pass over many inboxes can exceed a slot."""
        return max(super().next_pause(took_seconds), MIN_PAUSE_FACTOR * took_seconds)

    def run_once(self) -> Mapping[str, int]:
        slot = self._database.run(reserve_slot)
        if slot is None:
            return {"samples": 0}
        inboxes = self._load_depths()
        now, oldest_timer = self._database.run(_load_now_and_oldest_timer)
        written: list[InboxDepth] = []
        for start in range(0, len(inboxes), INBOXES_PER_BATCH):
            batch = inboxes[start : start + INBOXES_PER_BATCH]
            written += self._database.run(partial(_write_batch, slot=slot, batch=batch))
        values = _compute_sample(written, now, oldest_timer)
        snapshots = _sum_by_tenant(written, now)
        self._database.run(lambda session: write_samples(session, slot, values))
        # Write the tenant totals last, because they mark the slot's inbox depths as complete.
        self._database.run(lambda session: write_snapshots(session, snapshots, slot))
        return {"samples": len(values), "tenants": len(snapshots)}

    def _load_depths(self) -> list[InboxDepth]:
        result: list[InboxDepth] = []
        after: bytes | None = b""
        while after is not None:
            last = after
            batch, after = self._database.run(lambda session: measure_depths(session, last))  # noqa: B023 - It is called immediately.
            result += batch
        return result


def _write_batch(session: Session, slot: datetime, batch: list[InboxDepth]) -> list[InboxDepth]:
    """Write and return the depths of those inboxes whose tenant has not been deleted meanwhile."""
    existing = find_tenant_ids(session, [depth.recipient_id for depth in batch])
    if batch := [depth for depth in batch if depth.recipient_id in existing]:
        write_depth_history(session, slot, batch)
        write_latest_depths(session, batch)
    return batch


def _compute_sample(
    inboxes: Iterable[InboxDepth], now: datetime, oldest_timer: datetime | None
) -> SampleValues:
    pending = 0
    oldest = None
    deepest: list[tuple[int, bytes]] = []
    for depth in inboxes:
        if not depth.pending:
            continue
        pending += depth.pending
        oldest = min(filter(None, (oldest, depth.oldest_at)), default=None)
        heapq.heappush(deepest, (depth.pending, depth.recipient_id))
        if len(deepest) > TOP_INBOXES:
            heapq.heappop(deepest)
    values: SampleValues = {
        (encode_id(Prefix.AGENT, recipient_id), Measure.PENDING): count
        for count, recipient_id in deepest
    }
    values[GLOBAL_SCOPE, Measure.PENDING] = pending
    values[GLOBAL_SCOPE, Measure.DEPTH_OF_THE_REST] = pending - sum(count for count, _ in deepest)
    values[GLOBAL_SCOPE, Measure.OLDEST_PENDING_AGE] = _age_seconds(oldest, now)
    values[GLOBAL_SCOPE, Measure.OLDEST_TIMER_AGE] = _age_seconds(oldest_timer, now)
    return values


def _sum_by_tenant(inboxes: Iterable[InboxDepth], now: datetime) -> dict[bytes, DepthSnapshot]:
    """Return the totals of each tenant that has an inbox.

    Tenants without events are included, because their first event is counted against that zero.
    """
    by_tenant: dict[bytes, list[InboxDepth]] = {}
    for depth in inboxes:
        by_tenant.setdefault(depth.tenant_id, []).append(depth)
    return {
        tenant_id: DepthSnapshot(
            pending=sum(depth.pending for depth in tenant_inboxes),
            oldest_pending_seconds=max(
                _age_seconds(depth.oldest_at, now) for depth in tenant_inboxes
            ),
            claimed=sum(depth.claimed for depth in tenant_inboxes),
            quarantined=sum(depth.quarantined for depth in tenant_inboxes),
            arrived=sum(depth.head for depth in tenant_inboxes),
        )
        for tenant_id, tenant_inboxes in by_tenant.items()
    }


def _age_seconds(since: datetime | None, now: datetime) -> float:
    return 0.0 if since is None else max(0.0, (now - since).total_seconds())


def _load_now_and_oldest_timer(session: Session) -> tuple[datetime, datetime | None]:
    return database_now(session), oldest_due(session)


def _list_process_usage(limiter: TenantLimiter) -> list[QuotaUse]:
    return [
        QuotaUse(tenant_id, quota, used, limits[quota])
        for tenant_id, limits in limiter.list_limits().items()
        for quota, used in limiter.get_usage(tenant_id).items()
    ]


class MetricsJob(BackgroundJob):
    """A job that updates the metrics every 5 seconds, and loads the last sample every third pass."""

    name = "stats"
    pause_seconds = SLOT_SECONDS / PASSES_PER_SAMPLE

    def __init__(
        self,
        database: Database,
        process_metrics: Metrics,
        databases: list[Database],
        streams: OpenStreams[Claims] | None = None,
        limiter: TenantLimiter | None = None,
    ) -> None:
        super().__init__()
        self._metrics = process_metrics
        self._database = database
        self._databases = databases
        self._streams = streams
        self._limiter = limiter
        self._retries: Counter[str] = Counter()
        self._notification_count = 0
        self._pass_number = 0
        self._expiry_counts: deque[tuple[float, float]] = deque()

    def run_once(self) -> Mapping[str, int]:
        self._metrics.flush()
        if self._streams is not None:
            metrics.STREAMS.set(len(self._streams))
            notifications = self._streams.hub.wake_count
            metrics.NOTIFICATIONS.inc(notifications - self._notification_count)
            self._notification_count = notifications
        retries: Counter[str] = sum((database.retries for database in self._databases), Counter())
        for statement, count in (retries - self._retries).items():
            metrics.RETRIES.labels(statement).inc(count)
        self._retries = retries
        metrics.LEASE_EXPIRY_RATE.set(self._lease_expiry_rate())
        if self._limiter is not None:
            self._metrics.set_process_usage(_list_process_usage(self._limiter))
        if self._pass_number % PASSES_PER_SAMPLE == 0:
            self._metrics.sample = self._database.run(latest_samples)
            self._metrics.set_measured_usage(self._database.run(list_measured_usage))
        self._pass_number += 1
        return {"streams": len(self._streams or ())}

    def _lease_expiry_rate(self) -> float:
        now = time.monotonic()
        self._expiry_counts.append((now, self._metrics.expired_leases))
        while (
            len(self._expiry_counts) > 2 and self._expiry_counts[1][0] <= now - RATE_WINDOW_SECONDS
        ):
            self._expiry_counts.popleft()
        (since, before), (_, after) = self._expiry_counts[0], self._expiry_counts[-1]
        return (after - before) / (now - since) if now > since else 0.0
