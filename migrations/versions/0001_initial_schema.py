"""Create the initial schema.

The tables are documented in restante/storage/tables. This file repeats their definitions, because a
migration must keep its meaning when those definitions change.
"""

from __future__ import annotations

import secrets
from datetime import UTC, datetime
from typing import Any

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects import mysql

revision = "0001"
down_revision = None

ID = sa.BINARY(16)
HASH = sa.BINARY(32)
INSTANT = sa.DateTime().with_variant(mysql.DATETIME(fsp=6), "mysql", "mariadb")
BLOB = sa.LargeBinary().with_variant(mysql.MEDIUMBLOB(), "mysql", "mariadb")
SERIAL = sa.BigInteger().with_variant(sa.Integer, "sqlite")
SEARCH_KEY = sa.VARBINARY(128).with_variant(sa.LargeBinary(), "sqlite")


def upgrade() -> None:
    create_account_tables()
    create_authentication_tables()
    create_inbox_tables()
    create_search_tables()
    create_quarantine_tables()
    create_coordination_tables()
    create_schedule_tables()
    create_a2a_tables()
    create_webhook_tables()
    create_source_tables()
    create_notification_tables()
    create_statistics_tables()
    create_audit_tables()
    create_first_incarnation()


def downgrade() -> None:
    raise NotImplementedError("Downgrading the initial schema would delete all data.")


def ascii_text(length: int) -> sa.types.TypeEngine[str]:
    exact = mysql.VARCHAR(length, charset="ascii", collation="ascii_bin")
    return sa.String(length).with_variant(exact, "mysql", "mariadb")


def create_table(name: str, *items: sa.schema.SchemaItem, **options: Any) -> None:
    """Create a table. Indexes and constraints get their names from the naming convention."""
    op.create_table(
        name,
        *items,
        mysql_engine="InnoDB",
        mysql_default_charset="utf8mb4",
        mysql_collate="utf8mb4_bin",
        **options,
    )


def create_account_tables() -> None:
    create_table(
        "restante_tenant",
        sa.Column("tenant_id", ID, primary_key=True),
        sa.Column("name", sa.String(190), nullable=False),
        sa.Column("require_signatures", sa.Boolean, nullable=False),
        sa.Column("allowed_origins", sa.Text),
        sa.Column("max_pending", sa.Integer),
        sa.Column("quota_limits", sa.Text),
        sa.Column("quota_usage", sa.Text),
        sa.Column("claims_stopped", sa.Boolean, nullable=False, server_default="0"),
        sa.Column("quota_bounds", sa.Text),
        sa.Column("created_at", INSTANT, nullable=False),
        sa.Column("redacted_paths", sa.Text),
        sa.Column("projects_revision", ID),
        sa.Column("protocols", ascii_text(32), nullable=False, server_default="mcp a2a"),
        sa.Column("status", ascii_text(12), nullable=False, server_default="active"),
        sa.Column("status_changed_at", INSTANT),
        sa.Column("checklist_dismissed_at", INSTANT),
        sa.CheckConstraint("status IN ('active', 'suspended', 'deleting')", name="status"),
        sa.UniqueConstraint("name"),
    )
    create_table(
        "restante_project",
        sa.Column("project_id", ID, primary_key=True),
        sa.Column("tenant_id", ID, nullable=False),
        sa.Column("slug", ascii_text(64), nullable=False),
        sa.Column("on_quarantine", ascii_text(8), nullable=False, server_default="skip"),
        sa.Column("created_at", INSTANT, nullable=False),
        sa.Column("unread_after_seconds", sa.Integer),
        sa.Column("unread_escalate_to", ID),
        sa.Column("max_hops", sa.Integer, nullable=False, server_default="50"),
        sa.Column("keep_payload_seconds", sa.Integer, nullable=False, server_default="0"),
        sa.Column("max_attempts", sa.Integer),
        sa.Column("backoff", ascii_text(128)),
        sa.UniqueConstraint("tenant_id", "slug"),
    )
    create_table(
        "restante_principal",
        sa.Column("principal_id", ID, primary_key=True),
        sa.Column("tenant_id", ID, nullable=False),
        sa.Column("kind", ascii_text(8), nullable=False),
        sa.Column("name", sa.String(190), nullable=False),
        sa.Column("status", ascii_text(8), nullable=False, server_default="active"),
        sa.Column("created_at", INSTANT, nullable=False),
        sa.Column("capabilities", sa.Text),
        sa.Column("description", sa.Text),
        sa.Column("paused", sa.Boolean, nullable=False, server_default="0"),
        sa.Column("a2a", sa.Boolean, nullable=False, server_default="0"),
        sa.Column("max_in_flight", sa.Integer),
        sa.Column("max_pending", sa.Integer),
        sa.Column("max_claims_per_hour", sa.Integer),
        sa.Column("claims_in_hour", sa.Integer, nullable=False, server_default="0"),
        sa.Column("claim_hour_ends_at", INSTANT),
        sa.Column("answered_by_people", sa.Boolean, nullable=False, server_default="0"),
        sa.UniqueConstraint("tenant_id", "kind", "name"),
        sa.Index(None, "claim_hour_ends_at"),
        sa.Index(None, "tenant_id", "kind", "status", "paused"),
        sa.Index(None, "tenant_id", "max_pending"),
    )
    create_table(
        "restante_granted_scope",
        sa.Column("principal_id", ID, primary_key=True),
        sa.Column("scope", ascii_text(96), primary_key=True),
        sa.Index(None, "scope"),
    )
    create_table(
        "restante_scope_template",
        sa.Column("template_id", ID, primary_key=True),
        sa.Column("tenant_id", ID, nullable=False),
        sa.Column("name", sa.String(190), nullable=False),
        sa.Column("rules", sa.Text, nullable=False),
        sa.Column("created_by", sa.String(190), nullable=False),
        sa.Column("created_at", INSTANT, nullable=False),
        sa.UniqueConstraint("tenant_id", "name"),
    )
    create_table(
        "restante_credential",
        sa.Column("credential_id", ID, primary_key=True),
        sa.Column("principal_id", ID, nullable=False),
        sa.Column("kind", ascii_text(16), nullable=False),
        sa.Column("secret_hash", HASH),
        sa.Column("public_jwk", sa.Text),
        sa.Column("created_at", INSTANT, nullable=False),
        sa.Column("revoked_at", INSTANT),
        sa.Column("parent_id", ID),
        sa.Column("expires_at", INSTANT),
        sa.Column("description", sa.String(190)),
        sa.Index(None, "expires_at"),
        sa.Index(None, "principal_id"),
    )
    create_table(
        "restante_failed_attempt",
        sa.Column("subject_hash", HASH, primary_key=True),
        sa.Column("failures", sa.Integer, nullable=False),
        sa.Column("window_started_at", INSTANT, nullable=False),
        sa.Index(None, "window_started_at"),
    )
    create_table(
        "restante_server_key",
        sa.Column("kid", ascii_text(64), primary_key=True),
        sa.Column("algorithm", ascii_text(16), nullable=False),
        sa.Column("public_jwk", sa.Text, nullable=False),
        sa.Column("private_encrypted", BLOB, nullable=False),
        sa.Column("created_at", INSTANT, nullable=False),
        sa.Column("signs_until", INSTANT),
        sa.Column("verifies_until", INSTANT),
        sa.Column("purpose", ascii_text(8), nullable=False, server_default="token"),
    )
    create_table(
        "restante_operator",
        sa.Column("operator_id", ID, primary_key=True),
        sa.Column("tenant_id", ID),
        sa.Column("email", sa.String(254), nullable=False),
        sa.Column("name", sa.String(190)),
        sa.Column("role", ascii_text(16), nullable=False),
        sa.Column("status", ascii_text(8), nullable=False, server_default="invited"),
        sa.Column("oidc_issuer", sa.String(255)),
        sa.Column("oidc_subject", sa.String(255)),
        sa.Column("oidc_hash", HASH),
        sa.Column("invited_by", ID),
        sa.Column("created_at", INSTANT, nullable=False),
        sa.Column("signed_in_at", INSTANT),
        sa.CheckConstraint("role IN ('operator', 'tenant_admin', 'platform_admin')", name="role"),
        sa.CheckConstraint("status IN ('invited', 'active', 'disabled')", name="status"),
        sa.CheckConstraint("role = 'platform_admin' OR tenant_id IS NOT NULL", name="tenant"),
        sa.UniqueConstraint("tenant_id", "email"),
        sa.UniqueConstraint("tenant_id", "oidc_hash"),
        sa.Index(None, "email"),
        sa.Index(None, "oidc_hash"),
    )
    create_table(
        "restante_member_channel",
        sa.Column("operator_id", ID, primary_key=True),
        sa.Column("format", ascii_text(8), nullable=False),
        sa.Column("destination_encrypted", BLOB, nullable=False),
        sa.Column("saved_at", INSTANT, nullable=False),
        sa.Column("history", BLOB, nullable=False),
        sa.Column("due_at", INSTANT, nullable=False),
        sa.Column("attempted_at", INSTANT),
        sa.Column("failures", sa.Integer(), nullable=False),
        sa.Column("result_at", INSTANT),
        sa.Column("error", sa.String(255)),
        sa.Index(None, "due_at"),
    )
    create_table(
        "restante_sign_in_link",
        sa.Column("link_hash", HASH, primary_key=True),
        sa.Column("purpose", ascii_text(8), nullable=False),
        sa.Column("operator_id", ID, nullable=False),
        sa.Column("issuer_id", ID, nullable=True),
        sa.Column("created_at", INSTANT, nullable=False),
        sa.Column("expires_at", INSTANT, nullable=False),
        sa.Column("used_at", INSTANT),
        sa.CheckConstraint("purpose IN ('invite', 'sign_in', 'recovery')", name="purpose"),
        sa.Index(None, "expires_at"),
        sa.Index(None, "operator_id"),
    )
    create_table(
        "restante_passkey",
        sa.Column("passkey_id", ID, primary_key=True),
        sa.Column("operator_id", ID, nullable=False),
        sa.Column("name", sa.String(64), nullable=False),
        sa.Column("rp_id", ascii_text(253), nullable=False),
        sa.Column("credential_id", BLOB, nullable=False),
        sa.Column("credential_hash", HASH, nullable=False),
        sa.Column("public_key", BLOB, nullable=False),
        sa.Column("sign_count", sa.BigInteger, nullable=False),
        sa.Column("created_at", INSTANT, nullable=False),
        sa.Column("used_at", INSTANT),
        sa.UniqueConstraint("credential_hash"),
        sa.Index(None, "operator_id"),
    )
    create_table(
        "restante_used_challenge",
        sa.Column("challenge_hash", HASH, primary_key=True),
        sa.Column("expires_at", INSTANT, nullable=False),
        sa.Index(None, "expires_at"),
    )
    create_table(
        "restante_oidc_transaction",
        sa.Column("state_hash", HASH, primary_key=True),
        sa.Column("browser_hash", HASH, nullable=False),
        sa.Column("nonce_hash", HASH, nullable=False),
        sa.Column("verifier_encrypted", BLOB, nullable=False),
        sa.Column("return_path", sa.String(512), nullable=False),
        sa.Column("link_hash", HASH),
        sa.Column("session_id", ID),
        sa.Column("created_at", INSTANT, nullable=False),
        sa.Column("expires_at", INSTANT, nullable=False),
        sa.Index(None, "expires_at"),
    )
    create_table(
        "restante_operator_session",
        sa.Column("session_id", ID, primary_key=True),
        sa.Column("token_hash", HASH, nullable=False),
        sa.Column("operator_id", ID, nullable=False),
        sa.Column("method", ascii_text(8), nullable=False),
        sa.Column("created_at", INSTANT, nullable=False),
        sa.Column("seen_at", INSTANT, nullable=False),
        sa.Column("expires_at", INSTANT, nullable=False),
        sa.Column("sudo_at", INSTANT),
        sa.Column("address", ascii_text(45)),
        sa.Column("user_agent", sa.String(512)),
        sa.CheckConstraint("method IN ('link', 'console', 'oidc', 'passkey')", name="method"),
        sa.UniqueConstraint("token_hash"),
        sa.Index(None, "expires_at"),
        sa.Index(None, "operator_id"),
    )
    create_table(
        "restante_form_draft",
        sa.Column("draft_id", ID, primary_key=True),
        sa.Column("session_id", ID, nullable=False),
        sa.Column("action", sa.String(190), nullable=False),
        sa.Column("return_path", sa.String(190)),
        sa.Column("fields", BLOB, nullable=False),
        sa.Column("expires_at", INSTANT, nullable=False),
        sa.Index(None, "expires_at"),
        sa.Index(None, "session_id"),
    )


def create_authentication_tables() -> None:
    create_table(
        "restante_refresh_family",
        sa.Column("family_id", ID, primary_key=True),
        sa.Column("principal_id", ID, nullable=False),
        sa.Column("tenant_id", ID, nullable=False),
        sa.Column("client", ascii_text(512), nullable=False),
        sa.Column("audience", ascii_text(8), nullable=False, server_default="api"),
        sa.Column("scopes", sa.Text, nullable=False),
        sa.Column("approved_by", ID),
        sa.Column("host", sa.String(190)),
        sa.Column("user_agent", sa.String(512)),
        sa.Column("address", ascii_text(45)),
        sa.Column("created_at", INSTANT, nullable=False),
        sa.Column("refreshed_at", INSTANT, nullable=False),
        sa.Column("expires_at", INSTANT, nullable=False),
        sa.Index(None, "approved_by"),
        sa.Index(None, "tenant_id", "expires_at"),
        sa.Index(None, "expires_at"),
        sa.Index(None, "principal_id"),
    )
    create_table(
        "restante_refresh_token",
        sa.Column("token_hash", HASH, primary_key=True),
        sa.Column("family_id", ID, nullable=False),
        sa.Column("parent_hash", HASH),
        sa.Column("child_hash", HASH),
        sa.Column("created_at", INSTANT, nullable=False),
        sa.Column("used_at", INSTANT),
        sa.Column("expires_at", INSTANT, nullable=False),
        sa.CheckConstraint("child_hash IS NULL OR used_at IS NOT NULL", name="parent_is_used"),
        sa.Index(None, "expires_at"),
        sa.Index(None, "family_id"),
    )
    create_table(
        "restante_device_authorization",
        sa.Column("device_code_hash", HASH, primary_key=True),
        sa.Column("user_code_hash", HASH, nullable=False),
        sa.Column("client", ascii_text(64), nullable=False),
        sa.Column("tenant_id", ID),
        sa.Column("principal_id", ID),
        sa.Column("requested_agent", sa.String(190)),
        sa.Column("requested_scopes", sa.Text),
        sa.Column("granted_scopes", sa.Text),
        sa.Column("host", sa.String(190)),
        sa.Column("user_agent", sa.String(512)),
        sa.Column("address", ascii_text(45)),
        sa.Column("status", ascii_text(8), nullable=False, server_default="pending"),
        sa.Column("decided_by", ID),
        sa.Column("decided_at", INSTANT),
        sa.Column("interval_seconds", sa.SmallInteger, nullable=False),
        sa.Column("polled_at", INSTANT),
        sa.Column("created_at", INSTANT, nullable=False),
        sa.Column("expires_at", INSTANT, nullable=False),
        sa.CheckConstraint("status IN ('pending', 'approved', 'denied', 'spent')", name="status"),
        sa.CheckConstraint("(status = 'pending') = (decided_at IS NULL)", name="decided_has_time"),
        sa.CheckConstraint(
            "status NOT IN ('approved', 'spent') OR principal_id IS NOT NULL",
            name="approved_has_agent",
        ),
        sa.UniqueConstraint("user_code_hash"),
        sa.Index(None, "expires_at"),
    )
    create_table(
        "restante_oauth_client",
        sa.Column("row_id", ID, primary_key=True),
        sa.Column("client_id", ascii_text(512), nullable=False),
        sa.Column("name", sa.String(190), nullable=False),
        sa.Column("redirect_uris", sa.Text, nullable=False),
        sa.Column("is_public", sa.Boolean, nullable=False),
        sa.Column("secret_hash", HASH),
        sa.Column("jwks", sa.Text),
        sa.Column("jwks_uri", ascii_text(512)),
        sa.Column("network", ascii_text(45)),
        sa.Column("created_at", INSTANT, nullable=False),
        sa.Column("expires_at", INSTANT),
        sa.Index(None, "network", "row_id"),
        sa.Index(None, "expires_at"),
    )
    create_table(
        "restante_authorization_code",
        sa.Column("code_hash", HASH, primary_key=True),
        sa.Column("client", ascii_text(512), nullable=False),
        sa.Column("description", sa.String(190), nullable=False),
        sa.Column("redirect_uri", ascii_text(512), nullable=False),
        sa.Column("code_challenge", ascii_text(43), nullable=False),
        sa.Column("audience", ascii_text(8), nullable=False),
        sa.Column("tenant_id", ID, nullable=False),
        sa.Column("principal_id", ID, nullable=False),
        sa.Column("granted_scopes", sa.Text, nullable=False),
        sa.Column("approved_by", ID, nullable=False),
        sa.Column("family_id", ID),
        sa.Column("expires_at", INSTANT, nullable=False),
        sa.Index(None, "expires_at"),
    )
    create_table(
        "restante_used_assertion",
        sa.Column("principal_id", ID, primary_key=True),
        sa.Column("jti_hash", HASH, primary_key=True),
        sa.Column("expires_at", INSTANT, nullable=False),
        sa.Index(None, "expires_at"),
    )
    create_table(
        "restante_revoked_token",
        sa.Column("principal_id", ID, primary_key=True),
        sa.Column("token_id", ascii_text(32), primary_key=True),
        sa.Column("expires_at", INSTANT, nullable=False),
        sa.Index(None, "expires_at"),
        sa.Index(None, "token_id"),
    )
    create_table(
        "restante_signing_key",
        sa.Column("key_id", ID, primary_key=True),
        sa.Column("principal_id", ID, nullable=False),
        sa.Column("credential_id", ID, nullable=False),
        sa.Column("algorithm", ascii_text(24), nullable=False),
        sa.Column("secret_encrypted", BLOB),
        sa.Column("public_jwk", sa.Text),
        sa.Column("created_at", INSTANT, nullable=False),
        sa.Column("expires_at", INSTANT),
        sa.Column("revoked_at", INSTANT),
        sa.CheckConstraint(
            "(secret_encrypted IS NULL) <> (public_jwk IS NULL)", name="secret_or_public_key"
        ),
        sa.Index(None, "credential_id"),
        sa.Index(None, "expires_at"),
        sa.Index(None, "principal_id"),
        sa.Index(None, "revoked_at"),
    )
    create_table(
        "restante_signature_nonce",
        sa.Column("key_id", ID, primary_key=True),
        sa.Column("nonce_hash", HASH, primary_key=True),
        sa.Column("expires_at", INSTANT, nullable=False),
        sa.Index(None, "expires_at"),
    )


def create_inbox_tables() -> None:
    create_table(
        "restante_inbox",
        sa.Column("recipient_id", ID, primary_key=True),
        sa.Column("tenant_id", ID, nullable=False),
        sa.Column("epoch", ID, nullable=False),
        sa.Column("head", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("skips", sa.Text),
        sa.Column("oldest_cursor", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("unsettled_bound", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("scheduled_total", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("changed_at", INSTANT),
        sa.Column("fence_floor", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("erasures", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("closed", sa.Boolean, nullable=False, server_default="0"),
        sa.CheckConstraint("oldest_cursor <= head", name="oldest_cursor_in_range"),
        sa.Index(None, "tenant_id"),
        sa.Index(None, "tenant_id", "changed_at"),
    )
    create_table(
        "restante_ordering_key",
        sa.Column("recipient_id", ID, primary_key=True),
        sa.Column("project_id", ID, primary_key=True),
        sa.Column("key_hash", HASH, primary_key=True),
        sa.Column("head_sequence", sa.BigInteger),
        sa.Column("fence", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("ordering_sequence", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("idle_since", INSTANT),
        sa.Column("idle_sequence", sa.BigInteger),
        sa.Index(None, "recipient_id", "idle_since"),
    )
    create_table(
        "restante_blocked_event",
        sa.Column("recipient_id", ID, primary_key=True),
        sa.Column("project_id", ID, primary_key=True),
        sa.Column("key_hash", HASH, primary_key=True),
        sa.Column("ordering_sequence", sa.BigInteger, primary_key=True),
        sa.Column("sequence_number", sa.BigInteger, nullable=False),
    )
    create_table(
        "restante_presence",
        sa.Column("recipient_id", ID, primary_key=True),
        sa.Column("last_seen_at", INSTANT, nullable=False),
        sa.Column("tenant_id", ID, nullable=False),
        sa.Index(None, "tenant_id", "last_seen_at", "recipient_id"),
    )
    create_table(
        "restante_inbox_outage",
        sa.Column("recipient_id", ID, primary_key=True),
        sa.Column("tenant_id", ID, nullable=False),
        sa.Column("started_at", INSTANT, nullable=True),
        sa.Column("reported_at", INSTANT, nullable=False),
        sa.Column("stuck_event_id", ID, nullable=True),
        sa.Column("reason", sa.String(500), nullable=True),
        sa.Index(None, "tenant_id", "started_at"),
    )
    create_table(
        "restante_agent_inbox",
        sa.Column("recipient_id", ID, primary_key=True),
        sa.Column("sequence_number", sa.BigInteger, primary_key=True, autoincrement=False),
        sa.Column("event_id", ID, nullable=False),
        sa.Column("project_id", ID, nullable=False),
        sa.Column("state", sa.SmallInteger, nullable=False),
        sa.Column("rank", sa.SmallInteger, nullable=False),
        sa.Column("payload_bytes", sa.Integer, nullable=False),
        sa.Column("max_attempts", sa.SmallInteger, nullable=False),
        sa.Column("attempts", sa.SmallInteger, nullable=False, server_default="0"),
        sa.Column("releases", sa.SmallInteger, nullable=False, server_default="0"),
        sa.Column("claim_generation", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("claim_ref", ID),
        sa.Column("consumer", sa.String(128)),
        sa.Column("claimed_at", INSTANT),
        sa.Column("first_claimed_at", INSTANT),
        sa.Column("claim_expires_at", INSTANT),
        sa.Column("claim_ended_by", sa.SmallInteger, nullable=False, server_default="0"),
        sa.Column("key_hash", HASH),
        sa.Column("ordering_sequence", sa.BigInteger),
        sa.Column("fence_base", sa.BigInteger),
        sa.Column("available_at", INSTANT, nullable=False),
        sa.Column("not_before", INSTANT),
        sa.Column("expires_at", INSTANT),
        sa.Column("due_at", INSTANT),
        sa.Column("finished_at", INSTANT),
        sa.Column("cancel_requested", sa.Boolean, nullable=False, server_default="0"),
        sa.Column("superseded", sa.Boolean, nullable=False, server_default="0"),
        sa.Column("redriven", sa.Boolean, nullable=False, server_default="0"),
        sa.Column("claim_only", sa.Boolean, nullable=False, server_default="0"),
        sa.Column("has_task", sa.Boolean, nullable=False, server_default="0"),
        sa.CheckConstraint("state BETWEEN 1 AND 8", name="state"),
        sa.CheckConstraint(
            "(state = 4) = (claim_expires_at IS NOT NULL)", name="claimed_has_deadline"
        ),
        sa.CheckConstraint("(state = 4) = (consumer IS NOT NULL)", name="claimed_has_consumer"),
        sa.CheckConstraint("state < 5 OR due_at IS NULL", name="ended_has_no_timer"),
        sa.CheckConstraint("(state > 5) = (finished_at IS NOT NULL)", name="finished_has_time"),
        sa.CheckConstraint("state <> 2 OR key_hash IS NOT NULL", name="waiting_has_key"),
        sa.UniqueConstraint("event_id"),
    )
    create_table(
        "restante_queue_entry",
        sa.Column("recipient_id", ID, primary_key=True),
        sa.Column("project_id", ID, primary_key=True),
        sa.Column("state", sa.SmallInteger, primary_key=True),
        sa.Column("rank", sa.SmallInteger, primary_key=True),
        sa.Column("sequence_number", sa.BigInteger, primary_key=True),
    )
    create_table(
        "restante_lease_entry",
        sa.Column("recipient_id", ID, primary_key=True),
        sa.Column("due_at", INSTANT, primary_key=True),
        sa.Column("sequence_number", sa.BigInteger, primary_key=True),
        sa.Column("project_id", ID, nullable=False),
        sa.Column("rank", sa.SmallInteger, nullable=False),
    )
    create_table(
        "restante_timer_entry",
        sa.Column("recipient_id", ID, primary_key=True),
        sa.Column("due_at", INSTANT, primary_key=True),
        sa.Column("sequence_number", sa.BigInteger, primary_key=True),
        sa.Index(None, "due_at"),
    )
    create_table(
        "restante_event_content",
        sa.Column("recipient_id", ID, primary_key=True),
        sa.Column("sequence_number", sa.BigInteger, primary_key=True, autoincrement=False),
        sa.Column("envelope", BLOB, nullable=False),
        sa.Column("options", BLOB),
        sa.Column("payload", BLOB),
        sa.Column("result", BLOB),
        sa.Column("progress", BLOB),
    )
    create_table(
        "restante_scheduled_event",
        sa.Column("event_id", ID, primary_key=True),
        sa.Column("recipient_id", ID, nullable=False),
        sa.Column("project_id", ID, nullable=False),
        sa.Column("state", sa.SmallInteger, nullable=False),
        sa.Column("rank", sa.SmallInteger, nullable=False),
        sa.Column("payload_bytes", sa.Integer, nullable=False),
        sa.Column("max_attempts", sa.SmallInteger, nullable=False),
        sa.Column("key_hash", HASH),
        sa.Column("available_at", INSTANT, nullable=False),
        sa.Column("expires_at", INSTANT),
        sa.Column("due_at", INSTANT),
        sa.Column("finished_at", INSTANT),
        sa.Column("envelope", BLOB, nullable=False),
        sa.Column("options", BLOB),
        sa.Column("payload", BLOB, nullable=False),
        sa.Column("first_generation", sa.BigInteger, nullable=False, server_default="0"),
        sa.CheckConstraint("state IN (0, 7)", name="state"),
        sa.CheckConstraint("(state = 0) = (due_at IS NOT NULL)", name="scheduled_has_timer"),
        sa.CheckConstraint("(state = 7) = (finished_at IS NOT NULL)", name="finished_has_time"),
        sa.Index(None, "due_at"),
        sa.Index(None, "finished_at"),
        sa.Index(None, "recipient_id", "due_at", "event_id"),
        sa.Index(None, "project_id", "recipient_id", "due_at"),
        sa.Index(None, "project_id", "due_at", "event_id"),
    )
    create_table(
        "restante_archived_event",
        sa.Column("event_id", ID, primary_key=True),
        sa.Column("recipient_id", ID, nullable=False),
        sa.Column("sequence_number", sa.BigInteger),
        sa.Column("project_id", ID, nullable=False),
        sa.Column("state", sa.SmallInteger, nullable=False),
        sa.Column("attempts", sa.SmallInteger, nullable=False),
        sa.Column("max_attempts", sa.SmallInteger, nullable=False),
        sa.Column("claim_generation", sa.BigInteger, nullable=False),
        sa.Column("ordering_sequence", sa.BigInteger),
        sa.Column("available_at", INSTANT, nullable=False),
        sa.Column("first_claimed_at", INSTANT),
        sa.Column("expires_at", INSTANT),
        sa.Column("finished_at", INSTANT, nullable=False),
        sa.Column("archived_at", INSTANT, nullable=False),
        sa.Column("cancel_requested", sa.Boolean, nullable=False, server_default="0"),
        sa.Column("redriven", sa.Boolean, nullable=False, server_default="0"),
        sa.Column("reason", ascii_text(32)),
        sa.Column("envelope", BLOB, nullable=False),
        sa.Column("payload", BLOB),
        sa.Column("result", BLOB),
        sa.Column("progress", BLOB),
        sa.Column("read_at", INSTANT),
        sa.Column("republished_as", ID),
        sa.CheckConstraint("state BETWEEN 6 AND 8", name="state"),
        sa.Index(None, "recipient_id", "sequence_number"),
        sa.Index(None, "recipient_id", "archived_at"),
    )
    create_table(
        "restante_kept_payload",
        sa.Column("event_id", ID, primary_key=True),
        sa.Column("recipient_id", ID, nullable=False),
        sa.Column("payload", BLOB),
        sa.Column("expires_at", INSTANT, nullable=False),
        sa.Index(None, "expires_at"),
    )
    create_table(
        "restante_answerer",
        sa.Column("agent_id", ID, primary_key=True),
        sa.Column("operator_id", ID, primary_key=True),
        sa.Index(None, "operator_id"),
    )
    create_table(
        "restante_answer",
        sa.Column("event_id", ID, primary_key=True),
        sa.Column("recipient_id", ID, nullable=False),
        sa.Column("operator_id", ID, nullable=False),
        sa.Column("email", sa.String(254), nullable=False),
        sa.Column("decision", ascii_text(8), nullable=False),
        sa.Column("summary", sa.String(200), nullable=False),
        sa.Column("answered_at", INSTANT, nullable=False),
        sa.Column("reply_hash", HASH, nullable=False),
        sa.Index(None, "recipient_id", "answered_at", "event_id"),
    )
    create_table(
        "restante_event_copy",
        sa.Column("event_id", ID, primary_key=True),
        sa.Column("original_id", ID, nullable=False),
        sa.Index(None, "original_id"),
    )
    create_table(
        "restante_event_correlation",
        sa.Column("tenant_id", ID, primary_key=True),
        sa.Column("correlation_hash", HASH, primary_key=True),
        sa.Column("event_id", ID, primary_key=True),
        sa.Column("root_id", ID, nullable=True),
        sa.Index(None, "event_id"),
    )
    create_table(
        "restante_idempotency_key",
        sa.Column("principal_id", ID, primary_key=True),
        sa.Column("key_hash", HASH, primary_key=True),
        sa.Column("request_hash", HASH, nullable=False),
        sa.Column("result_ids", BLOB, nullable=False),
        sa.Column("created_at", INSTANT, nullable=False),
        sa.Column("expires_at", INSTANT, nullable=False),
        sa.Index(None, "expires_at"),
    )
    create_table(
        "restante_publication_key",
        sa.Column("producer_id", ID, primary_key=True),
        sa.Column("recipient_id", ID, primary_key=True),
        sa.Column("key_hash", HASH, primary_key=True),
        sa.Column("body_hash", HASH, nullable=False),
        sa.Column("event_id", ID, nullable=False),
        sa.Column("expires_at", INSTANT, nullable=False),
        sa.Index(None, "expires_at"),
    )
    create_table(
        "restante_claim_record",
        sa.Column("recipient_id", ID, primary_key=True),
        sa.Column("claim_ref", ID, primary_key=True),
        sa.Column("created_at", INSTANT, nullable=False),
        sa.Index(None, "created_at"),
    )
    create_table(
        "restante_supersede_key",
        sa.Column("recipient_id", ID, primary_key=True),
        sa.Column("project_id", ID, primary_key=True),
        sa.Column("key_hash", HASH, primary_key=True),
        sa.Column("event_id", ID, primary_key=True),
        sa.Column("ordering_hash", HASH),
        sa.Column("created_at", INSTANT, nullable=False),
        sa.Index(None, "created_at"),
    )
    create_table(
        "restante_read_mark",
        sa.Column("recipient_id", ID, primary_key=True),
        sa.Column("project_id", ID, primary_key=True),
        sa.Column("open_only", sa.Boolean, primary_key=True),
        sa.Column("through_sequence", sa.BigInteger, primary_key=True, autoincrement=False),
        sa.Column("after_sequence", sa.BigInteger, nullable=False),
        sa.Column("read_at", INSTANT, nullable=False),
        sa.Column("prune_at", INSTANT, nullable=False),
        sa.Index(None, "prune_at"),
    )
    create_table(
        "restante_unread_mark",
        sa.Column("recipient_id", ID, primary_key=True),
        sa.Column("project_id", ID, primary_key=True),
        sa.Column("sequence_number", sa.BigInteger, nullable=False),
    )
    create_table(
        "restante_unread_escalation",
        sa.Column("event_id", ID, primary_key=True),
        sa.Column("tenant_id", ID, nullable=False),
        sa.Column("project_id", ID, nullable=False),
        sa.Column("recipient_id", ID, nullable=False),
        sa.Column("created_at", INSTANT, nullable=False),
        sa.Column("escalated_to", ID),
        sa.Column("escalation_event_id", ID),
        sa.Index(None, "created_at"),
        sa.Index(None, "tenant_id", "event_id"),
    )


def create_search_tables() -> None:
    create_table(
        "restante_search_entry",
        sa.Column("event_id", ID, primary_key=True),
        sa.Column("tenant_id", ID, nullable=False),
        sa.Column("recipient_id", ID, nullable=False),
        sa.Column("sequence_number", sa.BigInteger, nullable=False),
        sa.Column("project_id", ID, nullable=False),
        sa.Column("available_at", INSTANT, nullable=False),
        sa.Column("state", sa.SmallInteger, nullable=False),
        sa.Column("type_hash", sa.BINARY(8), nullable=False),
        sa.Column("sender_hash", sa.BINARY(8), nullable=False),
        sa.Column("correlation_id", SEARCH_KEY),
        sa.Column("ordering_key", SEARCH_KEY),
        *(
            sa.Index(f"ix_restante_search_entry_by_{name}", *columns, "available_at", "event_id")
            for name, columns in (
                ("time", ["tenant_id"]),
                ("inbox", ["recipient_id"]),
                ("project", ["project_id"]),
                ("state", ["state", "tenant_id"]),
                ("type", ["type_hash"]),
                ("sender", ["sender_hash"]),
                ("correlation_id", ["tenant_id", "correlation_id"]),
                ("ordering_key", ["tenant_id", "ordering_key"]),
            )
        ),
    )
    create_table(
        "restante_search_term",
        sa.Column("tenant_id", ID, primary_key=True),
        sa.Column("kind", ascii_text(8), primary_key=True),
        sa.Column("term_hash", sa.BINARY(8), primary_key=True),
        sa.Column("value", sa.String(320), nullable=False),
    )
    create_table(
        "restante_search_mark",
        sa.Column("recipient_id", ID, primary_key=True),
        sa.Column("sequence_number", sa.BigInteger, nullable=False),
    )


def create_quarantine_tables() -> None:
    create_table(
        "restante_event_failure",
        sa.Column("event_id", ID, primary_key=True),
        sa.Column("tenant_id", ID, nullable=False),
        sa.Column("recipient_id", ID, nullable=False),
        sa.Column("project_id", ID, nullable=False),
        sa.Column("code", sa.String(128), nullable=False),
        sa.Column("message", sa.String(2000), nullable=False),
        sa.Column("outcome", ascii_text(8), nullable=False),
        sa.Column("failed_at", INSTANT, nullable=False),
        sa.Column("attempt", sa.SmallInteger, nullable=False),
        sa.Column("failure_signature", ascii_text(64), nullable=False),
        sa.Column("quarantined_at", INSTANT),
        sa.Column("quarantine_reason", ascii_text(32)),
        sa.Column("superseded_by", ID),
        sa.Column("trace", sa.Text),
        sa.Index(
            "ix_restante_event_failure_by_inbox",
            "tenant_id",
            "recipient_id",
            "quarantined_at",
            "failure_signature",
        ),
        sa.Index(
            "ix_restante_event_failure_by_project",
            "tenant_id",
            "project_id",
            "quarantined_at",
            "failure_signature",
        ),
        sa.Index(
            "ix_restante_event_failure_by_reason",
            "tenant_id",
            "quarantine_reason",
            "quarantined_at",
            "failure_signature",
        ),
        sa.Index(
            "ix_restante_event_failure_by_signature",
            "tenant_id",
            "failure_signature",
            "quarantined_at",
        ),
        sa.Index(
            "ix_restante_event_failure_by_time", "tenant_id", "quarantined_at", "failure_signature"
        ),
    )
    create_table(
        "restante_event_history",
        sa.Column("event_id", ID, primary_key=True),
        sa.Column("entry_id", ID, primary_key=True),
        sa.Column("at", INSTANT, nullable=False),
        sa.Column("kind", ascii_text(24), nullable=False),
        sa.Column("generation", sa.BigInteger, nullable=False),
        sa.Column("consumer", sa.String(128)),
        sa.Column("actor", ascii_text(64)),
        sa.Column("reason", sa.Text),
    )
    create_table(
        "restante_triage_job",
        sa.Column("job_id", ID, primary_key=True),
        sa.Column("tenant_id", ID, nullable=False),
        sa.Column("action", ascii_text(16), nullable=False),
        sa.Column("state", ascii_text(16), nullable=False),
        sa.Column("reason", sa.Text, nullable=False),
        sa.Column("actor_kind", ascii_text(16), nullable=False),
        sa.Column("actor_id", sa.String(190)),
        sa.Column("forced", sa.Boolean, nullable=False),
        sa.Column("stagger_ms", sa.BigInteger, nullable=False),
        sa.Column("amended_payload", BLOB),
        sa.Column("merge_patch", BLOB),
        sa.Column("matched", sa.Integer, nullable=False),
        sa.Column("later_settled", sa.Integer, nullable=False),
        sa.Column("beyond_dedup_horizon", sa.Integer, nullable=False),
        sa.Column("capped", sa.Boolean, nullable=False),
        sa.Column("total", sa.Integer, nullable=False),
        sa.Column("done", sa.Integer, nullable=False),
        sa.Column("skipped", sa.Integer, nullable=False),
        sa.Column("unpatched", sa.Integer, nullable=False, server_default="0"),
        sa.Column("created_at", INSTANT, nullable=False),
        sa.Column("finished_at", INSTANT),
        sa.Column("due_at", INSTANT),
        sa.Column("canary", sa.Boolean, nullable=False, server_default="0"),
        sa.Column("canary_id", ID),
        sa.Column("canary_sent_at", INSTANT),
        sa.Column("canary_until", INSTANT),
        sa.Column("resumed_at", INSTANT),
        sa.Column("stop_reason", ascii_text(16)),
        sa.Column("needs_attention", sa.Boolean, nullable=False, server_default="0"),
        sa.Column("continued_as", ID),
        sa.Column("agent_id", ID),
        sa.Column("position", ascii_text(128)),
        sa.CheckConstraint("(state = 'running') = (finished_at IS NULL)", name="finished_has_time"),
        sa.CheckConstraint("(state = 'running') = (due_at IS NOT NULL)", name="running_has_timer"),
        sa.Index(None, "due_at"),
        sa.Index(None, "finished_at"),
        sa.Index(None, "tenant_id", "job_id"),
        sa.Index(None, "tenant_id", "needs_attention", "job_id"),
    )
    create_table(
        "restante_triage_item",
        sa.Column("job_id", ID, primary_key=True),
        sa.Column("ordinal", sa.Integer, primary_key=True, autoincrement=False),
        sa.Column("event_id", ID, nullable=False),
    )


def create_coordination_tables() -> None:
    create_table(
        "restante_agent_memory",
        sa.Column("agent_id", ID, primary_key=True),
        sa.Column("tenant_id", ID, nullable=False),
        sa.Column("memory_revision", sa.BigInteger, nullable=False),
        sa.Column("oldest_revision", sa.BigInteger, nullable=False, server_default="0"),
        sa.CheckConstraint("oldest_revision <= memory_revision", name="oldest_revision_in_range"),
    )
    create_table(
        "restante_memory_entry",
        sa.Column("agent_id", ID, primary_key=True),
        sa.Column("project_id", ID, primary_key=True),
        sa.Column("key_hash", HASH, primary_key=True),
        sa.Column("entry_key", sa.String(200), nullable=False),
        sa.Column("revision", sa.BigInteger, nullable=False),
        sa.Column("value", BLOB),
        sa.Column("value_bytes", sa.Integer, nullable=False),
        sa.Column("updated_at", INSTANT, nullable=False),
        sa.Column("deleted_at", INSTANT),
        sa.Column("writer", ascii_text(64), nullable=False),
        sa.CheckConstraint(
            "(value IS NULL) = (deleted_at IS NOT NULL)", name="tombstone_has_no_value"
        ),
        sa.Index(None, "agent_id", "project_id", "deleted_at"),
        sa.Index(None, "agent_id", "revision"),
        sa.Index(None, "deleted_at"),
    )
    create_table(
        "restante_room",
        sa.Column("room_id", ID, primary_key=True),
        sa.Column("tenant_id", ID, nullable=False),
        sa.Column("project_id", ID, nullable=False),
        sa.Column("name", sa.String(190), nullable=False),
        sa.Column("created_by", ascii_text(64), nullable=False),
        sa.Column("created_at", INSTANT, nullable=False),
        sa.Column("last_number", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("skips", sa.Text),
        sa.Column("empty_since", INSTANT),
        sa.Index(None, "empty_since"),
        sa.Index(None, "tenant_id", "room_id"),
    )
    create_table(
        "restante_room_member",
        sa.Column("room_id", ID, primary_key=True),
        sa.Column("agent_id", ID, primary_key=True),
        sa.Column("joined_at", INSTANT, nullable=False),
        sa.Column("read_number", sa.BigInteger, nullable=False, server_default="0"),
        sa.Index(None, "agent_id", "room_id"),
    )
    create_table(
        "restante_room_post",
        sa.Column("room_id", ID, primary_key=True),
        sa.Column("number", sa.BigInteger, primary_key=True, autoincrement=False),
        sa.Column("post_id", ID, nullable=False),
        sa.Column("author", ascii_text(64), nullable=False),
        sa.Column("content", BLOB, nullable=False),
        sa.Column("created_at", INSTANT, nullable=False),
        sa.UniqueConstraint("post_id"),
        sa.Index(None, "created_at"),
    )
    create_table(
        "restante_assignment",
        sa.Column("assignment_id", ID, primary_key=True),
        sa.Column("tenant_id", ID, nullable=False),
        sa.Column("project_id", ID, nullable=False),
        sa.Column("state", ascii_text(16), nullable=False),
        sa.Column("policy", ascii_text(16), nullable=False),
        sa.Column("capability", ascii_text(128)),
        sa.Column("candidates", sa.Text),
        sa.Column("sticky_hash", HASH),
        sa.Column("max_candidates", sa.Integer, nullable=False),
        sa.Column("unread_ms", sa.Integer),
        sa.Column("created_by", ascii_text(64), nullable=False),
        sa.Column("envelope", BLOB, nullable=False),
        sa.Column("payload", BLOB, nullable=False),
        sa.Column("agent_id", ID),
        sa.Column("event_id", ID),
        sa.Column("failed", sa.Integer, nullable=False, server_default="0"),
        sa.Column("result", BLOB),
        sa.Column("reason", sa.Text),
        sa.Column("created_at", INSTANT, nullable=False),
        sa.Column("deadline_at", INSTANT),
        sa.Column("ended_at", INSTANT),
        sa.Column("due_at", INSTANT),
        sa.Column("awaited", sa.Boolean, nullable=False, server_default="0"),
        sa.Column("report", ascii_text(64)),
        sa.CheckConstraint("state = 'assigned' OR due_at IS NULL", name="ended_has_no_timer"),
        sa.Index(None, "agent_id", "state"),
        sa.Index(None, "due_at"),
        sa.Index(None, "ended_at"),
        sa.Index(None, "tenant_id", "state", "assignment_id"),
    )
    create_table(
        "restante_assignment_event",
        sa.Column("event_id", ID, primary_key=True),
        sa.Column("assignment_id", ID, nullable=False),
        sa.Column("agent_id", ID, nullable=False),
        sa.Index(None, "assignment_id"),
    )
    create_table(
        "restante_assignment_routing",
        sa.Column("assignment_id", ID, primary_key=True),
        sa.Column("number", sa.Integer, primary_key=True, autoincrement=False),
        sa.Column("at", INSTANT, nullable=False),
        sa.Column("chosen", ID),
        sa.Column("reason", sa.String(190), nullable=False),
        sa.Column("candidates", sa.Text, nullable=False),
    )
    create_table(
        "restante_assignment_sticky",
        sa.Column("project_id", ID, primary_key=True),
        sa.Column("sticky_hash", HASH, primary_key=True),
        sa.Column("agent_id", ID, nullable=False),
        sa.Column("last_used_at", INSTANT),
        sa.Index(None, "last_used_at"),
    )


def create_schedule_tables() -> None:
    create_table(
        "restante_schedule",
        sa.Column("schedule_id", ID, primary_key=True),
        sa.Column("tenant_id", ID, nullable=False),
        sa.Column("project_id", ID, nullable=False),
        sa.Column("created_by", ascii_text(64), nullable=False),
        sa.Column("created_at", INSTANT, nullable=False),
        sa.Column("name", sa.String(190), nullable=False),
        sa.Column("cron", ascii_text(255), nullable=False),
        sa.Column("timezone", ascii_text(64), nullable=False),
        sa.Column("coalesces", sa.Boolean, nullable=False),
        sa.Column("event_type", sa.String(128), nullable=False),
        sa.Column("event_fields", BLOB, nullable=False),
        sa.Column("payload", BLOB, nullable=False),
        sa.Column("occurrence_bytes", sa.Integer, nullable=False),
        sa.Column("next_at", INSTANT),
        sa.Column("due_at", INSTANT),
        sa.Column("last_published_at", INSTANT),
        sa.Column("paused_reason", sa.String(500)),
        sa.Column("delayed_reason", sa.String(500)),
        sa.CheckConstraint("(next_at IS NULL) = (due_at IS NULL)", name="paused_has_no_timer"),
        sa.UniqueConstraint("created_by", "name"),
        sa.Index(None, "created_by", "schedule_id"),
        sa.Index(None, "due_at"),
        sa.Index(None, "tenant_id", "next_at"),
        sa.Index(None, "tenant_id", "schedule_id"),
    )


def create_a2a_tables() -> None:
    create_table(
        "restante_a2a_task",
        sa.Column("task_id", ID, primary_key=True),
        sa.Column("tenant_id", ID, nullable=False),
        sa.Column("agent_id", ID, nullable=False),
        sa.Column("caller_id", ID, nullable=False),
        sa.Column("project_id", ID, nullable=False),
        sa.Column("context_id", BLOB, nullable=False),
        sa.Column("context_hash", HASH, nullable=False),
        sa.Column("state", ascii_text(32), nullable=False),
        sa.Column("status_at", INSTANT, nullable=False),
        sa.Column("status_number", sa.BigInteger, nullable=False),
        sa.Column("last_number", sa.BigInteger, nullable=False),
        sa.Column("message_count", sa.Integer, nullable=False),
        sa.Column("stored_bytes", sa.Integer, nullable=False),
        sa.Column("idle_since", INSTANT),
        sa.Index(None, "caller_id", "agent_id", "status_at", "task_id"),
        sa.Index(None, "caller_id", "context_hash"),
        sa.Index(None, "idle_since"),
        sa.Index(None, "tenant_id"),
    )
    create_table(
        "restante_a2a_entry",
        sa.Column("task_id", ID, primary_key=True),
        sa.Column("number", sa.BigInteger, primary_key=True, autoincrement=False),
        sa.Column("kind", ascii_text(8), nullable=False),
        sa.Column("created_at", INSTANT, nullable=False),
        sa.Column("state", ascii_text(32)),
        sa.Column("artifact_hash", HASH),
        sa.Column("body", BLOB),
    )
    create_table(
        "restante_a2a_message",
        sa.Column("event_id", ID, primary_key=True),
        sa.Column("task_id", ID, nullable=False),
        sa.Column("key_hash", HASH, nullable=False),
        sa.Column("body_hash", HASH, nullable=False),
        sa.Column("is_open", sa.Boolean, nullable=False),
        sa.UniqueConstraint("key_hash"),
        sa.Index(None, "task_id"),
    )


def create_webhook_tables() -> None:
    create_table(
        "restante_callback",
        sa.Column("callback_id", ID, primary_key=True),
        sa.Column("tenant_id", ID, nullable=False),
        sa.Column("agent_id", ID, nullable=False),
        sa.Column("url", ascii_text(2048), nullable=False),
        sa.Column("mode", ascii_text(8), nullable=False),
        sa.Column("projects", sa.Text),
        sa.Column("max_in_flight", sa.Integer, nullable=False),
        sa.Column("status", ascii_text(20), nullable=False),
        sa.Column("status_reason", sa.String(500)),
        sa.Column("created_at", INSTANT, nullable=False),
        sa.Column("changed_at", INSTANT, nullable=False),
        sa.Column("approved_at", INSTANT),
        sa.Column("challenge_id", ID),
        sa.Column("challenge_ends_at", INSTANT),
        sa.Column("challenge_reason", ascii_text(16)),
        sa.Column("challenge_cause", ascii_text(16)),
        sa.Column("challenged_at", INSTANT),
        sa.Column("challenge_failures", sa.Integer, nullable=False, server_default="0"),
        sa.Column("challenge_failing_since", INSTANT),
        sa.Column("challenge_due_at", INSTANT),
        sa.Column("challenge_address_class", ascii_text(16)),
        sa.Column("challenge_certificate_names", sa.Text),
        sa.Column("challenge_certificate_expires_at", INSTANT),
        sa.Column("challenge_latency_ms", sa.Integer),
        sa.Column("due_at", INSTANT),
        sa.Column("lease_generation", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("failures", sa.Integer, nullable=False, server_default="0"),
        sa.Column("failing_since", INSTANT),
        sa.Column("rejections", sa.Integer, nullable=False, server_default="0"),
        sa.Column("manual_limit_resets_at", INSTANT),
        sa.Column("circuit", ascii_text(10), nullable=False, server_default="closed"),
        sa.Column("concurrency", sa.Integer, nullable=False, server_default="1"),
        sa.Column("last_duration_ms", sa.Integer),
        sa.Column("suspended_at", INSTANT),
        sa.Column("delivered_at", INSTANT),
        sa.Column("notified_cursor", sa.BigInteger),
        sa.Column("removed_at", INSTANT),
        sa.CheckConstraint("mode IN ('notify', 'deliver')", name="mode"),
        sa.CheckConstraint(
            "status IN ('challenge_failed', 'pending_approval', 'active', 'suspended',"
            " 'rejected', 'removed')",
            name="status",
        ),
        sa.CheckConstraint("(status = 'active') = (due_at IS NOT NULL)", name="active_has_timer"),
        sa.CheckConstraint(
            "(status = 'active') = (challenge_due_at IS NOT NULL)", name="active_is_challenged"
        ),
        sa.Index(None, "agent_id", "callback_id"),
        sa.Index(None, "challenge_due_at"),
        sa.Index(None, "due_at"),
        sa.Index(None, "removed_at"),
        sa.Index(None, "tenant_id", "status", "callback_id"),
    )
    create_table(
        "restante_callback_secret",
        sa.Column("secret_id", ID, primary_key=True),
        sa.Column("callback_id", ID, nullable=False),
        sa.Column("secret_encrypted", BLOB, nullable=False),
        sa.Column("created_at", INSTANT, nullable=False),
        sa.Column("signs_until", INSTANT),
        sa.Index(None, "callback_id"),
        sa.Index(None, "signs_until"),
    )
    create_table(
        "restante_callback_challenge",
        sa.Column("challenge_id", ID, primary_key=True),
        sa.Column("callback_id", ID, nullable=False),
        sa.Column("host_hash", HASH, nullable=False),
        sa.Column("sent_at", INSTANT, nullable=False),
        sa.Index(None, "host_hash", "sent_at"),
        sa.Index(None, "sent_at"),
    )
    create_table(
        "restante_callback_host",
        sa.Column("host_hash", HASH, primary_key=True),
        sa.Column("challenged_at", INSTANT, nullable=False),
        sa.Index(None, "challenged_at"),
    )
    create_table(
        "restante_callback_attempt",
        sa.Column("attempt_id", ID, primary_key=True),
        sa.Column("callback_id", ID, nullable=False),
        sa.Column("event_id", ID),
        sa.Column("at", INSTANT, nullable=False),
        sa.Column("outcome", ascii_text(24), nullable=False),
        sa.Column("status", sa.Integer),
        sa.Column("duration_ms", sa.Integer, nullable=False),
        sa.Column("attempt", sa.Integer, nullable=False),
        sa.Column("next_at", INSTANT),
        sa.Column("is_test", sa.Boolean, nullable=False, server_default="0"),
        sa.Column("cause", ascii_text(16)),
        sa.Column("request_headers", sa.Text),
        sa.Index(None, "at"),
        sa.Index(None, "callback_id", "attempt_id"),
    )
    create_table(
        "restante_callback_response",
        sa.Column("attempt_id", ID, primary_key=True),
        sa.Column("callback_id", ID, nullable=False),
        sa.Column("event_id", ID),
        sa.Column("excerpt", BLOB, nullable=False),
        sa.Column("expires_at", INSTANT, nullable=False),
        sa.Index(None, "callback_id"),
        sa.Index(None, "event_id"),
        sa.Index(None, "expires_at"),
    )


def create_source_tables() -> None:
    create_table(
        "restante_source",
        sa.Column("source_id", ID, primary_key=True),
        sa.Column("tenant_id", ID, nullable=False),
        sa.Column("name", sa.String(190), nullable=False),
        sa.Column("project_id", ID, nullable=False),
        sa.Column("recipients", sa.Text, nullable=False),
        sa.Column("scheme", ascii_text(32), nullable=False),
        sa.Column("types", sa.Text),
        sa.Column("ordering_key_pointer", sa.String(500)),
        sa.Column("include_own_messages", sa.Boolean, nullable=False, server_default="0"),
        sa.Column("created_at", INSTANT, nullable=False),
        sa.Column("updated_at", INSTANT, nullable=False),
        sa.UniqueConstraint("tenant_id", "name"),
    )
    create_table(
        "restante_source_secret",
        sa.Column("secret_id", ID, primary_key=True),
        sa.Column("source_id", ID, nullable=False),
        sa.Column("secret_encrypted", BLOB, nullable=False),
        sa.Column("expires_at", INSTANT),
        sa.Index(None, "expires_at"),
        sa.Index(None, "source_id"),
    )
    create_table(
        "restante_source_count",
        sa.Column("source_id", ID, primary_key=True),
        sa.Column("outcome", ascii_text(16), primary_key=True),
        sa.Column("deliveries", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("last_at", INSTANT),
        sa.Column("last_detail", sa.String(500)),
    )


def create_notification_tables() -> None:
    create_table(
        "restante_notification",
        sa.Column("notification_id", SERIAL, primary_key=True, autoincrement=True),
        sa.Column("recipient_id", ID, nullable=False),
        sa.Column("project_id", ID, nullable=False),
        sa.Column("head", sa.BigInteger),
        sqlite_autoincrement=True,
    )
    create_table(
        "restante_open_stream",
        sa.Column("stream_id", ID, primary_key=True),
        sa.Column("recipient_id", ID, nullable=False),
        sa.Column("node_id", ID, nullable=False),
        sa.Column("opened_at", INSTANT, nullable=False),
        sa.Index(None, "node_id"),
        sa.Index(None, "recipient_id"),
    )
    create_table(
        "restante_node",
        sa.Column("node_id", ID, primary_key=True),
        sa.Column("seen_at", INSTANT, nullable=False),
    )
    create_table(
        "restante_subscribe_ticket",
        sa.Column("ticket_hash", HASH, primary_key=True),
        sa.Column("recipient_id", ID, nullable=False),
        sa.Column("credential_id", ID, nullable=False),
        sa.Column("token_id", ascii_text(32), nullable=False),
        sa.Column("kid", ascii_text(64), nullable=False),
        sa.Column("scopes", sa.Text, nullable=False),
        sa.Column("issued_at", sa.BigInteger, nullable=False),
        sa.Column("token_expires_at", sa.BigInteger, nullable=False),
        sa.Column("expires_at", INSTANT, nullable=False),
        sa.Index(None, "expires_at"),
    )


def create_statistics_tables() -> None:
    create_table(
        "restante_sample",
        sa.Column("sampled_at", INSTANT, primary_key=True),
        sa.Column("scope", ascii_text(40), primary_key=True),
        sa.Column("measure", ascii_text(48), primary_key=True),
        sa.Column("amount", sa.Float(53), nullable=False),
    )
    create_table(
        "restante_tenant_history",
        sa.Column("tenant_id", ID, primary_key=True),
        sa.Column("project_id", ID, primary_key=True),
        sa.Column("span_seconds", sa.Integer, primary_key=True, autoincrement=False),
        sa.Column("slot_at", INSTANT, primary_key=True),
        sa.Column("expires_at", INSTANT, nullable=False),
        sa.Column("sampled_at", INSTANT),
        sa.Column("oldest_at", INSTANT),
        sa.Column("pending", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("scheduled", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("claimed", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("quarantined", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("arrived", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("completed", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("failed_attempts", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("lease_expirations", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("newly_quarantined", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("webhook_errors", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("latency_0", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("latency_1", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("latency_2", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("latency_3", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("latency_4", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("latency_5", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("latency_6", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("latency_7", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("latency_8", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("latency_9", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("latency_10", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("latency_11", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("latency_12", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("latency_13", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("latency_14", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("latency_15", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("latency_16", sa.BigInteger, nullable=False, server_default="0"),
        sa.Index(None, "expires_at"),
    )
    create_table(
        "restante_inbox_history",
        sa.Column("recipient_id", ID, primary_key=True),
        sa.Column("span_seconds", sa.Integer, primary_key=True, autoincrement=False),
        sa.Column("slot_at", INSTANT, primary_key=True),
        sa.Column("project_id", ID, primary_key=True),
        sa.Column("expires_at", INSTANT, nullable=False),
        sa.Column("sampled_at", INSTANT),
        sa.Column("oldest_at", INSTANT),
        sa.Column("pending", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("scheduled", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("claimed", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("quarantined", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("arrived", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("completed", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("failed_attempts", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("lease_expirations", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("newly_quarantined", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("webhook_errors", sa.BigInteger, nullable=False, server_default="0"),
        sa.Index(None, "expires_at"),
    )
    create_table(
        "restante_arrival_mark",
        sa.Column("recipient_id", ID, primary_key=True),
        sa.Column("sequence_number", sa.BigInteger, nullable=False),
    )
    create_table(
        "restante_inbox_depth",
        sa.Column("recipient_id", ID, primary_key=True),
        sa.Column("tenant_id", ID, nullable=False),
        sa.Column("pending", sa.BigInteger, nullable=False),
        sa.Column("scheduled", sa.BigInteger, nullable=False),
        sa.Column("claimed", sa.BigInteger, nullable=False),
        sa.Column("quarantined", sa.BigInteger, nullable=False),
        sa.Column("unsettled", sa.BigInteger, nullable=False),
        sa.Column("oldest_at", INSTANT),
        sa.Index(None, "tenant_id", "claimed", "recipient_id"),
        sa.Index(None, "tenant_id", "oldest_at", "recipient_id"),
        sa.Index(None, "tenant_id", "pending", "recipient_id"),
        sa.Index(None, "tenant_id", "quarantined", "recipient_id"),
        sa.Index(None, "tenant_id", "unsettled", "recipient_id"),
    )
    create_table(
        "restante_incarnation",
        sa.Column("incarnation_id", ascii_text(40), primary_key=True),
        sa.Column("started_at", INSTANT, nullable=False),
        sa.Column("checkpoint", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("rewound_at", INSTANT),
    )
    create_table(
        "restante_commit_mark",
        sa.Column("connection_id", ID, primary_key=True),
        sa.Column("commit_number", sa.BigInteger, nullable=False),
        sa.Column("marked_at", INSTANT, nullable=False),
        sa.Index(None, "marked_at"),
    )


def create_audit_tables() -> None:
    create_table(
        "restante_audit_chain",
        sa.Column("chain_id", ID, primary_key=True),
        sa.Column("last_number", sa.BigInteger, nullable=False),
        sa.Column("last_hash", HASH, nullable=False),
    )
    create_table(
        "restante_audit_entry",
        sa.Column("chain_id", ID, primary_key=True),
        sa.Column("number", sa.BigInteger, primary_key=True, autoincrement=False),
        sa.Column("entry_id", ID, nullable=False),
        sa.Column("at", INSTANT, nullable=False),
        sa.Column("actor_kind", ascii_text(16), nullable=False),
        sa.Column("actor_id", sa.String(190)),
        sa.Column("action", ascii_text(40), nullable=False),
        sa.Column("target", sa.String(190)),
        sa.Column("outcome", ascii_text(8), nullable=False),
        sa.Column("reason", sa.String(500)),
        sa.Column("address", ascii_text(45)),
        sa.Column("request_id", ascii_text(128)),
        sa.Column("previous_hash", HASH, nullable=False),
        sa.Column("entry_hash", HASH, nullable=False),
        sa.UniqueConstraint("entry_id"),
        sa.Index(None, "chain_id", "action", "number"),
        sa.Index(None, "chain_id", "actor_id", "number"),
        sa.Index(None, "chain_id", "at", "number"),
        sa.Index(None, "chain_id", "target", "number"),
    )


def create_first_incarnation() -> None:
    """Insert the row that identifies this database's history."""
    incarnation = sa.table(
        "restante_incarnation", sa.column("incarnation_id"), sa.column("started_at", INSTANT)
    )
    embedded = op.get_bind().dialect.name == "sqlite"
    now = datetime.now(UTC).replace(tzinfo=None) if embedded else sa.text("UTC_TIMESTAMP(6)")
    op.execute(incarnation.insert().values(incarnation_id=secrets.token_hex(16), started_at=now))
