"""Store and read the history of each inbox, for each project.

A depth is written when it changes, and once in every quarter of an hour unless it is zero. So within
a quarter of an hour the last written depth still holds, and an inbox without a row was empty.

The sampler writes all inbox rows before the tenant's (see `tenant_history`). A slot is therefore
complete if the tenant has a sample in it, and a gap otherwise.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import make_dataclass
from datetime import datetime
from typing import Any

from sqlalchemy import bindparam, select
from sqlalchemy.orm import Session

from restante.models.stats import COUNTER_COLUMNS, InboxHistory
from restante.reporting.stats.counters import sum_counters
from restante.reporting.stats.depths import EMPTY, Depth, InboxDepth, sum_depths
from restante.reporting.stats.slots import (
    QUARTER_HOUR,
    RETENTION_BY_SPAN,
    TWO_HOURS,
    slot_columns,
    slot_start,
    upsert,
)
from restante.reporting.stats.tenant_history import (
    DepthSample,
    HistorySlot,
    read_sample_times,
)
from restante.storage.statements import CompiledStatement


def write_depth_history(session: Session, at: datetime, inboxes: Sequence[InboxDepth]) -> int:
    """Record a sample that was taken `at`. Return the number of depths that had to be written."""
    values = {"slot": slot_start(at, TWO_HOURS), "recipients": [i.recipient_id for i in inboxes]}
    stored = {
        (row.recipient_id, row.project_id): row for row in session.execute(_LAST_WRITTEN, values)
    }
    measured = {
        (inbox.recipient_id, project_id): depth
        for inbox in inboxes
        for project_id, depth in inbox.projects.items()
    }
    quarter = slot_start(at, QUARTER_HOUR)
    changed = []
    for key in measured.keys() | stored.keys():
        depth, row = measured.get(key, EMPTY), stored.get(key)
        is_changed = row is None or Depth.from_row(row) != depth
        if is_changed or (depth != EMPTY and stored[key].sampled_at < quarter):
            changed.append({"recipient_id": key[0], "project_id": key[1], **depth._asdict()})
    slots = [slot_columns(at, span) | {"sampled_at": at} for span in RETENTION_BY_SPAN]
    rows = [depth_columns | slot for depth_columns in changed for slot in slots]
    upsert(session, InboxHistory.__table__, rows, replaced=("sampled_at", *Depth._fields))
    return len(changed)


def read_inbox_history(
    session: Session,
    tenant_id: bytes,
    recipient_id: bytes,
    *,
    span_seconds: int,
    since: datetime,
    project_id: bytes | None = None,
) -> list[HistorySlot]:
    """Return the slots of an inbox or one of its projects, oldest first.

    Slots in which nothing was sampled or counted are omitted.
    """
    values = {
        "recipient": recipient_id,
        "span": span_seconds,
        "since": slot_start(since, QUARTER_HOUR),
    }
    rows_by_slot: defaultdict[datetime, list[Any]] = defaultdict(list)
    for row in _SLOTS.rows(session, values):
        if project_id in (None, row.project_id):
            rows_by_slot[row.slot_at].append(row)
    sample_times = read_sample_times(session, tenant_id, span_seconds=span_seconds, since=since)
    depths_by_quarter: defaultdict[datetime, dict[bytes, Depth]] = defaultdict(dict)
    slots = []
    for at in sorted(rows_by_slot.keys() | sample_times.keys()):
        rows, depths = rows_by_slot[at], depths_by_quarter[slot_start(at, QUARTER_HOUR)]
        depths.update({row.project_id: Depth.from_row(row) for row in rows if row.sampled_at})
        if at >= since:
            sampled_at = sample_times.get(at)
            sample = DepthSample(sampled_at, sum_depths(depths.values())) if sampled_at else None
            slots.append(HistorySlot(at, sample, sum_counters(rows)))
    return slots


_SLOT_FIELDS = ("slot_at", "project_id", "sampled_at", *Depth._fields, *COUNTER_COLUMNS)
_SLOTS: CompiledStatement[Any] = CompiledStatement(
    select(*InboxHistory.__table__.c[_SLOT_FIELDS]).where(
        InboxHistory.recipient_id == bindparam("recipient"),
        InboxHistory.span_seconds == bindparam("span"),
        InboxHistory.slot_at >= bindparam("since"),
    ),
    make_dataclass("SlotRow", _SLOT_FIELDS, slots=True),
)
_LAST_WRITTEN = select(InboxHistory.__table__).where(
    InboxHistory.recipient_id.in_(bindparam("recipients", expanding=True)),
    InboxHistory.span_seconds == TWO_HOURS,
    InboxHistory.slot_at == bindparam("slot"),
    InboxHistory.sampled_at.is_not(None),
)
