"""Store each inbox's latest sampled depth, and its depth for every half hour of the last day.

Empty inboxes have no rows. The sampler writes all inbox rows before the tenant's snapshot (see
`tenant_history`). So the newest slot that has a tenant snapshot is complete, and an inbox without a
row in that slot was empty.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import bindparam, delete, select
from sqlalchemy.orm import Session

from restante.stats.depths import InboxDepth
from restante.stats.tenant_history import (
    HALF_HOUR,
    MINUTE,
    DepthSnapshot,
    read_history,
    slot_start,
    upsert,
)
from restante.storage.clock import database_now
from restante.storage.tables.stats import inbox_depth, inbox_history, tenant_history

SLOT = timedelta(seconds=HALF_HOUR)
SLOTS = 48
RETENTION = timedelta(hours=25)
MAX_SAMPLE_AGE = timedelta(minutes=10)
"""With 100,000 inboxes, a healthy sampler reaches each one only every few minutes."""
_DEPTH_COLUMNS = ("pending", "scheduled", "claimed", "quarantined", "oldest_at")


def write_depth_history(session: Session, at: datetime, depths: Sequence[InboxDepth]) -> int:
    """Record the depths in the history slot of `at`, and return the number of changed rows."""
    if not depths:
        return 0
    slot = slot_start(at, HALF_HOUR)
    stored = {
        row.recipient_id: tuple(getattr(row, name) for name in _DEPTH_COLUMNS)
        for row in session.connection().execute(
            _IN_SLOT, {"slot": slot, "recipients": [depth.recipient_id for depth in depths]}
        )
    }
    rows = []
    for depth in depths:
        values = {name: getattr(depth, name) for name in _DEPTH_COLUMNS}
        previous = stored.get(depth.recipient_id)
        if (
            any(values.values())
            if previous is None
            else previous != tuple(values[name] for name in _DEPTH_COLUMNS)
        ):
            slot_columns = {"slot_at": slot, "expires_at": slot + RETENTION}
            rows.append({"recipient_id": depth.recipient_id, **slot_columns, **values})
    if rows:
        upsert(session, inbox_history, rows, replaced=_DEPTH_COLUMNS)
    return len(rows)


def latest_slot(session: Session, tenant_id: bytes) -> datetime | None:
    """Return the half-hour slot of the tenant's newest sample, if any."""
    found: datetime | None = (
        session.connection().execute(_LATEST_SLOT, {"tenant": tenant_id}).scalar_one_or_none()
    )
    return found


def load_fresh_depths(
    session: Session, tenant_id: bytes, recipient_ids: Sequence[bytes], now: datetime
) -> Mapping[bytes, Any]:
    """Return the inboxes' history rows by id, or nothing if no sample is within MAX_SAMPLE_AGE."""
    values = {"tenant": tenant_id, "since": now - MAX_SAMPLE_AGE}
    minute = session.connection().execute(_LATEST_FRESH_MINUTE, values).scalar()
    if minute is None:
        return {}
    slot = slot_start(minute, HALF_HOUR)
    rows = session.connection().execute(_IN_SLOT, {"slot": slot, "recipients": list(recipient_ids)})
    return {row.recipient_id: row for row in rows}


def load_fresh_snapshot(session: Session, tenant_id: bytes, now: datetime) -> DepthSnapshot | None:
    """Return the tenant's latest snapshot, if there is one within MAX_SAMPLE_AGE."""
    slots = read_history(session, tenant_id, span_seconds=MINUTE, since=now - MAX_SAMPLE_AGE)
    return next((slot.snapshot for slot in reversed(slots) if slot.snapshot is not None), None)


def load_pending_history(
    session: Session, tenant_id: bytes, recipient_ids: Sequence[bytes]
) -> Mapping[bytes, Sequence[int | None]]:
    """Return each inbox's pending count for every half hour of the last day, oldest first.

    A count is None if no sample was taken in that half hour.
    """
    first = slot_start(database_now(session), HALF_HOUR) - (SLOTS - 1) * SLOT
    sampled_slots = {
        slot.at
        for slot in read_history(session, tenant_id, span_seconds=HALF_HOUR, since=first)
        if slot.snapshot is not None
    }
    rows = session.connection().execute(
        _PENDING_SINCE, {"recipients": list(recipient_ids), "first": first}
    )
    stored = {(row.recipient_id, row.slot_at): row.pending for row in rows}
    slots = [first + number * SLOT for number in range(SLOTS)]
    return {
        id_: [stored.get((id_, slot), 0 if slot in sampled_slots else None) for slot in slots]
        for id_ in recipient_ids
    }


_HISTORY_FOR_RECIPIENTS = inbox_history.c.recipient_id.in_(bindparam("recipients", expanding=True))
_IN_SLOT = select(inbox_history).where(
    _HISTORY_FOR_RECIPIENTS, inbox_history.c.slot_at == bindparam("slot")
)
_PENDING_SINCE = select(
    inbox_history.c.recipient_id, inbox_history.c.slot_at, inbox_history.c.pending
).where(_HISTORY_FOR_RECIPIENTS, inbox_history.c.slot_at >= bindparam("first"))
_LATEST_FRESH_MINUTE = (
    select(tenant_history.c.slot_at)
    .where(
        tenant_history.c.tenant_id == bindparam("tenant"),
        tenant_history.c.span_seconds == MINUTE,
        tenant_history.c.slot_at > bindparam("since", type_=tenant_history.c.slot_at.type),
        tenant_history.c.pending.is_not(None),
    )
    .order_by(tenant_history.c.slot_at.desc())
    .limit(1)
)
_LATEST_SLOT = (
    select(tenant_history.c.slot_at)
    .where(
        tenant_history.c.tenant_id == bindparam("tenant"),
        tenant_history.c.span_seconds == HALF_HOUR,
        tenant_history.c.pending.is_not(None),
    )
    .order_by(tenant_history.c.slot_at.desc())
    .limit(1)
)


def write_latest_depths(session: Session, depths: Sequence[InboxDepth]) -> int:
    """Update the latest depths and delete those of empty inboxes. Return the rows changed."""
    if not depths:
        return 0
    ids = {"recipients": [depth.recipient_id for depth in depths]}
    stored = {
        row.recipient_id: tuple(getattr(row, name) for name in _DEPTH_COLUMNS)
        for row in session.connection().execute(_SELECT_DEPTHS, ids)
    }
    rows, emptied = [], []
    for depth in depths:
        values = {name: getattr(depth, name) for name in _DEPTH_COLUMNS}
        previous = stored.get(depth.recipient_id)
        if not any(values.values()):
            emptied += [] if previous is None else [depth.recipient_id]
        elif previous != tuple(values.values()):
            key_columns = {"recipient_id": depth.recipient_id, "tenant_id": depth.tenant_id}
            # Each of the two has its own limit, so the larger one says how full the inbox is.
            unsettled = max(depth.pending, depth.scheduled)
            rows.append({**key_columns, **values, "unsettled": unsettled})
    if rows:
        upsert(session, inbox_depth, rows, replaced=(*_DEPTH_COLUMNS, "unsettled"))
    if emptied:
        session.connection().execute(_DELETE_DEPTHS, {"recipients": emptied})
    return len(rows) + len(emptied)


_DEPTH_FOR_RECIPIENTS = inbox_depth.c.recipient_id.in_(bindparam("recipients", expanding=True))
_SELECT_DEPTHS = select(inbox_depth).where(_DEPTH_FOR_RECIPIENTS)
_DELETE_DEPTHS = delete(inbox_depth).where(_DEPTH_FOR_RECIPIENTS)
