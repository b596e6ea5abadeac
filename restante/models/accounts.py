"""Models for tenants, their projects, and their agents and services."""

from __future__ import annotations

from datetime import datetime

from sqlalchemy import (
    CheckConstraint,
    ForeignKey,
    Index,
    String,
    Text,
    UniqueConstraint,
)
from sqlalchemy.orm import Mapped, mapped_column

from restante.models.base import Model
from restante.models.types import Id, ascii_text


class Tenant(Model):
    """One tenant. Tenants cannot see each other's data."""

    __tablename__ = "restante_tenant"

    tenant_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    name: Mapped[str] = mapped_column(String(190), unique=True)
    require_signatures: Mapped[bool]
    allowed_origins: Mapped[str | None] = mapped_column(Text)
    """The browser origins that may call the API (CORS)."""
    max_pending: Mapped[int | None]
    """The tenant's own limit of pending events across all of its inboxes."""
    created_at: Mapped[datetime]
    redacted_paths: Mapped[str | None] = mapped_column(Text)
    """JSON: the parts of payloads that are hidden from operators."""
    projects_revision: Mapped[bytes | None] = mapped_column(Id)
    """Gets a new value when a project is created or changed, which invalidates cached projects."""
    protocols: Mapped[str] = mapped_column(ascii_text(32), server_default="mcp a2a")
    """The agent protocols that are turned on, separated by spaces."""
    status: Mapped[str] = mapped_column(ascii_text(12), server_default="active")
    status_changed_at: Mapped[datetime | None]
    checklist_dismissed_at: Mapped[datetime | None]
    """When the first-run checklist was dismissed."""

    __table_args__ = (
        CheckConstraint("status IN ('active', 'suspended', 'deleting')", name="status"),
    )


class Project(Model):
    """One project of a tenant."""

    __tablename__ = "restante_project"

    project_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    tenant_id: Mapped[bytes] = mapped_column(Id, ForeignKey("restante_tenant.tenant_id"))
    slug: Mapped[str] = mapped_column(ascii_text(64))
    on_quarantine: Mapped[str] = mapped_column(ascii_text(8), server_default="skip")
    """Whether a quarantined event blocks its ordering key or is skipped."""
    created_at: Mapped[datetime]
    max_hops: Mapped[int] = mapped_column(server_default="50")
    """An event with more hops starts in quarantine."""
    keep_payload_seconds: Mapped[int] = mapped_column(server_default="0")
    """How long members can still read the payload of a completed event."""
    max_attempts: Mapped[int | None]
    """The default attempts of new events. NULL means the server's setting."""
    backoff: Mapped[str | None] = mapped_column(ascii_text(128))
    """JSON: their default `base_seconds` and `max_seconds`. NULL means the default delays."""

    __table_args__ = (UniqueConstraint("tenant_id", "slug"),)


class Client(Model):
    """One API client: an agent or a service."""

    __tablename__ = "restante_principal"

    principal_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    tenant_id: Mapped[bytes] = mapped_column(Id, ForeignKey("restante_tenant.tenant_id"))
    kind: Mapped[str] = mapped_column(ascii_text(8))
    """"agent" or "service"."""
    name: Mapped[str] = mapped_column(String(190))
    status: Mapped[str] = mapped_column(ascii_text(8), server_default="active")
    created_at: Mapped[datetime]
    capabilities: Mapped[str | None] = mapped_column(Text)
    """This column and the following ones apply only to agents."""
    description: Mapped[str | None] = mapped_column(Text)
    paused: Mapped[bool] = mapped_column(server_default="0")
    a2a: Mapped[bool] = mapped_column(server_default="0")
    """Whether the agent is served at /a2a/{agent_id}."""
    max_in_flight: Mapped[int | None]
    max_pending: Mapped[int | None]
    max_claims_per_hour: Mapped[int | None]
    """The next two columns are used only while this limit is set (see accounts/throttle.py)."""
    claims_in_hour: Mapped[int] = mapped_column(server_default="0")
    claim_hour_ends_at: Mapped[datetime | None]
    answered_by_people: Mapped[bool] = mapped_column(server_default="0")
    """Whether the agent has rows in restante_answerer. Every API request reads this column."""

    __table_args__ = (
        UniqueConstraint("tenant_id", "kind", "name"),
        # Finds the agents whose hour is over.
        Index(None, "claim_hour_ends_at"),
        # Finds the agents that have their own limit.
        Index(None, "tenant_id", "max_pending"),
        # Finds disabled and paused clients.
        Index(None, "tenant_id", "kind", "status", "paused"),
    )


class GrantedScope(Model):
    """One scope that a client may request."""

    __tablename__ = "restante_granted_scope"

    principal_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    scope: Mapped[str] = mapped_column(ascii_text(96), primary_key=True)

    __table_args__ = (
        # Finds the clients that have a scope.
        Index(None, "scope"),
    )
