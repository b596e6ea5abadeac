"""Models for sampled statistics."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated

from sqlalchemy import (
    Float,
    Index,
)
from sqlalchemy.orm import Mapped, mapped_column

from restante.models.base import Model
from restante.models.types import Id, Number, ascii_text

ALL_PROJECTS_ID = bytes(16)
"""The `project_id` of the rows that hold a tenant's totals."""
USAGE_COLUMNS = ("cost_usd", "input_tokens", "output_tokens")
"""The counters that come from the fields of these names in run reports."""
COUNTER_COLUMNS = (
    "arrived",
    "completed",
    "failed_attempts",
    "lease_expirations",
    "newly_quarantined",
    "webhook_errors",
    "expired",
    *USAGE_COLUMNS,
)
"""The columns that every process adds to. `stats.counters.ActivityCounts` describes them."""
LATENCY_COLUMNS = tuple(f"latency_{number}" for number in range(17))
"""A histogram of the time from creation to completion. See `stats.counters`."""


Count = Annotated[int, mapped_column(Number, server_default="0")]
Amount = Annotated[float, mapped_column(Float(53), server_default="0")]
"""A sum of numbers that agents choose. An integer could overflow, and fail every tenant's write."""


class HistoryColumns:
    """The depth and the counters of one time slot."""

    expires_at: Mapped[datetime]
    sampled_at: Mapped[datetime | None]
    """When the depth in this row was measured. NULL if the row holds only counters."""
    oldest_at: Mapped[datetime | None]
    """When the oldest pending event became available."""
    pending: Mapped[Count]
    scheduled: Mapped[Count]
    claimed: Mapped[Count]
    quarantined: Mapped[Count]
    arrived: Mapped[Count]
    completed: Mapped[Count]
    failed_attempts: Mapped[Count]
    lease_expirations: Mapped[Count]
    newly_quarantined: Mapped[Count]
    webhook_errors: Mapped[Count]
    expired: Mapped[Count] = mapped_column(sort_order=2)
    cost_usd: Mapped[Amount] = mapped_column(sort_order=3)
    input_tokens: Mapped[Amount] = mapped_column(sort_order=3)
    output_tokens: Mapped[Amount] = mapped_column(sort_order=3)


class Sample(Model):
    """One sampled value for the metrics."""

    __tablename__ = "restante_sample"

    sampled_at: Mapped[datetime] = mapped_column(primary_key=True)
    scope: Mapped[str] = mapped_column(ascii_text(40), primary_key=True)
    """"all", a tenant id or an agent id."""
    measure: Mapped[str] = mapped_column(ascii_text(48), primary_key=True)
    amount: Mapped[float] = mapped_column(Float(53))


class TenantHistory(HistoryColumns, Model):
    """The depth and the counters of a tenant or of one project, in one time slot.

    `stats.slots` defines the slots' lengths and how long they are kept.
    """

    __tablename__ = "restante_tenant_history"

    tenant_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    project_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    span_seconds: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    slot_at: Mapped[datetime] = mapped_column(primary_key=True)
    latency_0: Mapped[Count] = mapped_column(sort_order=1)
    latency_1: Mapped[Count] = mapped_column(sort_order=1)
    latency_2: Mapped[Count] = mapped_column(sort_order=1)
    latency_3: Mapped[Count] = mapped_column(sort_order=1)
    latency_4: Mapped[Count] = mapped_column(sort_order=1)
    latency_5: Mapped[Count] = mapped_column(sort_order=1)
    latency_6: Mapped[Count] = mapped_column(sort_order=1)
    latency_7: Mapped[Count] = mapped_column(sort_order=1)
    latency_8: Mapped[Count] = mapped_column(sort_order=1)
    latency_9: Mapped[Count] = mapped_column(sort_order=1)
    latency_10: Mapped[Count] = mapped_column(sort_order=1)
    latency_11: Mapped[Count] = mapped_column(sort_order=1)
    latency_12: Mapped[Count] = mapped_column(sort_order=1)
    latency_13: Mapped[Count] = mapped_column(sort_order=1)
    latency_14: Mapped[Count] = mapped_column(sort_order=1)
    latency_15: Mapped[Count] = mapped_column(sort_order=1)
    latency_16: Mapped[Count] = mapped_column(sort_order=1)

    __table_args__ = (
        # Finds rows to prune.
        Index(None, "expires_at"),
    )


class InboxHistory(HistoryColumns, Model):
    """The same for one project of an inbox. An inbox that is empty and idle has no rows."""

    __tablename__ = "restante_inbox_history"

    recipient_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    span_seconds: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    slot_at: Mapped[datetime] = mapped_column(primary_key=True)
    project_id: Mapped[bytes] = mapped_column(Id, primary_key=True)

    __table_args__ = (
        # Finds rows to prune.
        Index(None, "expires_at"),
        # Finds the inboxes in which events have expired.
        Index(None, "span_seconds", "expired"),
    )


class InboxProgress(Model):
    """When an agent last handled an event, and what it has missed since (see `stats.progress`)."""

    __tablename__ = "restante_inbox_progress"

    recipient_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    tenant_id: Mapped[bytes] = mapped_column(Id)
    handled_at: Mapped[datetime | None]
    missed_since: Mapped[datetime | None]
    missed_at: Mapped[datetime | None]
    expired_at: Mapped[datetime | None]
    dismissed_at: Mapped[datetime | None]
    """Set while the alert about expired events is hidden (see restante/dismissals.py)."""

    __table_args__ = (
        # Finds the inboxes whose agents have missed events.
        Index(None, "missed_at"),
    )


class ArrivalMark(Model):
    """The last event of an inbox that the history counts as arrived."""

    __tablename__ = "restante_arrival_mark"

    recipient_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    sequence_number: Mapped[int] = mapped_column(Number)
