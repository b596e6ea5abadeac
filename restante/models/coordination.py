"""Models for assignments, agent memory and rooms.

An assignment is work that is offered to one candidate agent after another. Memory is a key-value
store for each agent. A room has members and posts.
"""

from __future__ import annotations

from datetime import datetime
from enum import StrEnum

from sqlalchemy import (
    CheckConstraint,
    ForeignKey,
    Index,
    String,
    Text,
)
from sqlalchemy.orm import Mapped, mapped_column, relationship

from restante.ids import Prefix, encode_id
from restante.models.accounts import Project
from restante.models.base import Model, Resource
from restante.models.types import Blob, Hash, Id, Number, ascii_text, enum_text, json_list


class AssignmentState(StrEnum):
    """The state of an assignment. Redriving its event can still complete an unroutable one."""

    ASSIGNED = "assigned"
    COMPLETED = "completed"
    UNROUTABLE = "unroutable"
    CANCELLED = "cancelled"
    EXPIRED = "expired"


class RoutingPolicy(StrEnum):
    """The rule for choosing among several candidates."""

    LEAST_LOADED = "least_loaded"
    STICKY = "sticky"
    IN_ORDER = "in_order"


class Assignment(Resource):
    """One assignment and its current routing state."""

    __tablename__ = "restante_assignment"
    prefix = Prefix.ASSIGNMENT

    assignment_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    tenant_id: Mapped[bytes] = mapped_column(Id)
    project_id: Mapped[bytes] = mapped_column(Id)
    state: Mapped[AssignmentState] = mapped_column(enum_text(AssignmentState, 16))
    policy: Mapped[RoutingPolicy] = mapped_column(enum_text(RoutingPolicy, 16))
    capability: Mapped[str | None] = mapped_column(ascii_text(128))
    candidates: Mapped[tuple[str, ...] | None] = mapped_column(json_list())
    """Hexadecimal agent ids in order of preference. NULL means any suitable agent."""
    sticky_hash: Mapped[bytes | None] = mapped_column(Hash)
    """The hash of the key that sends related work to the same agent."""
    max_candidates: Mapped[int]
    unread_ms: Mapped[int | None]
    """How long an event may stay unread before the next candidate is tried."""
    created_by: Mapped[str] = mapped_column(ascii_text(64))
    envelope: Mapped[bytes] = mapped_column(Blob)
    """The envelope of the assignment's events, without their creation time."""
    payload: Mapped[bytes] = mapped_column(Blob)
    """Kept for the next candidate, and dropped when the assignment ends."""
    agent_id: Mapped[bytes | None] = mapped_column(Id)
    """The current or last agent, and the event that it received."""
    event_id: Mapped[bytes | None] = mapped_column(Id)
    failed: Mapped[int] = mapped_column(server_default="0")
    """The number of candidates whose event was quarantined."""
    result: Mapped[bytes | None] = mapped_column(Blob)
    reason: Mapped[str | None] = mapped_column(Text)
    created_at: Mapped[datetime]
    deadline_at: Mapped[datetime | None]
    ended_at: Mapped[datetime | None]
    due_at: Mapped[datetime | None]
    """When the current event will have been unread for too long.

    The event's expiry enforces the deadline.
    """
    awaited: Mapped[bool] = mapped_column(server_default="0")
    """Set once a request has waited for the assignment. Its end then writes a notification."""
    report: Mapped[str | None] = mapped_column(ascii_text(64))
    """The states, separated by spaces, for which the creator gets a delivery report."""

    project: Mapped[Project] = relationship(
        primaryjoin="foreign(Assignment.project_id) == Project.project_id",
        viewonly=True,
        lazy="raise",
        innerjoin=True,
    )

    __table_args__ = (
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

    @property
    def agent_public_id(self) -> str | None:
        """The `agt_…` id of the current or last agent, if any."""
        return None if self.agent_id is None else encode_id(Prefix.AGENT, self.agent_id)

    @property
    def event_public_id(self) -> str | None:
        """The `evt_…` id of the current or last event, if any."""
        return None if self.event_id is None else encode_id(Prefix.EVENT, self.event_id)


class AssignmentEvent(Model):
    """One event that an assignment has published.

    It leads from a finished event to its assignment.
    """

    __tablename__ = "restante_assignment_event"

    event_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    assignment_id: Mapped[bytes] = mapped_column(Id)
    agent_id: Mapped[bytes] = mapped_column(Id)

    __table_args__ = (
        # Finds the events of an assignment.
        Index(None, "assignment_id"),
    )


class AssignmentRouting(Model):
    """One routing decision, numbered within its assignment."""

    __tablename__ = "restante_assignment_routing"

    assignment_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    number: Mapped[int] = mapped_column(primary_key=True, autoincrement=False)
    at: Mapped[datetime]
    chosen: Mapped[bytes | None] = mapped_column(Id)
    """The chosen agent, or NULL if none was suitable."""
    reason: Mapped[str] = mapped_column(String(190))
    candidates: Mapped[str] = mapped_column(Text)
    """The candidates that were considered, as JSON in the format of the API."""


class AssignmentSticky(Model):
    """The agent that last received the work for a sticky key."""

    __tablename__ = "restante_assignment_sticky"

    project_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    sticky_hash: Mapped[bytes] = mapped_column(Hash, primary_key=True)
    agent_id: Mapped[bytes] = mapped_column(Id)
    last_used_at: Mapped[datetime | None] = mapped_column(index=True)
    """Indexed for pruning."""


class AgentMemory(Model):
    """One agent that has memory. Writers lock this row to assign revisions."""

    __tablename__ = "restante_agent_memory"

    agent_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    tenant_id: Mapped[bytes] = mapped_column(Id)
    memory_revision: Mapped[int] = mapped_column(Number)
    """The last revision that was assigned."""
    oldest_revision: Mapped[int] = mapped_column(Number, server_default="0")
    """Smaller revisions get a 410 response.

    Pruning commits a new value before it deletes tombstones.
    """

    __table_args__ = (
        CheckConstraint("oldest_revision <= memory_revision", name="oldest_revision_in_range"),
    )


class MemoryEntry(Model):
    """One key and its value, or a tombstone for a deleted key."""

    __tablename__ = "restante_memory_entry"

    agent_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    project_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    key_hash: Mapped[bytes] = mapped_column(Hash, primary_key=True)
    entry_key: Mapped[str] = mapped_column(String(200))
    revision: Mapped[int] = mapped_column(Number)
    """The revision of the last write, which is also the entry's version.

    Revisions are never reused.
    """
    value: Mapped[bytes | None] = mapped_column(Blob, deferred=True, deferred_raiseload=True)
    """The JSON exactly as it was received.

    SQL NULL marks a tombstone and differs from JSON null.
    """
    value_bytes: Mapped[int]
    updated_at: Mapped[datetime]
    deleted_at: Mapped[datetime | None]
    writer: Mapped[str] = mapped_column(ascii_text(64))

    project: Mapped[Project] = relationship(
        primaryjoin="foreign(MemoryEntry.project_id) == Project.project_id",
        viewonly=True,
        lazy="raise",
        innerjoin=True,
    )

    __table_args__ = (
        CheckConstraint(
            "(value IS NULL) = (deleted_at IS NOT NULL)", name="tombstone_has_no_value"
        ),
        # Lists the changes since a revision.
        Index(None, "agent_id", "revision"),
        # Finds the live keys of a project.
        Index(None, "agent_id", "project_id", "deleted_at"),
        # Finds tombstones to prune.
        Index(None, "deleted_at"),
    )


class Room(Resource):
    """One room. Writers lock this row to number their posts."""

    __tablename__ = "restante_room"
    prefix = Prefix.ROOM

    room_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    tenant_id: Mapped[bytes] = mapped_column(Id, ForeignKey("restante_tenant.tenant_id"))
    project_id: Mapped[bytes] = mapped_column(
        Id, ForeignKey("restante_project.project_id"), index=True
    )
    name: Mapped[str] = mapped_column(String(190))
    created_by: Mapped[str] = mapped_column(ascii_text(64))
    created_at: Mapped[datetime]
    last_number: Mapped[int] = mapped_column(Number, default=0, server_default="0")
    """The number of the latest post."""
    skips: Mapped[str | None] = mapped_column(Text)
    """The numbers that restores have skipped. See restante/storage/numbering.py."""
    empty_since: Mapped[datetime | None] = mapped_column(index=True)
    """Since when the room has had no members. Indexed for pruning."""

    project: Mapped[Project] = relationship(lazy="raise", innerjoin=True)

    __table_args__ = (
        # Lists a tenant's rooms.
        Index(None, "tenant_id", "room_id"),
    )


class RoomMember(Model):
    """One agent's membership of a room."""

    __tablename__ = "restante_room_member"

    room_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    agent_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    joined_at: Mapped[datetime]
    read_number: Mapped[int] = mapped_column(Number, server_default="0")
    """The agent has read the posts up to this number."""

    __table_args__ = (
        # Lists an agent's rooms.
        Index(None, "agent_id", "room_id"),
    )


class RoomPost(Model):
    """One post in a room."""

    __tablename__ = "restante_room_post"

    room_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    number: Mapped[int] = mapped_column(Number, primary_key=True, autoincrement=False)
    post_id: Mapped[bytes] = mapped_column(Id, unique=True)
    author: Mapped[str] = mapped_column(ascii_text(64))
    content: Mapped[bytes] = mapped_column(Blob)
    """The JSON exactly as it was received."""
    created_at: Mapped[datetime] = mapped_column(index=True)
    """Indexed for pruning."""
