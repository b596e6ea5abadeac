"""Models for bulk jobs, which redrive, discard, cancel or erase many events."""

from __future__ import annotations

from datetime import datetime
from enum import StrEnum

from sqlalchemy import (
    CheckConstraint,
    Index,
    String,
    Text,
)
from sqlalchemy.orm import Mapped, mapped_column

from restante.ids import Prefix, encode_id
from restante.models.base import Model, Resource
from restante.models.types import Blob, Id, ascii_text, enum_text


class BulkAction(StrEnum):
    """The action that a job applies to each event."""

    REDRIVE = "redrive"
    DISCARD = "discard"
    AMEND = "amend"
    CANCEL = "cancel"
    ERASE = "erase"


class JobState(StrEnum):
    """The state of a bulk job."""

    RUNNING = "running"
    COMPLETED = "completed"
    CANCELLED = "cancelled"


class StopReason(StrEnum):
    """The reason why a job stopped after its canary."""

    FAILED = "canary_failed"
    LATE = "canary_late"


class BulkJob(Resource):
    """One bulk job and its progress."""

    __tablename__ = "restante_bulk_job"
    prefix = Prefix.JOB

    job_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    tenant_id: Mapped[bytes] = mapped_column(Id)
    action: Mapped[BulkAction] = mapped_column(enum_text(BulkAction, 16))
    state: Mapped[JobState] = mapped_column(enum_text(JobState, 16))
    reason: Mapped[str] = mapped_column(Text)
    actor_kind: Mapped[str] = mapped_column(ascii_text(16))
    actor_id: Mapped[str | None] = mapped_column(String(190))
    forced: Mapped[bool] = mapped_column(default=False)
    """Also include the events counted in later_settled and beyond_dedup_horizon."""
    amended_payload: Mapped[bytes | None] = mapped_column(
        Blob, deferred=True, deferred_raiseload=True
    )
    """For amend: the payload of the corrected event."""
    matched: Mapped[int] = mapped_column(default=0)
    """The next four columns describe the selection when the job was created."""
    later_settled: Mapped[int] = mapped_column(default=0)
    """Events whose ordering key has later events that are already settled."""
    beyond_dedup_horizon: Mapped[int] = mapped_column(default=0)
    """Events so old that their agent may no longer recognise them as duplicates."""
    capped: Mapped[bool] = mapped_column(default=False)
    """More events matched than one job can take."""
    total: Mapped[int] = mapped_column(default=0)
    done: Mapped[int] = mapped_column(default=0)
    skipped: Mapped[int] = mapped_column(default=0)
    """Events to which the action could no longer be applied."""
    created_at: Mapped[datetime]
    finished_at: Mapped[datetime | None] = mapped_column(index=True)
    """Indexed for pruning."""
    due_at: Mapped[datetime | None]
    """When a worker should next take the job, such as at the end of a lease."""
    canary: Mapped[bool] = mapped_column(default=False, server_default="0")
    """A canary job tries one event (canary_id) first, and waits until it is completed."""
    canary_id: Mapped[bytes | None] = mapped_column(Id)
    canary_sent_at: Mapped[datetime | None]
    resumed_at: Mapped[datetime | None]
    """When the job stopped waiting for the canary and went on with the other events."""
    stop_reason: Mapped[StopReason | None] = mapped_column(enum_text(StopReason, 16))
    """Why the canary stopped the job."""
    needs_attention: Mapped[bool] = mapped_column(default=False, server_default="0")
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

    @property
    def remaining(self) -> int:
        """The number of events that the job has not reached."""
        return self.total - self.done - self.skipped

    @property
    def awaits_canary(self) -> bool:
        """Whether the job has sent its canary and waits for the agent to complete it."""
        is_running = self.state is JobState.RUNNING
        return is_running and self.canary_id is not None and self.resumed_at is None

    @property
    def can_be_stopped(self) -> bool:
        """Whether a member may stop the job. Nothing else would end a removed agent's events."""
        return self.action is not BulkAction.CANCEL or self.agent_id is None

    @property
    def continued_as_public_id(self) -> str | None:
        """The `job_…` id of the job that took over the remaining events, if any."""
        return None if self.continued_as is None else encode_id(Prefix.JOB, self.continued_as)

    @property
    def agent_public_id(self) -> str | None:
        """The `agt_…` id of the removed agent that the job works on, if any."""
        return None if self.agent_id is None else encode_id(Prefix.AGENT, self.agent_id)

    @property
    def canary_event_id(self) -> str | None:
        """The `evt_…` id of the canary event, if any."""
        return None if self.canary_id is None else encode_id(Prefix.EVENT, self.canary_id)


class BulkJobItem(Model):
    """One event that a job still has to process, or that a stopped redrive did not reach."""

    __tablename__ = "restante_bulk_job_item"

    job_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    ordinal: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    event_id: Mapped[bytes] = mapped_column(Id)
