"""Store each tenant's history: a row per minute for a day, and a row per half hour for a month.

Every process buffers its counters in memory and adds them to the current slots. The sampler writes
depth snapshots to the same rows.
"""

from __future__ import annotations

import threading
from bisect import bisect_left
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, Protocol

from sqlalchemy import Table, select
from sqlalchemy.dialects import mysql, sqlite
from sqlalchemy.orm import Session

from restante.instrumentation import EngineMetric, Measurement
from restante.storage.clock import database_now
from restante.storage.tables.stats import DELIVERED_CLASSES, tenant_history

LATENCY_BUCKETS_MS: tuple[int, ...] = (
    *(half * 10**power for power in range(1, 7) for half in (1, 3)),
    10**8,
)
"""The upper bounds of the delivery latency buckets. The last bucket has no bound."""

_COUNTED_METRICS = frozenset(
    {EngineMetric.LEASE_EXPIRED, EngineMetric.QUARANTINED, EngineMetric.DELIVERED_MS}
)


class HistorySlotRow(Protocol):
    """A slot of history. The other depth columns are read only if `pending` is set."""

    slot_at: datetime
    pending: int | None
    oldest_pending_seconds: float
    claimed: int
    quarantined: int
    arrived: int
    lease_expirations: int
    newly_quarantined: int


@dataclass(slots=True)
class ActivityCounts:
    """Activity counters. `delivered` is the number of completions in each latency bucket."""

    lease_expirations: int = 0
    newly_quarantined: int = 0
    delivered: list[int] = field(default_factory=lambda: [0] * DELIVERED_CLASSES)

    def add(self, other: ActivityCounts) -> None:
        """Add another set of counters to this one."""
        self.lease_expirations += other.lease_expirations
        self.newly_quarantined += other.newly_quarantined
        self.delivered = [a + b for a, b in zip(self.delivered, other.delivered, strict=True)]


class CounterBuffer:
    """A thread-safe buffer of counters that are not yet written, by recipient."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._counts: dict[bytes, ActivityCounts] = {}

    def observe(self, observations: Sequence[Measurement]) -> None:
        """Count the metrics that name a recipient. This is an `EngineContext.on_metrics` hook."""
        with self._lock:
            for metric in observations:
                if metric.recipient_id is None or metric.metric not in _COUNTED_METRICS:
                    continue
                counts = self._counts.setdefault(metric.recipient_id, ActivityCounts())
                if metric.metric is EngineMetric.LEASE_EXPIRED:
                    counts.lease_expirations += metric.occurrences
                elif metric.metric is EngineMetric.QUARANTINED:
                    counts.newly_quarantined += metric.occurrences
                elif metric.metric is EngineMetric.DELIVERED_MS:
                    for length in metric.durations:
                        counts.delivered[bisect_left(LATENCY_BUCKETS_MS, length)] += 1

    def drain(self) -> dict[bytes, ActivityCounts]:
        """Return the buffered counters and empty the buffer."""
        with self._lock:
            counts, self._counts = self._counts, {}
        return counts

    def restore(self, counts: dict[bytes, ActivityCounts]) -> None:
        """Put back counters that could not be written, so that the next flush includes them."""
        with self._lock:
            for recipient_id, counters in counts.items():
                self._counts.setdefault(recipient_id, ActivityCounts()).add(counters)


MINUTE, HALF_HOUR = 60, 1_800
RETENTION_BY_SPAN = {MINUTE: timedelta(hours=25), HALF_HOUR: timedelta(days=31)}
"""The retention for each slot length in seconds. Each allows up to 1,500 rows per tenant."""
UPSERT_BATCH_SIZE = 200
_EPOCH = datetime(1970, 1, 1)
_DELIVERED = [f"delivered_{number}" for number in range(DELIVERED_CLASSES)]


@dataclass(frozen=True, slots=True, kw_only=True)
class DepthSnapshot:
    """A tenant's depths at one sample. `arrived` counts all events that it has ever received."""

    pending: int
    oldest_pending_seconds: float
    claimed: int
    quarantined: int
    arrived: int

    @property
    def oldest_pending_age(self) -> timedelta:
        """How long the oldest pending event has waited."""
        return timedelta(seconds=self.oldest_pending_seconds)


@dataclass(frozen=True, slots=True, kw_only=True)
class HistorySlot:
    """One period of a tenant's history. `snapshot` is None if no sample was taken in it."""

    at: datetime
    snapshot: DepthSnapshot | None
    counts: ActivityCounts


def add_counts(session: Session, counts: Mapping[bytes, ActivityCounts]) -> None:
    """Add counters, keyed by tenant id, to the current slots."""
    rows = [
        {
            "tenant_id": tenant_id,
            "lease_expirations": counters.lease_expirations,
            "newly_quarantined": counters.newly_quarantined,
            **dict(zip(_DELIVERED, counters.delivered, strict=True)),
        }
        for tenant_id, counters in sorted(counts.items())
    ]
    names = ["lease_expirations", "newly_quarantined", *_DELIVERED]
    _write(session, rows, added=names)


def write_snapshots(
    session: Session, snapshots: Mapping[bytes, DepthSnapshot], at: datetime | None = None
) -> None:
    """Write snapshots, keyed by tenant id, to the slots that contain `at` (default: now)."""
    rows = [
        {
            "tenant_id": tenant_id,
            "pending": snapshot.pending,
            "oldest_pending_seconds": snapshot.oldest_pending_seconds,
            "claimed": snapshot.claimed,
            "quarantined": snapshot.quarantined,
            "arrived": snapshot.arrived,
        }
        for tenant_id, snapshot in sorted(snapshots.items())
    ]
    names = ["pending", "oldest_pending_seconds", "claimed", "quarantined", "arrived"]
    _write(session, rows, replaced=names, at=at)


def read_history(
    session: Session, tenant_id: bytes, *, span_seconds: int, since: datetime
) -> list[HistorySlot]:
    """Return the tenant's slots of one length, oldest first. Slots without data are omitted."""
    rows = session.connection().execute(
        select(tenant_history)
        .where(
            tenant_history.c.tenant_id == tenant_id,
            tenant_history.c.span_seconds == span_seconds,
            tenant_history.c.slot_at >= since,
        )
        .order_by(tenant_history.c.slot_at)
    )
    return [_slot_from_row(row) for row in rows]


def slot_start(at: datetime, span_seconds: int) -> datetime:
    """Return the start of the slot that contains a time."""
    span = timedelta(seconds=span_seconds)
    return at - (at - _EPOCH) % span


def _slot_from_row(row: HistorySlotRow) -> HistorySlot:
    snapshot = None
    if row.pending is not None:
        snapshot = DepthSnapshot(
            pending=row.pending,
            oldest_pending_seconds=row.oldest_pending_seconds,
            claimed=row.claimed,
            quarantined=row.quarantined,
            arrived=row.arrived,
        )
    delivered = [getattr(row, name) for name in _DELIVERED]
    return HistorySlot(
        at=row.slot_at,
        snapshot=snapshot,
        counts=ActivityCounts(row.lease_expirations, row.newly_quarantined, delivered),
    )


def _write(
    session: Session,
    rows: list[dict[str, Any]],
    *,
    added: Sequence[str] = (),
    replaced: Sequence[str] = (),
    at: datetime | None = None,
) -> None:
    now = at or database_now(session)
    for span_seconds, retention in RETENTION_BY_SPAN.items():
        slot = slot_start(now, span_seconds)
        slot_columns = {
            "span_seconds": span_seconds,
            "slot_at": slot,
            "expires_at": slot + retention,
        }
        for start in range(0, len(rows), UPSERT_BATCH_SIZE):
            values = [row | slot_columns for row in rows[start : start + UPSERT_BATCH_SIZE]]
            upsert(session, tenant_history, values, added=added, replaced=replaced)


def upsert(
    session: Session,
    table: Table,
    rows: list[dict[str, Any]],
    *,
    added: Sequence[str] = (),
    replaced: Sequence[str] = (),
) -> None:
    """Insert rows. On a primary key conflict, add to the `added` columns and set the `replaced` ones."""
    connection, current = session.connection(), table.c
    if connection.dialect.name == "sqlite":
        statement = sqlite.insert(table)
        new: Any = statement.excluded
        changes = {name: current[name] + new[name] for name in added} | {
            n: new[n] for n in replaced
        }
        keys = [column.name for column in table.primary_key]
        connection.execute(statement.on_conflict_do_update(index_elements=keys, set_=changes), rows)
        return
    insert = mysql.insert(table)
    new = insert.inserted
    changes = {name: current[name] + new[name] for name in added} | {n: new[n] for n in replaced}
    connection.execute(insert.on_duplicate_key_update(changes), rows)
