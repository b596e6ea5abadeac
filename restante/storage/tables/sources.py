"""Tables for inbound webhooks: sources, their secrets and their delivery counts."""

from __future__ import annotations

from sqlalchemy import Boolean, Column, Index, String, Text, UniqueConstraint

from restante.storage import types

# One URL at which a provider, such as GitHub, delivers webhooks.
source = types.define_table(
    "restante_source",
    Column("source_id", types.Id, primary_key=True),
    Column("tenant_id", types.Id, nullable=False),
    Column("name", String(190), nullable=False),
    Column("project_id", types.Id, nullable=False),
    # A JSON list of public agent ids.
    Column("recipients", Text, nullable=False),
    Column("scheme", types.ascii_text(32), nullable=False),
    # A JSON list of event type patterns. NULL means every type.
    Column("types", Text, nullable=True),
    Column("ordering_key_pointer", String(500), nullable=True),
    Column("include_own_messages", Boolean, nullable=False, server_default="0"),
    Column("created_at", types.Instant, nullable=False),
    Column("updated_at", types.Instant, nullable=False),
    # A JSON list of event type patterns. NULL means none.
    Column("supersede_types", Text, nullable=True),
    Column("signature_header", String(500), nullable=True),
    Column("type_from", String(500), nullable=True),
    Column("id_from", String(500), nullable=True),
    Column("title_from", String(500), nullable=True),
    Column("allow_loops", Boolean, nullable=False, server_default="0"),
    # Also lists a tenant's sources.
    UniqueConstraint("tenant_id", "name"),
)

# One secret that verifies a source's deliveries. A source has several during a rotation.
source_secret = types.define_table(
    "restante_source_secret",
    Column("secret_id", types.Id, primary_key=True),
    Column("source_id", types.Id, nullable=False),
    Column("secret_encrypted", types.Blob, nullable=False),
    # NULL for the current secret.
    Column("expires_at", types.Instant, nullable=True),
    # Loads a source's secrets.
    Index(None, "source_id"),
    # Finds old secrets to prune.
    Index(None, "expires_at"),
)

# How many of a source's deliveries had one outcome. The rows are created and deleted with the
# source, so no request can add one.
source_count = types.define_table(
    "restante_source_count",
    Column("source_id", types.Id, primary_key=True),
    Column("outcome", types.ascii_text(16), primary_key=True),
    Column("deliveries", types.Number, nullable=False, server_default="0"),
    Column("last_at", types.Instant, nullable=True),
    # The event type of the last delivery, or the error with which it was refused.
    Column("last_detail", String(500), nullable=True),
)
