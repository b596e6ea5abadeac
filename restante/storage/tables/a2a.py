"""Tables for the tasks of the Agent2Agent (A2A) endpoints.

A task can span several events, and an event loses its payload when it is completed. A task
therefore keeps its own copy of its messages. `restante.a2a.retention` prunes all three tables.
"""

from __future__ import annotations

from sqlalchemy import Boolean, Column, Index, Integer

from restante.storage import types

# One task that a caller has given to an agent.
a2a_task = types.define_table(
    "restante_a2a_task",
    Column("task_id", types.Id, primary_key=True),
    Column("tenant_id", types.Id, nullable=False),
    Column("agent_id", types.Id, nullable=False),
    Column("caller_id", types.Id, nullable=False),
    Column("project_id", types.Id, nullable=False),
    # The contextId in UTF-8, and its hash.
    Column("context_id", types.Blob, nullable=False),
    Column("context_hash", types.Hash, nullable=False),
    # The state, time and number of the latest status entry.
    Column("state", types.ascii_text(32), nullable=False),
    Column("status_at", types.Instant, nullable=False),
    Column("status_number", types.Number, nullable=False),
    # The number of the latest entry of any kind.
    Column("last_number", types.Number, nullable=False),
    # The number of the caller's messages, and the size of all entries. Both are limited.
    Column("message_count", Integer, nullable=False),
    Column("stored_bytes", Integer, nullable=False),
    # When the task ended or asked for input. NULL while one of its events is pending or claimed.
    Column("idle_since", types.Instant, nullable=True),
    # Lists a caller's tasks with one agent.
    Index(None, "caller_id", "agent_id", "status_at", "task_id"),
    # Lists a caller's tasks in one context.
    Index(None, "caller_id", "context_hash"),
    # Finds a tenant's tasks.
    Index(None, "tenant_id"),
    # Finds tasks to prune.
    Index(None, "idle_since"),
)

# One step of a task: a message from the caller, a status or an artifact. It never changes.
a2a_entry = types.define_table(
    "restante_a2a_entry",
    Column("task_id", types.Id, primary_key=True),
    Column("number", types.Number, primary_key=True, autoincrement=False),
    # "message", "status" or "artifact".
    Column("kind", types.ascii_text(8), nullable=False),
    Column("created_at", types.Instant, nullable=False),
    # The state of a status.
    Column("state", types.ascii_text(32), nullable=True),
    # The hash of an artifact's id. A later artifact with the same id replaces this one.
    Column("artifact_hash", types.Hash, nullable=True),
    # The JSON of the message or artifact. For a status, it is the agent's message or NULL.
    Column("body", types.Blob, nullable=True),
)

# One message from a caller, and the event that carries it to the agent.
a2a_message = types.define_table(
    "restante_a2a_message",
    Column("event_id", types.Id, primary_key=True),
    Column("task_id", types.Id, nullable=False),
    # The hash of the caller, the agent and the messageId.
    Column("key_hash", types.Hash, nullable=False, unique=True),
    # Detects a messageId that is reused for a different message.
    Column("body_hash", types.Hash, nullable=False),
    # Whether the task still follows the event.
    Column("is_open", Boolean, nullable=False),
    # Finds a task's events.
    Index(None, "task_id"),
)
