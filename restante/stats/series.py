"""Aggregate a tenant's history into evenly spaced chart points."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.accounts.operators import Administrator
from restante.permissions.roles import Permission
from restante.stats.tenant_history import (
    HALF_HOUR,
    LATENCY_BUCKETS_MS,
    MINUTE,
    ActivityCounts,
    HistorySlot,
    read_history,
    slot_start,
)
from restante.storage.clock import database_now
from restante.storage.tables.accounts import principal
from restante.storage.tables.inbox import inbox


@dataclass(frozen=True, slots=True)
class TimeRange:
    """A chart's time range: the slot size to read, the total length and the step between points."""

    label: str
    span_seconds: int
    length: timedelta
    step: timedelta


RANGES = {
    "1h": TimeRange("1 h", MINUTE, timedelta(hours=1), timedelta(minutes=1)),
    "6h": TimeRange("6 h", MINUTE, timedelta(hours=6), timedelta(minutes=5)),
    "24h": TimeRange("24 h", MINUTE, timedelta(hours=24), timedelta(minutes=15)),
    "7d": TimeRange("7 d", HALF_HOUR, timedelta(days=7), timedelta(hours=2)),
    "30d": TimeRange("30 d", HALF_HOUR, timedelta(days=30), timedelta(hours=6)),
}
MAX_ARRIVALS = 2**20
"""A jump of this size is not traffic. Restoring a database advances sequences this far."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ChartPoint:
    """One step of a chart. Rates are per minute, and None means that there is no sample."""

    at: datetime
    pending: float | None
    oldest_pending_seconds: float | None
    claimed: float | None
    quarantined: float | None
    arrivals: float | None
    completions: float | None
    newly_quarantined: int
    lease_expirations: int
    p50_ms: float | None
    p95_ms: float | None
    p99_ms: float | None


def load_series(
    session: Session, administrator: Administrator, time_range: TimeRange
) -> list[ChartPoint]:
    """Return the tenant's points for a time range. The last step is still in progress."""
    administrator.require(Permission.EVENTS_READ)
    now = database_now(session)
    first = (
        slot_start(now, int(time_range.step.total_seconds())) - time_range.length + time_range.step
    )
    # Read one extra step as the baseline for the first step's arrivals.
    since = first - time_range.step
    slots = read_history(
        session, administrator.tenant_id, span_seconds=time_range.span_seconds, since=since
    )
    count = time_range.length // time_range.step
    steps: list[list[HistorySlot]] = [[] for _ in range(count)]
    arrived = None
    for slot in slots:
        if slot.at >= first:
            steps[min((slot.at - first) // time_range.step, count - 1)].append(slot)
        elif slot.snapshot is not None:
            arrived = slot.snapshot.arrived
    if arrived is None and _began_within(session, administrator.tenant_id, since):
        arrived = 0
    points = []
    for number, step_slots in enumerate(steps):
        at = first + number * time_range.step
        point, arrived = _build_point(at, step_slots, time_range.step, now, arrived)
        points.append(point)
    return points


def count_last_hour(session: Session, administrator: Administrator) -> ActivityCounts:
    """Return the tenant's activity in the last 60 minutes."""
    administrator.require(Permission.EVENTS_READ)
    since = database_now(session) - timedelta(hours=1)
    total = ActivityCounts()
    for slot in read_history(session, administrator.tenant_id, span_seconds=MINUTE, since=since):
        total.add(slot.counts)
    return total


def percentile_ms(delivered: Sequence[int], share: float) -> float | None:
    """Return a latency percentile as the upper bound of its histogram bucket, or None if empty.

    The last bucket has no bound, so twice the previous bound is used.

    Args:
        delivered: The number of deliveries in each bucket.
        share: The percentile, from 0 to 1.
    """
    total = sum(delivered)
    if not total:
        return None
    target, passed = share * total, 0
    for number, count in enumerate(delivered):
        if count and passed + count >= target:
            return (
                LATENCY_BUCKETS_MS[number]
                if number < len(LATENCY_BUCKETS_MS)
                else 2 * LATENCY_BUCKETS_MS[-1]
            )
        passed += count
    raise AssertionError


def _began_within(session: Session, tenant_id: bytes, since: datetime) -> bool:
    """Return whether the tenant's first inbox was created at or after `since`."""
    # Ids sort by creation time, so the index finds the first inbox directly.
    lowest = (
        select(inbox.c.recipient_id)
        .where(inbox.c.tenant_id == tenant_id)
        .order_by(inbox.c.recipient_id)
        .limit(1)
        .scalar_subquery()
    )
    first = session.connection().execute(
        select(principal.c.created_at).where(principal.c.principal_id == lowest)
    )
    created_at = first.scalar()
    return created_at is not None and created_at >= since


def _build_point(
    at: datetime,
    slots: Sequence[HistorySlot],
    step: timedelta,
    now: datetime,
    previous_arrived: int | None,
) -> tuple[ChartPoint, int | None]:
    minutes = min(step, max(now - at, timedelta(minutes=1))) / timedelta(minutes=1)
    counts = ActivityCounts()
    for slot in slots:
        counts.add(slot.counts)
    snapshots = [slot.snapshot for slot in slots if slot.snapshot is not None]
    last = snapshots[-1] if snapshots else None
    arrived = None if last is None or previous_arrived is None else last.arrived - previous_arrived
    if arrived is not None and not 0 <= arrived < MAX_ARRIVALS:
        arrived = None
    percentiles = [percentile_ms(counts.delivered, share) for share in (0.5, 0.95, 0.99)]
    point = ChartPoint(
        at=at,
        pending=None if last is None else last.pending,
        oldest_pending_seconds=max((s.oldest_pending_seconds for s in snapshots), default=None),
        claimed=None if last is None else last.claimed,
        quarantined=None if last is None else last.quarantined,
        arrivals=None if arrived is None else arrived / minutes,
        completions=sum(counts.delivered) / minutes if slots else None,
        newly_quarantined=counts.newly_quarantined,
        lease_expirations=counts.lease_expirations,
        p50_ms=percentiles[0],
        p95_ms=percentiles[1],
        p99_ms=percentiles[2],
    )
    return point, previous_arrived if last is None else last.arrived
