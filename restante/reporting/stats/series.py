"""Aggregate the history of a tenant, a project or an inbox into evenly spaced chart points."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.models.accounts import Client
from restante.models.inbox import Inbox
from restante.permissions.roles import Permission
from restante.reporting.stats.counters import ActivityCounts, sum_counters
from restante.reporting.stats.depths import EMPTY
from restante.reporting.stats.inbox_history import read_inbox_history
from restante.reporting.stats.slots import MINUTE, QUARTER_HOUR, TWO_HOURS, slot_start
from restante.reporting.stats.tenant_history import DepthSample, HistorySlot, read_tenant_history
from restante.storage.clock import database_now
from restante.storage.remembered import remembered

_NOTHING = ActivityCounts()


@dataclass(frozen=True, slots=True)
class TimeRange:
    """A chart's time range: the slot size to read, the total length and the step between points."""

    label: str
    span_seconds: int
    length: timedelta
    step: timedelta


RANGES = {
    "1h": TimeRange("1 h", MINUTE, timedelta(hours=1), timedelta(minutes=1)),
    "6h": TimeRange("6 h", MINUTE, timedelta(hours=6), timedelta(minutes=10)),
    "24h": TimeRange("24 h", QUARTER_HOUR, timedelta(hours=24), timedelta(minutes=30)),
    "7d": TimeRange("7 d", TWO_HOURS, timedelta(days=7), timedelta(hours=4)),
    "30d": TimeRange("30 d", TWO_HOURS, timedelta(days=30), timedelta(days=1)),
}
"""The ranges by name. Each has at most 60 steps, because every step is a table row in the page."""


@dataclass(frozen=True, slots=True)
class HistoryScope:
    """The part of a tenant to chart: everything, or one agent, or one project, or both."""

    agent: Client | None = None
    project_id: bytes | None = None


@dataclass(frozen=True, slots=True)
class ChartPoint:
    """One step of a chart, which starts `at`.

    Attributes:
        sample: The step's last sample, or None if no sample was taken.
        counts: What happened during the step, or None if nothing was sampled or counted.
    """

    at: datetime
    sample: DepthSample | None
    counts: ActivityCounts | None


def load_series(
    session: Session, admin: AdminCaller, time_range: TimeRange, scope: HistoryScope
) -> list[ChartPoint]:
    """Return the points of a time range, oldest first. The last step may still be in progress.

    If the history begins within the range, so do the points. Without any history, the list is
    empty.
    """
    now, step = database_now(session), time_range.step
    last = slot_start(now, int(step.total_seconds()))
    first = last - time_range.length + step
    if not (slots := [s for s in _read_range(session, admin, scope, time_range) if s.at >= first]):
        return []
    steps: dict[datetime, list[HistorySlot]] = {}
    for slot in slots:
        steps.setdefault(slot_start(slot.at, int(step.total_seconds())), []).append(slot)
    began_at = _find_start(session, admin, scope)
    start = slot_start(began_at or first, int(step.total_seconds()))
    start = min(start, next((slot.at for slot in slots if _has_events(slot)), start))
    first = max(first, slot_start(start, int(step.total_seconds())))
    # The current step has no sample during its first seconds. That is not a gap.
    count = (last - first) // step
    if last in steps:
        count += 1
    times = [first + number * step for number in range(count)]
    return [_build_point(at, steps.get(at, ())) for at in times]


def choose_range(session: Session, admin: AdminCaller, scope: HistoryScope) -> str:
    """Return the name of the shortest range that holds the scope's history, up to 24 hours."""
    now = database_now(session)
    slots = _read_range(session, admin, scope, RANGES["24h"])
    first_active = next((slot.at for slot in slots if _has_events(slot)), now)
    return next((name for name in ("1h", "6h") if now - first_active <= RANGES[name].length), "24h")


@remembered
def _read_range(
    session: Session, admin: AdminCaller, scope: HistoryScope, time_range: TimeRange
) -> list[HistorySlot]:
    since = database_now(session) - time_range.length
    return read_slots(session, admin, scope, time_range.span_seconds, since)


def read_slots(
    session: Session,
    admin: AdminCaller,
    scope: HistoryScope,
    span_seconds: int,
    since: datetime,
) -> list[HistorySlot]:
    """Return the scope's history slots of one length, oldest first. Empty slots are omitted."""
    admin.require(Permission.EVENTS_READ)
    tenant_id, project_id = admin.tenant_id, scope.project_id
    if scope.agent is None:
        return read_tenant_history(
            session, tenant_id, span_seconds=span_seconds, since=since, project_id=project_id
        )
    return read_inbox_history(
        session,
        tenant_id,
        scope.agent.id,
        span_seconds=span_seconds,
        since=since,
        project_id=project_id,
    )


def sum_counts(periods: Sequence[HistorySlot] | Sequence[ChartPoint]) -> ActivityCounts:
    """Return the total counts of several periods."""
    counts = [period.counts for period in periods if period.counts is not None]
    latencies = zip(_NOTHING.latencies, *(each.latencies for each in counts), strict=True)
    return sum_counters(counts, latencies=list(map(sum, latencies)))


def _build_point(at: datetime, slots: Sequence[HistorySlot]) -> ChartPoint:
    sample = next((slot.sample for slot in reversed(slots) if slot.sample is not None), None)
    return ChartPoint(at, sample, sum_counts(slots) if slots else None)


def _has_events(slot: HistorySlot) -> bool:
    has_depth = slot.sample is not None and slot.sample.depth != EMPTY
    return has_depth or slot.counts != _NOTHING


def _find_start(session: Session, admin: AdminCaller, scope: HistoryScope) -> datetime | None:
    """Return when the scope's agent, or else the tenant's first agent, was created."""
    if scope.agent is not None:
        return scope.agent.created_at
    # Ids sort by creation time, so the index finds the first inbox directly.
    lowest = (
        select(Inbox.recipient_id)
        .filter_by(tenant_id=admin.tenant_id)
        .order_by(Inbox.recipient_id)
        .limit(1)
        .scalar_subquery()
    )
    query = select(Client.created_at).filter_by(principal_id=lowest)
    return session.execute(query).scalar_one_or_none()
