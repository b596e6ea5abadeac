"""Models for the tasks of the Agent2Agent (A2A) endpoints.

A task can span several events, and an event loses its payload when it is completed. A task
therefore keeps its own copy of its messages. `restante.a2a.retention` prunes all three tables.
"""

from __future__ import annotations

from datetime import datetime

from sqlalchemy import (
    Index,
)
from sqlalchemy.orm import Mapped, mapped_column

from restante.models.base import Model
from restante.models.types import Blob, Hash, Id, Number, ascii_text


class A2ATask(Model):
    """One task that a caller has given to an agent."""

    __tablename__ = "restante_a2a_task"

    task_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    tenant_id: Mapped[bytes] = mapped_column(Id)
    agent_id: Mapped[bytes] = mapped_column(Id)
    caller_id: Mapped[bytes] = mapped_column(Id)
    project_id: Mapped[bytes] = mapped_column(Id)
    context_id: Mapped[bytes] = mapped_column(Blob)
    """The contextId in UTF-8, and its hash."""
    context_hash: Mapped[bytes] = mapped_column(Hash)
    state: Mapped[str] = mapped_column(ascii_text(32))
    """The state, time and number of the latest status entry."""
    status_at: Mapped[datetime]
    status_number: Mapped[int] = mapped_column(Number)
    last_number: Mapped[int] = mapped_column(Number)
    """The number of the latest entry of any kind."""
    message_count: Mapped[int]
    """The number of the caller's messages, and the size of all entries. Both are limited."""
    stored_bytes: Mapped[int]
    idle_since: Mapped[datetime | None]
    """When the task ended or asked for input.

    NULL while one of its events is pending or claimed.
    """

    __table_args__ = (
        # Lists a caller's tasks with one agent.
        Index(None, "caller_id", "agent_id", "status_at", "task_id"),
        # Lists a caller's tasks in one context.
        Index(None, "caller_id", "context_hash"),
        # Finds a tenant's tasks.
        Index(None, "tenant_id"),
        # Finds tasks to prune.
        Index(None, "idle_since"),
    )


class A2AEntry(Model):
    """One step of a task: a message from the caller, a status or an artifact. It never changes."""

    __tablename__ = "restante_a2a_entry"

    task_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    number: Mapped[int] = mapped_column(Number, primary_key=True, autoincrement=False)
    kind: Mapped[str] = mapped_column(ascii_text(8))
    """"message", "status" or "artifact"."""
    created_at: Mapped[datetime]
    state: Mapped[str | None] = mapped_column(ascii_text(32))
    """The state of a status."""
    artifact_hash: Mapped[bytes | None] = mapped_column(Hash)
    """The hash of an artifact's id. A later artifact with the same id replaces this one."""
    body: Mapped[bytes | None] = mapped_column(Blob)
    """The JSON of the message or artifact. For a status, it is the agent's message or NULL."""


class A2AMessage(Model):
    """One message from a caller, and the event that carries it to the agent."""

    __tablename__ = "restante_a2a_message"

    event_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    task_id: Mapped[bytes] = mapped_column(Id)
    key_hash: Mapped[bytes] = mapped_column(Hash, unique=True)
    """The hash of the caller, the agent and the messageId."""
    body_hash: Mapped[bytes] = mapped_column(Hash)
    """Detects a messageId that is reused for a different message."""
    is_open: Mapped[bool]
    """Whether the task still follows the event."""

    __table_args__ = (
        # Finds a task's events.
        Index(None, "task_id"),
    )
