"""Store and read the history of each tenant, in total and for each project.

Every sample writes the tenant's total row, which thereby records when samples were taken. It writes
a project's row only if the project has open events.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from sqlalchemy import bindparam, select
from sqlalchemy.orm import Session

from restante.models.stats import ALL_PROJECTS_ID, COUNTER_COLUMNS, LATENCY_COLUMNS, TenantHistory
from restante.reporting.stats.counters import ActivityCounts
from restante.reporting.stats.depths import EMPTY, Depth, InboxDepth, sum_depths
from restante.reporting.stats.slots import (
    RETENTION_BY_SPAN,
    slot_columns,
    upsert,
)


@dataclass(frozen=True, slots=True)
class DepthSample:
    """A depth, and the time at which it was measured."""

    at: datetime
    depth: Depth


@dataclass(frozen=True, slots=True)
class HistorySlot:
    """A period of history that starts `at`. `sample` is its last sample, if one was taken."""

    at: datetime
    sample: DepthSample | None
    counts: ActivityCounts


def write_tenant_depths(
    session: Session, at: datetime, tenant_ids: Iterable[bytes], inboxes: Iterable[InboxDepth]
) -> None:
    """Record a sample in the history of these tenants. `inboxes` may omit the empty ones."""
    parts: defaultdict[tuple[bytes, bytes], list[Depth]] = defaultdict(list)
    parts.update({(tenant_id, ALL_PROJECTS_ID): [] for tenant_id in tenant_ids})
    for inbox in inboxes:
        parts[inbox.tenant_id, ALL_PROJECTS_ID].append(inbox.total)
        for project_id, depth in inbox.projects.items():
            parts[inbox.tenant_id, project_id].append(depth)
    slots = [slot_columns(at, span_seconds) for span_seconds in RETENTION_BY_SPAN]
    rows = []
    for (tenant_id, project_id), depths in parts.items():
        values = {"tenant_id": tenant_id, "project_id": project_id, "sampled_at": at}
        values |= sum_depths(depths)._asdict()
        rows += [values | slot for slot in slots]
    upsert(session, TenantHistory.__table__, rows, replaced=("sampled_at", *Depth._fields))


def read_tenant_history(
    session: Session,
    tenant_id: bytes,
    *,
    span_seconds: int,
    since: datetime,
    project_id: bytes | None = None,
) -> list[HistorySlot]:
    """Return the slots of a tenant or one project, oldest first. Slots without data are omitted."""
    values = {"tenant": tenant_id, "span": span_seconds, "since": since}
    rows = session.execute(_SLOTS, {**values, "project": project_id or ALL_PROJECTS_ID})
    slots = {row.slot_at: _slot_from_row(row) for row in rows}
    if project_id is not None:
        sample_times = read_sample_times(session, tenant_id, span_seconds=span_seconds, since=since)
        for at, sampled_at in sample_times.items():
            slot = slots.get(at) or HistorySlot(at, None, ActivityCounts())
            # A project that the slot's last sample did not write was empty by then.
            if slot.sample is None or slot.sample.at < sampled_at:
                slots[at] = HistorySlot(at, DepthSample(sampled_at, EMPTY), slot.counts)
    return [slots[at] for at in sorted(slots)]


def read_sample_times(
    session: Session, tenant_id: bytes, *, span_seconds: int, since: datetime
) -> dict[datetime, datetime]:
    """Return the time of the last sample in each slot that has one, by the slot's start."""
    values = {"tenant": tenant_id, "project": ALL_PROJECTS_ID, "span": span_seconds, "since": since}
    return {row.slot_at: row.sampled_at for row in session.execute(_SAMPLE_TIMES, values)}


def _slot_from_row(row: Any) -> HistorySlot:
    values = row._mapping  # noqa: SLF001 - This is SQLAlchemy's public name.
    counts = ActivityCounts(
        **{name: values[name] for name in COUNTER_COLUMNS},
        latencies=[values[name] for name in LATENCY_COLUMNS],
    )
    sample = None if row.sampled_at is None else DepthSample(row.sampled_at, Depth.from_row(row))
    return HistorySlot(row.slot_at, sample, counts)


_SLOTS = select(TenantHistory.__table__).where(
    TenantHistory.tenant_id == bindparam("tenant"),
    TenantHistory.project_id == bindparam("project"),
    TenantHistory.span_seconds == bindparam("span"),
    TenantHistory.slot_at >= bindparam("since"),
)
_SAMPLE_TIMES = _SLOTS.with_only_columns(TenantHistory.slot_at, TenantHistory.sampled_at).where(
    TenantHistory.sampled_at.is_not(None)
)
