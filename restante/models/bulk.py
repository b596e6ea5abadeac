"""Models for bulk jobs, which redrive, discard, cancel or erase many events."""

from __future__ import annotations

from datetime import datetime

from sqlalchemy import (
    CheckConstraint,
    Index,
    String,
    Text,
)
from sqlalchemy.orm import Mapped, mapped_column

from restante.models.base import Model
from restante.models.types import Blob, Id, Number, ascii_text


class BulkJob(Model):
    """One bulk job and its progress."""

    __tablename__ = "restante_bulk_job"

    job_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    tenant_id: Mapped[bytes] = mapped_column(Id)
    action: Mapped[str] = mapped_column(ascii_text(16))
    """redrive, discard, amend, cancel or erase."""
    state: Mapped[str] = mapped_column(ascii_text(16))
    """running, completed or cancelled."""
    reason: Mapped[str] = mapped_column(Text)
    actor_kind: Mapped[str] = mapped_column(ascii_text(16))
    actor_id: Mapped[str | None] = mapped_column(String(190))
    forced: Mapped[bool] = mapped_column(default=0)
    """Also include the events counted in later_settled and beyond_dedup_horizon."""
    stagger_ms: Mapped[int] = mapped_column(Number, default=0)
    """The pause between two events."""
    amended_payload: Mapped[bytes | None] = mapped_column(Blob)
    """For amend: the payload of the corrected event."""
    matched: Mapped[int] = mapped_column(default=0)
    """The next four columns describe the selection when the job was created."""
    later_settled: Mapped[int] = mapped_column(default=0)
    """Events whose ordering key has later events that are already settled."""
    beyond_dedup_horizon: Mapped[int] = mapped_column(default=0)
    """Events so old that their agent may no longer recognise them as duplicates."""
    capped: Mapped[bool] = mapped_column(default=0)
    """More events matched than one job can take."""
    total: Mapped[int] = mapped_column(default=0)
    done: Mapped[int] = mapped_column(default=0)
    skipped: Mapped[int] = mapped_column(default=0)
    """Events to which the action could no longer be applied."""
    created_at: Mapped[datetime]
    finished_at: Mapped[datetime | None] = mapped_column(index=True)
    """Indexed for pruning."""
    due_at: Mapped[datetime | None]
    """When a worker should next take the job: the next event's time, or the end of a worker's
    lease.
    """
    canary: Mapped[bool] = mapped_column(server_default="0")
    """A canary job tries one event (canary_id) first, and waits until it is completed."""
    canary_id: Mapped[bytes | None] = mapped_column(Id)
    canary_sent_at: Mapped[datetime | None]
    resumed_at: Mapped[datetime | None]
    """When the job stopped waiting for the canary and went on with the other events."""
    stop_reason: Mapped[str | None] = mapped_column(ascii_text(16))
    """Why the canary stopped the job (runner.StopReason)."""
    needs_attention: Mapped[bool] = mapped_column(server_default="0")
    """The canary stopped the job, and nobody has continued or dismissed it."""
    continued_as: Mapped[bytes | None] = mapped_column(Id)
    """The job that took over the remaining events."""
    agent_id: Mapped[bytes | None] = mapped_column(Id)
    """For a job on a removed agent, which has no rows in bulk_job_item: the agent, and its progress.
    """
    position: Mapped[str | None] = mapped_column(ascii_text(128))

    __table_args__ = (
        CheckConstraint("(state = 'running') = (finished_at IS NULL)", name="finished_has_time"),
        CheckConstraint("(state = 'running') = (due_at IS NOT NULL)", name="running_has_timer"),
        # Finds jobs to run.
        Index(None, "due_at"),
        # Lists a tenant's jobs.
        Index(None, "tenant_id", "job_id"),
        # Finds a tenant's stopped jobs.
        Index(None, "tenant_id", "needs_attention", "job_id"),
    )


class BulkJobItem(Model):
    """One event that a job still has to process, or that a stopped redrive did not reach."""

    __tablename__ = "restante_bulk_job_item"

    job_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    ordinal: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    event_id: Mapped[bytes] = mapped_column(Id)
