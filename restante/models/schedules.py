"""The model of schedules, which publish an event at the times that a cron expression gives."""

from __future__ import annotations

from datetime import datetime

from sqlalchemy import (
    CheckConstraint,
    ForeignKey,
    Index,
    String,
    UniqueConstraint,
)
from sqlalchemy.orm import Mapped, mapped_column, relationship, synonym

from restante.ids import Prefix
from restante.models.accounts import Project
from restante.models.base import Resource
from restante.models.types import Blob, Id, ascii_text


class Schedule(Resource):
    """One schedule.

    The table does not grow with time: an occurrence only updates its schedule's row, and deleting a
    schedule deletes the row.
    """

    __tablename__ = "restante_schedule"
    prefix = Prefix.SCHEDULE

    schedule_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    tenant_id: Mapped[bytes] = mapped_column(Id, ForeignKey("restante_tenant.tenant_id"))
    project_id: Mapped[bytes] = mapped_column(
        Id, ForeignKey("restante_project.project_id"), index=True
    )
    created_by: Mapped[str] = mapped_column(ascii_text(64))
    """The public id of the agent, service or member that is the producer of the events."""
    created_at: Mapped[datetime]
    name: Mapped[str] = mapped_column(String(190))
    cron: Mapped[str] = mapped_column(ascii_text(255))
    timezone: Mapped[str] = mapped_column(ascii_text(64))
    coalesces: Mapped[bool] = mapped_column(default=True)
    """Whether an occurrence supersedes the earlier ones."""
    coalesce: Mapped[bool] = synonym("coalesces")
    event_type: Mapped[str] = mapped_column(String(128))
    event_fields: Mapped[bytes] = mapped_column(Blob, deferred=True, deferred_raiseload=True)
    """JSON: the recipients and the other fields of the publication (see schedules/template.py)."""
    payload: Mapped[bytes] = mapped_column(Blob, deferred=True, deferred_raiseload=True)
    """The JSON exactly as it was received."""
    occurrence_bytes: Mapped[int]
    """About how many bytes an occurrence writes. It limits the occurrences per transaction."""
    next_at: Mapped[datetime | None]
    """The earliest occurrence that is not published yet. NULL means that the schedule is paused."""
    due_at: Mapped[datetime | None]
    """When to try to publish it. This is later than next_at after a failed attempt or an update."""
    last_published_at: Mapped[datetime | None]
    paused_reason: Mapped[str | None] = mapped_column(String(500))
    """Set if the schedule paused itself."""
    delayed_reason: Mapped[str | None] = mapped_column(String(500))
    """Set after a failed attempt, until the occurrence is published."""

    project: Mapped[Project] = relationship(lazy="raise", innerjoin=True)

    __table_args__ = (
        CheckConstraint("(next_at IS NULL) = (due_at IS NULL)", name="paused_has_no_timer"),
        UniqueConstraint("created_by", "name"),
        # Finds the schedules that are due.
        Index(None, "due_at"),
        # Lists a tenant's schedules.
        Index(None, "tenant_id", "schedule_id"),
        # Finds a tenant's paused schedules.
        Index(None, "tenant_id", "next_at"),
        # Lists a creator's schedules.
        Index(None, "created_by", "schedule_id"),
    )

    @property
    def paused(self) -> bool:
        """Whether the schedule is paused."""
        return self.next_at is None

    def restart_at(self, next_at: datetime | None) -> None:
        """Continue with the occurrence at `next_at`, or pause if it is None."""
        self.next_at = self.due_at = next_at
        self.paused_reason = self.delayed_reason = None
