"""Tables for operators (the people who use the console), their sign-ins and their sessions."""

from __future__ import annotations

from sqlalchemy import CheckConstraint, Column, Index, String, Table, UniqueConstraint

from restante.storage.base import TABLE_OPTIONS, Blob, Hash, Id, Instant, ascii_text, metadata

# One operator of a tenant or of the platform.
operator = Table(
    "restante_operator",
    metadata,
    Column("operator_id", Id, primary_key=True),
    # NULL for a platform administrator.
    Column("tenant_id", Id, nullable=True),
    # In lower case.
    Column("email", String(254), nullable=False),
    Column("name", String(190), nullable=True),
    Column("role", ascii_text(16), nullable=False),
    Column("status", ascii_text(8), nullable=False, server_default="invited"),
    # Set at the first OIDC sign-in. Issuer and subject then identify the person, even if the email
    # address changes.
    Column("oidc_issuer", String(255), nullable=True),
    Column("oidc_subject", String(255), nullable=True),
    # The hash of the issuer, a NUL byte and the subject.
    Column("oidc_hash", Hash, nullable=True),
    Column("invited_by", Id, nullable=True),
    Column("created_at", Instant, nullable=False),
    Column("signed_in_at", Instant, nullable=True),
    CheckConstraint("role IN ('operator', 'tenant_admin', 'platform_admin')", name="role"),
    CheckConstraint("status IN ('invited', 'active', 'disabled')", name="status"),
    CheckConstraint("role = 'platform_admin' OR tenant_id IS NOT NULL", name="tenant"),
    UniqueConstraint("tenant_id", "email"),
    UniqueConstraint("tenant_id", "oidc_hash"),
    # These two find a person's accounts in all tenants at sign-in.
    Index(None, "email"),
    Index(None, "oidc_hash"),
    **TABLE_OPTIONS,
)

# One single-use invitation or sign-in link.
sign_in_link = Table(
    "restante_sign_in_link",
    metadata,
    Column("link_hash", Hash, primary_key=True),
    Column("purpose", ascii_text(8), nullable=False),
    Column("operator_id", Id, nullable=False),
    Column("created_at", Instant, nullable=False),
    Column("expires_at", Instant, nullable=False),
    # Set by an update with the condition "used_at IS NULL", so that only one request wins.
    Column("used_at", Instant, nullable=True),
    CheckConstraint("purpose IN ('invite', 'sign_in')", name="purpose"),
    # Finds an operator's links.
    Index(None, "operator_id"),
    # Finds rows to prune.
    Index(None, "expires_at"),
    **TABLE_OPTIONS,
)

# One OIDC sign-in that is in progress. The row is deleted when the browser returns from the
# provider.
oidc_transaction = Table(
    "restante_oidc_transaction",
    metadata,
    Column("state_hash", Hash, primary_key=True),
    # The hash of a cookie, which binds the sign-in to the browser that started it.
    Column("browser_hash", Hash, nullable=False),
    Column("nonce_hash", Hash, nullable=False),
    # The PKCE code verifier.
    Column("verifier_encrypted", Blob, nullable=False),
    Column("return_path", String(512), nullable=False),
    # The invitation that this sign-in accepts, if any.
    Column("link_hash", Hash, nullable=True),
    # The session that is re-authenticating, if any.
    Column("session_id", Id, nullable=True),
    Column("created_at", Instant, nullable=False),
    Column("expires_at", Instant, nullable=False),
    # Finds rows to prune.
    Index(None, "expires_at"),
    **TABLE_OPTIONS,
)

# One console session. Signing out or revoking it deletes the row.
operator_session = Table(
    "restante_operator_session",
    metadata,
    # A public id for session lists.
    Column("session_id", Id, primary_key=True),
    # The hash of the session cookie.
    Column("token_hash", Hash, nullable=False, unique=True),
    Column("operator_id", Id, nullable=False),
    Column("method", ascii_text(8), nullable=False),
    Column("created_at", Instant, nullable=False),
    Column("seen_at", Instant, nullable=False),
    # The idle timeout or the maximum age, whichever comes first.
    Column("expires_at", Instant, nullable=False),
    # When the operator last re-authenticated.
    Column("sudo_at", Instant, nullable=True),
    Column("address", ascii_text(45), nullable=True),
    Column("user_agent", String(512), nullable=True),
    CheckConstraint("method IN ('link', 'oidc')", name="method"),
    # Lists an operator's sessions.
    Index(None, "operator_id"),
    # Finds rows to prune.
    Index(None, "expires_at"),
    **TABLE_OPTIONS,
)

# The input of a form that has not been applied yet. It is kept for 30 minutes.
form_draft = Table(
    "restante_form_draft",
    metadata,
    Column("draft_id", Id, primary_key=True),
    # The session that owns the draft, or the operator's id if the session had expired.
    Column("session_id", Id, nullable=False),
    # The path that the form posts to.
    Column("action", String(190), nullable=False),
    # The page that showed the form.
    Column("return_path", String(190), nullable=True),
    # JSON: a list of [name, value].
    Column("fields", Blob, nullable=False),
    Column("expires_at", Instant, nullable=False),
    # Finds a session's drafts.
    Index(None, "session_id"),
    # Finds rows to prune.
    Index(None, "expires_at"),
    **TABLE_OPTIONS,
)
