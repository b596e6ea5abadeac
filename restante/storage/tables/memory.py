"""Tables for the key-value memory of agents."""

from __future__ import annotations

from sqlalchemy import CheckConstraint, Column, Index, Integer, String, Table

from restante.storage.base import (
    TABLE_OPTIONS,
    Blob,
    Hash,
    Id,
    Instant,
    Number,
    ascii_text,
    metadata,
)

# One agent that has memory. Writers lock this row to assign revisions.
agent_memory = Table(
    "restante_agent_memory",
    metadata,
    Column("agent_id", Id, primary_key=True),
    Column("tenant_id", Id, nullable=False),
    # The last revision that was assigned.
    Column("memory_revision", Number, nullable=False),
    # Smaller revisions get a 410 response. Pruning commits a new value before it deletes
    # tombstones.
    Column("oldest_revision", Number, nullable=False, server_default="0"),
    CheckConstraint("oldest_revision <= memory_revision", name="oldest_revision_in_range"),
    **TABLE_OPTIONS,
)

# One key and its value, or a tombstone for a deleted key.
memory_entry = Table(
    "restante_memory_entry",
    metadata,
    Column("agent_id", Id, primary_key=True),
    Column("project_id", Id, primary_key=True),
    Column("key_hash", Hash, primary_key=True),
    Column("entry_key", String(200), nullable=False),
    # The revision of the last write, which is also the entry's version. Revisions are never reused.
    Column("revision", Number, nullable=False),
    # The JSON exactly as it was received. SQL NULL marks a tombstone and differs from JSON null.
    Column("value", Blob, nullable=True),
    Column("value_bytes", Integer, nullable=False),
    Column("updated_at", Instant, nullable=False),
    Column("deleted_at", Instant, nullable=True),
    Column("writer", ascii_text(64), nullable=False),
    CheckConstraint("(value IS NULL) = (deleted_at IS NOT NULL)", name="tombstone_has_no_value"),
    # Lists the changes since a revision.
    Index(None, "agent_id", "revision"),
    # Finds the live keys of a project.
    Index(None, "agent_id", "project_id", "deleted_at"),
    # Finds tombstones to prune.
    Index(None, "deleted_at"),
    **TABLE_OPTIONS,
)
