"""Count completions, failures and usage in memory, and add counts to the history.

Operations report measurements after their commit, so counting adds no statement to them. Each
process adds its own counts to the shared rows. A process that crashes loses its unwritten counts.
"""

from __future__ import annotations

import threading
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from itertools import accumulate
from operator import attrgetter
from typing import Any, NamedTuple

from sqlalchemy.orm import Session

from restante.instrumentation import EngineMetric, Measurement
from restante.models.stats import (
    ALL_PROJECTS_ID,
    COUNTER_COLUMNS,
    LATENCY_COLUMNS,
    InboxHistory,
    TenantHistory,
)
from restante.reporting.stats.progress import NO_PROGRESS, Progress, read_progress, save_progress
from restante.reporting.stats.slots import RETENTION_BY_SPAN, slot_columns, upsert
from restante.storage.clock import database_now
from restante.storage.lookups import load_tenant_ids

LATENCY_BUCKETS_MS = tuple(digit * 10**power for power in range(1, 9) for digit in (1, 3))
"""The upper bounds of the latency buckets, from 10 ms to 3.5 days. One more bucket has no bound."""

_COUNTER_BY_METRIC = {
    EngineMetric.END_TO_END_SECONDS: "completed",
    EngineMetric.ATTEMPT_FAILED: "failed_attempts",
    EngineMetric.LEASE_EXPIRED: "lease_expirations",
    EngineMetric.QUARANTINED: "newly_quarantined",
    EngineMetric.EXPIRED: "expired",
    EngineMetric.CALLBACK_TRIED: "webhook_errors",  # It has a source only if it failed.
    EngineMetric.COST_USD: "cost_usd",
    EngineMetric.INPUT_TOKENS: "input_tokens",
    EngineMetric.OUTPUT_TOKENS: "output_tokens",
    EngineMetric.ASKED: None,  # These two only change the progress.
    EngineMetric.MISSED_SECONDS: None,
}


@dataclass(slots=True)
class ActivityCounts:
    """The number of things that happened in a period.

    Attributes:
        arrived: Events that entered an inbox. A scheduled event counts when it is due.
        completed: Events that an ack, a cursor commit or a webhook delivery completed.
        failed_attempts: Attempts that ended in a failure, a rejection or an expired lease.
        lease_expirations: The failed attempts whose lease expired.
        newly_quarantined: Events that entered quarantine.
        webhook_errors: Failed deliveries of events. Most of them use up no attempt.
        expired: Events that reached their deadline or the end of their retention.
        cost_usd: The US dollars that run reports added. A correction can make this negative.
        input_tokens: The same for the tokens that models read.
        output_tokens: The same for the tokens that they wrote.
        latencies: The completed events by the time since their creation. Only tenants store them.
        progress: When events were last handled or missed. It is stored apart from the history.
    """

    arrived: int = 0
    completed: int = 0
    failed_attempts: int = 0
    lease_expirations: int = 0
    newly_quarantined: int = 0
    webhook_errors: int = 0
    expired: int = 0
    cost_usd: float = 0
    input_tokens: float = 0
    output_tokens: float = 0
    latencies: list[int] = field(default_factory=lambda: [0] * len(LATENCY_COLUMNS))
    progress: Progress = field(default=NO_PROGRESS, compare=False)

    def add(self, other: ActivityCounts) -> None:
        """Add another set of counts to this one."""
        for name in COUNTER_COLUMNS:
            setattr(self, name, getattr(self, name) + getattr(other, name))
        self.latencies = [a + b for a, b in zip(self.latencies, other.latencies, strict=True)]
        self.progress = self.progress.merge(other.progress)

    def find_latency_bucket(self, percent: int) -> int | None:
        """Return the number of the bucket that holds a percentile, or None if nothing was completed.

        The percentile is the lowest latency that `percent` of the events did not exceed. Its
        position within the bucket is unknown.
        """
        totals = list(accumulate(self.latencies))
        return bisect_left(totals, totals[-1] * percent / 100) if totals[-1] else None


def sum_counters(items: Iterable[Any], **others: Any) -> ActivityCounts:
    """Return the totals of rows or counts that have the `COUNTER_COLUMNS`, with any other fields."""
    totals: Iterable[Any] = map(sum, zip(*map(_get_counters, items), strict=True))
    return ActivityCounts(**dict(zip(COUNTER_COLUMNS, totals, strict=False)), **others)


_get_counters = attrgetter(*COUNTER_COLUMNS)


class CounterKey(NamedTuple):
    """The inbox, the project and the start of the minute that counts belong to."""

    recipient_id: bytes
    project_id: bytes
    minute: datetime


class CounterBuffer:
    """A thread-safe buffer of counts that are not yet written.

    Attributes:
        on_expiry: Called for the first event that expires in each minute. That count raises an
            alert, so it should be written at once.
    """

    def __init__(self) -> None:
        self.on_expiry: Callable[[], None] = lambda: None
        self._expiry_minute: datetime | None = None
        self._lock = threading.Lock()
        self._counts: defaultdict[CounterKey, ActivityCounts] = defaultdict(ActivityCounts)

    def observe(self, measurements: Sequence[Measurement]) -> None:
        """Count the measurements that belong in the history. This is an `on_metrics` hook."""
        with self._lock:
            for metric, _, occurrences, durations, source in measurements:
                if source is None or metric not in _COUNTER_BY_METRIC:
                    continue
                minute = source.at.replace(second=0, microsecond=0)
                counts = self._counts[CounterKey(source.recipient_id, source.project_id, minute)]
                counts.progress = counts.progress.merge(read_progress(metric, source.at, durations))
                if (name := _COUNTER_BY_METRIC[metric]) is None:
                    continue
                setattr(counts, name, getattr(counts, name) + (len(durations) or occurrences))
                for seconds in durations:
                    counts.latencies[bisect_left(LATENCY_BUCKETS_MS, seconds * 1000)] += 1
                if metric is EngineMetric.EXPIRED and minute != self._expiry_minute:
                    self._expiry_minute = minute
                    self.on_expiry()

    def drain(self) -> dict[CounterKey, ActivityCounts]:
        """Return the buffered counts and empty the buffer."""
        with self._lock:
            counts, self._counts = self._counts, defaultdict(ActivityCounts)
        return dict(counts)

    def restore(self, counts: Mapping[CounterKey, ActivityCounts]) -> None:
        """Put back counts that could not be written, so that the next flush includes them."""
        with self._lock:
            for key, unwritten in counts.items():
                self._counts[key].add(unwritten)


def add_counts(session: Session, counts: Mapping[CounterKey, ActivityCounts]) -> list[bytes]:
    """Add counts to the history of inboxes, projects and tenants. Return the inboxes that exist."""
    tenant_ids = load_tenant_ids(session, sorted({key.recipient_id for key in counts}))
    existing = {key: value for key, value in counts.items() if key.recipient_id in tenant_ids}
    by_inbox = {key: value for key, value in existing.items() if value != ActivityCounts()}
    by_tenant: defaultdict[_OwnerKey, ActivityCounts] = defaultdict(ActivityCounts)
    for (recipient_id, project_id, minute), value in by_inbox.items():
        by_tenant[tenant_ids[recipient_id], project_id, minute].add(value)
        by_tenant[tenant_ids[recipient_id], ALL_PROJECTS_ID, minute].add(value)
    now = database_now(session)
    inbox_rows = _build_rows("recipient_id", by_inbox, now, latency_columns=())
    upsert(session, InboxHistory.__table__, inbox_rows, added=COUNTER_COLUMNS)
    tenant_rows = _build_rows("tenant_id", by_tenant, now, latency_columns=LATENCY_COLUMNS)
    upsert(
        session, TenantHistory.__table__, tenant_rows, added=(*COUNTER_COLUMNS, *LATENCY_COLUMNS)
    )
    save_progress(session, _merge_progress(existing), tenant_ids)
    return list(tenant_ids)


def _merge_progress(counts: Mapping[CounterKey, ActivityCounts]) -> dict[bytes, Progress]:
    """Return the progress of the inboxes that have any, by inbox id."""
    merged = dict[bytes, Progress]()
    for key, value in counts.items():
        if value.progress != NO_PROGRESS:
            merged[key.recipient_id] = value.progress.merge(
                merged.get(key.recipient_id, NO_PROGRESS)
            )
    return merged


_OwnerKey = tuple[bytes, bytes, datetime]
"""An inbox or tenant id, a project id and a minute."""


def _build_rows(
    owner_column: str,
    counts: Mapping[Any, ActivityCounts],
    now: datetime,
    *,
    latency_columns: Sequence[str],
) -> list[dict[str, Any]]:
    """Return one row for each owner, project and unexpired slot that the counts fall into."""
    rows: dict[tuple[Any, ...], dict[str, Any]] = {}
    for (owner_id, project_id, minute), value in counts.items():
        amounts = {name: getattr(value, name) for name in COUNTER_COLUMNS}
        amounts.update(zip(latency_columns, value.latencies, strict=False))
        for span_seconds in RETENTION_BY_SPAN:
            place = {owner_column: owner_id, "project_id": project_id}
            place |= slot_columns(minute, span_seconds)
            if place["expires_at"] <= now:
                continue
            row = rows.setdefault(tuple(place.values()), place)
            row.update({name: row.get(name, 0) + amount for name, amount in amounts.items()})
    return list(rows.values())
