"""The table of schedules, which publish an event at the times that a cron expression gives."""

from __future__ import annotations

from sqlalchemy import (
    Boolean,
    CheckConstraint,
    Column,
    Index,
    Integer,
    String,
    UniqueConstraint,
)

from restante.storage import types

# One schedule. The table does not grow with time: an occurrence only updates its schedule's row,
# and deleting a schedule deletes the row.
schedule = types.define_table(
    "restante_schedule",
    Column("schedule_id", types.Id, primary_key=True),
    Column("tenant_id", types.Id, nullable=False),
    Column("project_id", types.Id, nullable=False),
    # The public id of the agent or service that is the producer of the events.
    Column("created_by", types.ascii_text(64), nullable=False),
    Column("created_at", types.Instant, nullable=False),
    Column("name", String(190), nullable=False),
    Column("cron", types.ascii_text(255), nullable=False),
    Column("timezone", types.ascii_text(64), nullable=False),
    # Whether an occurrence supersedes the earlier ones.
    Column("coalesces", Boolean, nullable=False),
    Column("event_type", String(128), nullable=False),
    # JSON: the recipients and the other fields of the publication (see schedules/template.py).
    Column("event_fields", types.Blob, nullable=False),
    # The JSON exactly as it was received.
    Column("payload", types.Blob, nullable=False),
    # About how many bytes an occurrence writes. It limits the occurrences per transaction.
    Column("occurrence_bytes", Integer, nullable=False),
    # The earliest occurrence that is not published yet. NULL means that the schedule is paused.
    Column("next_at", types.Instant, nullable=True),
    # When to try to publish it. This is later than next_at after a failed attempt or an update.
    Column("due_at", types.Instant, nullable=True),
    Column("last_published_at", types.Instant, nullable=True),
    # Set if the schedule paused itself.
    Column("paused_reason", String(500), nullable=True),
    # Set after a failed attempt, until the occurrence is published.
    Column("delayed_reason", String(500), nullable=True),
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
