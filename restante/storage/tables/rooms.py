"""Tables for rooms, their members and their posts."""

from __future__ import annotations

from sqlalchemy import Column, Index, String, Table

from restante.storage.base import TABLE_OPTIONS, Blob, Id, Instant, Number, ascii_text, metadata

# One room. Writers lock this row to number their posts.
room = Table(
    "restante_room",
    metadata,
    Column("room_id", Id, primary_key=True),
    Column("tenant_id", Id, nullable=False),
    Column("project_id", Id, nullable=False),
    Column("name", String(190), nullable=False),
    Column("created_by", ascii_text(64), nullable=False),
    Column("created_at", Instant, nullable=False),
    # The number of the latest post.
    Column("last_number", Number, nullable=False, server_default="0"),
    # Lists a tenant's rooms.
    Index(None, "tenant_id", "room_id"),
    **TABLE_OPTIONS,
)

# One agent's membership of a room.
room_member = Table(
    "restante_room_member",
    metadata,
    Column("room_id", Id, primary_key=True),
    Column("agent_id", Id, primary_key=True),
    Column("joined_at", Instant, nullable=False),
    # The agent has read the posts up to this number.
    Column("read_number", Number, nullable=False, server_default="0"),
    # Lists an agent's rooms.
    Index(None, "agent_id", "room_id"),
    **TABLE_OPTIONS,
)

# One post in a room.
room_post = Table(
    "restante_room_post",
    metadata,
    Column("room_id", Id, primary_key=True),
    Column("number", Number, primary_key=True, autoincrement=False),
    Column("post_id", Id, nullable=False, unique=True),
    Column("author", ascii_text(64), nullable=False),
    # The JSON exactly as it was received.
    Column("content", Blob, nullable=False),
    # Indexed for pruning.
    Column("created_at", Instant, nullable=False, index=True),
    **TABLE_OPTIONS,
)
