"""The table that lets a new event find older events with the same supersedes_key."""

from __future__ import annotations

from sqlalchemy import Column, Index, Table

from restante.storage.base import TABLE_OPTIONS, Hash, Id, Instant, metadata

# One event that was published with a supersedes_key. Lock the inbox's row to use these rows. A row
# may outlive its event.
supersede_key = Table(
    "restante_supersede_key",
    metadata,
    Column("recipient_id", Id, primary_key=True),
    Column("project_id", Id, primary_key=True),
    Column("key_hash", Hash, primary_key=True),
    Column("event_id", Id, primary_key=True),
    # The hash of the event's ordering key, whose row must be locked before the event's.
    Column("ordering_hash", Hash, nullable=True),
    Column("created_at", Instant, nullable=False),
    # Finds rows to prune.
    Index(None, "created_at"),
    **TABLE_OPTIONS,
)
