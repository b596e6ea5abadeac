"""Tables for assignments, agent memory and rooms.

An assignment is work that is offered to one candidate agent after another. Memory is a key-value
store for each agent. A room has members and posts.
"""

from __future__ import annotations

from sqlalchemy import Boolean, CheckConstraint, Column, Index, Integer, String, Text

from restante.storage import types

# One assignment and its current routing state.
assignment = types.define_table(
    "restante_assignment",
    Column("assignment_id", types.Id, primary_key=True),
    Column("tenant_id", types.Id, nullable=False),
    Column("project_id", types.Id, nullable=False),
    Column("state", types.ascii_text(16), nullable=False),
    Column("policy", types.ascii_text(16), nullable=False),
    Column("capability", types.ascii_text(128), nullable=True),
    # A JSON list of agent ids in order of preference. NULL means any suitable agent.
    Column("candidates", Text, nullable=True),
    # The hash of the key that sends related work to the same agent.
    Column("sticky_hash", types.Hash, nullable=True),
    Column("max_candidates", Integer, nullable=False),
    # How long an event may stay unread before the next candidate is tried.
    Column("unread_ms", Integer, nullable=True),
    Column("created_by", types.ascii_text(64), nullable=False),
    # The envelope of the assignment's events, without their creation time.
    Column("envelope", types.Blob, nullable=False),
    # Kept for the next candidate, and dropped when the assignment ends.
    Column("payload", types.Blob, nullable=False),
    # The current or last agent, and the event that it received.
    Column("agent_id", types.Id, nullable=True),
    Column("event_id", types.Id, nullable=True),
    # The number of candidates whose event was quarantined.
    Column("failed", Integer, nullable=False, server_default="0"),
    Column("result", types.Blob, nullable=True),
    Column("reason", Text, nullable=True),
    Column("created_at", types.Instant, nullable=False),
    Column("deadline_at", types.Instant, nullable=True),
    Column("ended_at", types.Instant, nullable=True),
    # When the current event will have been unread for too long. The event's expiry enforces the
    # deadline.
    Column("due_at", types.Instant, nullable=True),
    # Set once a request has waited for the assignment. Its end then writes a notification.
    Column("awaited", Boolean, nullable=False, server_default="0"),
    # The states, separated by spaces, for which the creator gets a delivery report.
    Column("report", types.ascii_text(64), nullable=True),
    CheckConstraint("state = 'assigned' OR due_at IS NULL", name="ended_has_no_timer"),
    # Finds assignments to reroute.
    Index(None, "due_at"),
    # Finds ended assignments to prune.
    Index(None, "ended_at"),
    # Lists a tenant's assignments by state.
    Index(None, "tenant_id", "state", "assignment_id"),
    # Finds an agent's open assignments.
    Index(None, "agent_id", "state"),
)

# One event that an assignment has published. It leads from a finished event to its assignment.
assignment_event = types.define_table(
    "restante_assignment_event",
    Column("event_id", types.Id, primary_key=True),
    Column("assignment_id", types.Id, nullable=False),
    Column("agent_id", types.Id, nullable=False),
    # Finds the events of an assignment.
    Index(None, "assignment_id"),
)

# One routing decision, numbered within its assignment.
assignment_routing = types.define_table(
    "restante_assignment_routing",
    Column("assignment_id", types.Id, primary_key=True),
    Column("number", Integer, primary_key=True, autoincrement=False),
    Column("at", types.Instant, nullable=False),
    # The chosen agent, or NULL if none was suitable.
    Column("chosen", types.Id, nullable=True),
    Column("reason", String(190), nullable=False),
    # The candidates that were considered, as JSON in the format of the API.
    Column("candidates", Text, nullable=False),
)

# The agent that last received the work for a sticky key.
assignment_sticky = types.define_table(
    "restante_assignment_sticky",
    Column("project_id", types.Id, primary_key=True),
    Column("sticky_hash", types.Hash, primary_key=True),
    Column("agent_id", types.Id, nullable=False),
    # Indexed for pruning.
    Column("last_used_at", types.Instant, nullable=True, index=True),
)


# One agent that has memory. Writers lock this row to assign revisions.
agent_memory = types.define_table(
    "restante_agent_memory",
    Column("agent_id", types.Id, primary_key=True),
    Column("tenant_id", types.Id, nullable=False),
    # The last revision that was assigned.
    Column("memory_revision", types.Number, nullable=False),
    # Smaller revisions get a 410 response. Pruning commits a new value before it deletes
    # tombstones.
    Column("oldest_revision", types.Number, nullable=False, server_default="0"),
    CheckConstraint("oldest_revision <= memory_revision", name="oldest_revision_in_range"),
)

# One key and its value, or a tombstone for a deleted key.
memory_entry = types.define_table(
    "restante_memory_entry",
    Column("agent_id", types.Id, primary_key=True),
    Column("project_id", types.Id, primary_key=True),
    Column("key_hash", types.Hash, primary_key=True),
    Column("entry_key", String(200), nullable=False),
    # The revision of the last write, which is also the entry's version. Revisions are never reused.
    Column("revision", types.Number, nullable=False),
    # The JSON exactly as it was received. SQL NULL marks a tombstone and differs from JSON null.
    Column("value", types.Blob, nullable=True),
    Column("value_bytes", Integer, nullable=False),
    Column("updated_at", types.Instant, nullable=False),
    Column("deleted_at", types.Instant, nullable=True),
    Column("writer", types.ascii_text(64), nullable=False),
    CheckConstraint("(value IS NULL) = (deleted_at IS NOT NULL)", name="tombstone_has_no_value"),
    # Lists the changes since a revision.
    Index(None, "agent_id", "revision"),
    # Finds the live keys of a project.
    Index(None, "agent_id", "project_id", "deleted_at"),
    # Finds tombstones to prune.
    Index(None, "deleted_at"),
)


# One room. Writers lock this row to number their posts.
room = types.define_table(
    "restante_room",
    Column("room_id", types.Id, primary_key=True),
    Column("tenant_id", types.Id, nullable=False),
    Column("project_id", types.Id, nullable=False),
    Column("name", String(190), nullable=False),
    Column("created_by", types.ascii_text(64), nullable=False),
    Column("created_at", types.Instant, nullable=False),
    # The number of the latest post.
    Column("last_number", types.Number, nullable=False, server_default="0"),
    # The numbers that restores have skipped. See restante/storage/numbering.py.
    Column("skips", Text, nullable=True),
    # Since when the room has had no members. Indexed for pruning.
    Column("empty_since", types.Instant, nullable=True, index=True),
    # Lists a tenant's rooms.
    Index(None, "tenant_id", "room_id"),
)

# One agent's membership of a room.
room_member = types.define_table(
    "restante_room_member",
    Column("room_id", types.Id, primary_key=True),
    Column("agent_id", types.Id, primary_key=True),
    Column("joined_at", types.Instant, nullable=False),
    # The agent has read the posts up to this number.
    Column("read_number", types.Number, nullable=False, server_default="0"),
    # Lists an agent's rooms.
    Index(None, "agent_id", "room_id"),
)

# One post in a room.
room_post = types.define_table(
    "restante_room_post",
    Column("room_id", types.Id, primary_key=True),
    Column("number", types.Number, primary_key=True, autoincrement=False),
    Column("post_id", types.Id, nullable=False, unique=True),
    Column("author", types.ascii_text(64), nullable=False),
    # The JSON exactly as it was received.
    Column("content", types.Blob, nullable=False),
    # Indexed for pruning.
    Column("created_at", types.Instant, nullable=False, index=True),
)
