"""Tables for inbound webhooks: sources, their secrets and their delivery counts."""

from __future__ import annotations

from sqlalchemy import Column, Index, String, Table, Text, UniqueConstraint

from restante.storage.types import TABLE_OPTIONS, Blob, Id, Instant, Number, ascii_text, metadata

# One URL at which a provider, such as GitHub, delivers webhooks.
source = Table(
    "restante_source",
    metadata,
    Column("source_id", Id, primary_key=True),
    Column("tenant_id", Id, nullable=False),
    Column("name", String(190), nullable=False),
    Column("project_id", Id, nullable=False),
    # A JSON list of public agent ids.
    Column("recipients", Text, nullable=False),
    Column("scheme", ascii_text(32), nullable=False),
    # A JSON list of event type patterns. NULL means every type.
    Column("types", Text, nullable=True),
    Column("ordering_key_pointer", String(500), nullable=True),
    Column("created_at", Instant, nullable=False),
    Column("updated_at", Instant, nullable=False),
    # Also lists a tenant's sources.
    UniqueConstraint("tenant_id", "name"),
    **TABLE_OPTIONS,
)

# One secret that verifies a source's deliveries. A source has several during a rotation.
source_secret = Table(
    "restante_source_secret",
    metadata,
    Column("secret_id", Id, primary_key=True),
    Column("source_id", Id, nullable=False),
    Column("secret_encrypted", Blob, nullable=False),
    # NULL for the current secret.
    Column("expires_at", Instant, nullable=True),
    # Loads a source's secrets.
    Index(None, "source_id"),
    # Finds old secrets to prune.
    Index(None, "expires_at"),
    **TABLE_OPTIONS,
)

# How many of a source's deliveries had one outcome. The rows are created and deleted with the
# source, so no request can add one.
source_count = Table(
    "restante_source_count",
    metadata,
    Column("source_id", Id, primary_key=True),
    Column("outcome", ascii_text(16), primary_key=True),
    Column("deliveries", Number, nullable=False, server_default="0"),
    Column("last_at", Instant, nullable=True),
    # The event type of the last delivery, or the error with which it was refused.
    Column("last_detail", String(500), nullable=True),
    **TABLE_OPTIONS,
)
