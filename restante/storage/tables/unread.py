"""Tables that record which events were read, and which unread events were escalated."""

from __future__ import annotations

from sqlalchemy import Boolean, Column, Index, Table

from restante.storage.base import TABLE_OPTIONS, Id, Instant, Number, metadata

# A range of one project's events that the agent was shown: after after_sequence, up to and
# including through_sequence.
read_mark = Table(
    "restante_read_mark",
    metadata,
    Column("recipient_id", Id, primary_key=True),
    Column("project_id", Id, primary_key=True),
    # The page left out finished events (status=open).
    Column("open_only", Boolean, primary_key=True),
    Column("through_sequence", Number, primary_key=True, autoincrement=False),
    Column("after_sequence", Number, nullable=False),
    Column("read_at", Instant, nullable=False),
    Column("prune_at", Instant, nullable=False),
    # Finds rows to prune.
    Index(None, "prune_at"),
    **TABLE_OPTIONS,
)

# How far the escalation job has scanned one project of an inbox, so that it checks each event once.
unread_mark = Table(
    "restante_unread_mark",
    metadata,
    Column("recipient_id", Id, primary_key=True),
    Column("project_id", Id, primary_key=True),
    Column("sequence_number", Number, nullable=False),
    **TABLE_OPTIONS,
)

# One event that was escalated because it stayed unread.
unread_escalation = Table(
    "restante_unread_escalation",
    metadata,
    Column("event_id", Id, primary_key=True),
    Column("tenant_id", Id, nullable=False),
    Column("project_id", Id, nullable=False),
    Column("recipient_id", Id, nullable=False),
    Column("created_at", Instant, nullable=False),
    # The agent that was notified, or NULL for the operators.
    Column("escalated_to", Id, nullable=True),
    Column("escalation_event_id", Id, nullable=True),
    # Lists a tenant's escalations.
    Index(None, "tenant_id", "event_id"),
    # Finds rows to prune.
    Index(None, "created_at"),
    **TABLE_OPTIONS,
)
