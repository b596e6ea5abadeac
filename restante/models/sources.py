"""Models for webhook sources: sources, their secrets and their delivery counts."""

from __future__ import annotations

from datetime import datetime

from sqlalchemy import (
    ForeignKey,
    Index,
    String,
    Text,
    UniqueConstraint,
)
from sqlalchemy.orm import Mapped, mapped_column

from restante.models.base import Model
from restante.models.types import Blob, Id, Number, ascii_text


class Source(Model):
    """One URL at which a provider, such as GitHub, delivers webhooks."""

    __tablename__ = "restante_source"

    source_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    tenant_id: Mapped[bytes] = mapped_column(Id, ForeignKey("restante_tenant.tenant_id"))
    name: Mapped[str] = mapped_column(String(190))
    project_id: Mapped[bytes] = mapped_column(
        Id, ForeignKey("restante_project.project_id"), index=True
    )
    recipients: Mapped[str] = mapped_column(Text)
    """A JSON list of public agent ids."""
    scheme: Mapped[str] = mapped_column(ascii_text(32))
    types: Mapped[str | None] = mapped_column(Text)
    """A JSON list of event type patterns. NULL means every type."""
    ordering_key_pointer: Mapped[str | None] = mapped_column(String(500))
    include_own_messages: Mapped[bool] = mapped_column(server_default="0")
    created_at: Mapped[datetime]
    updated_at: Mapped[datetime]
    supersede_types: Mapped[str | None] = mapped_column(Text)
    """A JSON list of event type patterns. NULL means none."""
    signature_header: Mapped[str | None] = mapped_column(String(500))
    type_from: Mapped[str | None] = mapped_column(String(500))
    id_from: Mapped[str | None] = mapped_column(String(500))
    title_from: Mapped[str | None] = mapped_column(String(500))
    allow_loops: Mapped[bool] = mapped_column(server_default="0")

    __table_args__ = (
        # Also lists a tenant's sources.
        UniqueConstraint("tenant_id", "name"),
    )


class SourceSecret(Model):
    """One secret that verifies a source's deliveries. A source has several during a rotation."""

    __tablename__ = "restante_source_secret"

    secret_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    source_id: Mapped[bytes] = mapped_column(Id, ForeignKey("restante_source.source_id"))
    secret_encrypted: Mapped[bytes] = mapped_column(Blob)
    expires_at: Mapped[datetime | None]
    """NULL for the current secret."""

    __table_args__ = (
        # Loads a source's secrets.
        Index(None, "source_id"),
        # Finds old secrets to prune.
        Index(None, "expires_at"),
    )


class SourceCount(Model):
    """How many of a source's deliveries had one outcome.

    The rows are created and deleted with the source, so no request can add one.
    """

    __tablename__ = "restante_source_count"

    source_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    outcome: Mapped[str] = mapped_column(ascii_text(16), primary_key=True)
    deliveries: Mapped[int] = mapped_column(Number, server_default="0")
    last_at: Mapped[datetime | None]
    last_detail: Mapped[str | None] = mapped_column(String(500))
    """The event type of the last delivery, or the error with which it was refused."""
