"""Which events were read, and the escalation of those that stay unread."""

from __future__ import annotations

from sqlalchemy import Boolean, Column, Index, Table

from restante.storage.base import TABLE_OPTIONS, Id, Instant, Number, metadata

# A range of one project's events that the agent was shown (inbox/read_marks.py).
read_mark = Table(
    "restante_read_mark",
    metadata,
    Column("recipient_id", Id, primary_key=True),
    Column("project_id", Id, primary_key=True),
    Column("open_only", Boolean, primary_key=True),
    Column("through_sequence", Number, primary_key=True, autoincrement=False),
    Column("after_sequence", Number, nullable=False),
    Column("read_at", Instant, nullable=False),
    Column("prune_at", Instant, nullable=False),
    Index(None, "prune_at"),
    **TABLE_OPTIONS,
)

# Up to here an inbox was looked through for a project's unread events: none is looked at twice.
unread_mark = Table(
    "restante_unread_mark",
    metadata,
    Column("recipient_id", Id, primary_key=True),
    Column("project_id", Id, primary_key=True),
    Column("sequence_number", Number, nullable=False),
    **TABLE_OPTIONS,
)

# One row an event, once. Without an agent it is for the operators.
unread_escalation = Table(
    "restante_unread_escalation",
    metadata,
    Column("event_id", Id, primary_key=True),
    Column("tenant_id", Id, nullable=False),
    Column("project_id", Id, nullable=False),
    Column("recipient_id", Id, nullable=False),
    Column("created_at", Instant, nullable=False),
    Column("escalated_to", Id, nullable=True),
    Column("escalation_event_id", Id, nullable=True),
    Index(None, "tenant_id", "event_id"),
    Index(None, "created_at"),
    **TABLE_OPTIONS,
)
