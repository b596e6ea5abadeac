"""Tables for tenants, projects, agents, services and operators (the users of the console).

They include the grants and credentials of clients, and the sign-ins and sessions of operators.
"""

from __future__ import annotations

from sqlalchemy import (
    Boolean,
    CheckConstraint,
    Column,
    Index,
    Integer,
    String,
    Text,
    UniqueConstraint,
)

from restante.storage import types

# One tenant. Tenants cannot see each other's data.
tenant = types.define_table(
    "restante_tenant",
    Column("tenant_id", types.Id, primary_key=True),
    Column("name", String(190), nullable=False, unique=True),
    Column("require_signatures", Boolean, nullable=False),
    # The browser origins that may call the API (CORS).
    Column("allowed_origins", Text, nullable=True),
    # The tenant's own limit of pending events across all of its inboxes.
    Column("max_pending", Integer, nullable=True),
    Column("created_at", types.Instant, nullable=False),
    # JSON: the parts of payloads that are hidden from operators.
    Column("redacted_paths", Text, nullable=True),
    # Gets a new value when a project is created or changed, which invalidates cached projects.
    Column("projects_revision", types.Id, nullable=True),
    # The agent protocols that are turned on, separated by spaces.
    Column("protocols", types.ascii_text(32), nullable=False, server_default="mcp a2a"),
    Column("status", types.ascii_text(12), nullable=False, server_default="active"),
    Column("status_changed_at", types.Instant, nullable=True),
    # When the first-run checklist was dismissed.
    Column("checklist_dismissed_at", types.Instant, nullable=True),
    CheckConstraint("status IN ('active', 'suspended', 'deleting')", name="status"),
)

# One project of a tenant.
project = types.define_table(
    "restante_project",
    Column("project_id", types.Id, primary_key=True),
    Column("tenant_id", types.Id, nullable=False),
    Column("slug", types.ascii_text(64), nullable=False),
    # Whether a quarantined event blocks its ordering key or is skipped.
    Column("on_quarantine", types.ascii_text(8), nullable=False, server_default="skip"),
    Column("created_at", types.Instant, nullable=False),
    # An event with more hops starts in quarantine.
    Column("max_hops", Integer, nullable=False, server_default="50"),
    # How long operators can still read the payload of a completed event.
    Column("keep_payload_seconds", Integer, nullable=False, server_default="0"),
    # The default attempts of new events. NULL means the server's setting.
    Column("max_attempts", Integer, nullable=True),
    # JSON: their default `base_seconds` and `max_seconds`. NULL means the default delays.
    Column("backoff", types.ascii_text(128), nullable=True),
    UniqueConstraint("tenant_id", "slug"),
)

# One API client: an agent or a service.
principal = types.define_table(
    "restante_principal",
    Column("principal_id", types.Id, primary_key=True),
    Column("tenant_id", types.Id, nullable=False),
    # "agent" or "service".
    Column("kind", types.ascii_text(8), nullable=False),
    Column("name", String(190), nullable=False),
    Column("status", types.ascii_text(8), nullable=False, server_default="active"),
    Column("created_at", types.Instant, nullable=False),
    # This column and the following ones apply only to agents.
    Column("capabilities", Text, nullable=True),
    Column("description", Text, nullable=True),
    Column("paused", Boolean, nullable=False, server_default="0"),
    # Whether the agent is served at /a2a/{agent_id}.
    Column("a2a", Boolean, nullable=False, server_default="0"),
    Column("max_in_flight", Integer, nullable=True),
    Column("max_pending", Integer, nullable=True),
    # The next two columns are used only while this limit is set (see accounts/throttle.py).
    Column("max_claims_per_hour", Integer, nullable=True),
    Column("claims_in_hour", Integer, nullable=False, server_default="0"),
    Column("claim_hour_ends_at", types.Instant, nullable=True),
    # Whether the agent has rows in restante_answerer. Every API request reads this column.
    Column("answered_by_people", Boolean, nullable=False, server_default="0"),
    UniqueConstraint("tenant_id", "kind", "name"),
    # Finds the agents whose hour is over.
    Index(None, "claim_hour_ends_at"),
    # Finds the agents that have their own limit.
    Index(None, "tenant_id", "max_pending"),
    # Finds disabled and paused clients.
    Index(None, "tenant_id", "kind", "status", "paused"),
)

# One scope that a client may request.
granted_scope = types.define_table(
    "restante_granted_scope",
    Column("principal_id", types.Id, primary_key=True),
    Column("scope", types.ascii_text(96), primary_key=True),
    # Finds the clients that have a scope.
    Index(None, "scope"),
)


# One way for a client to authenticate.
credential = types.define_table(
    "restante_credential",
    Column("credential_id", types.Id, primary_key=True),
    Column("principal_id", types.Id, nullable=False),
    # client_secret, public_jwk or device.
    Column("kind", types.ascii_text(16), nullable=False),
    Column("secret_hash", types.Hash, nullable=True),
    Column("public_jwk", Text, nullable=True),
    Column("created_at", types.Instant, nullable=False),
    Column("revoked_at", types.Instant, nullable=True),
    # Set for a login that was made through a browser.
    Column("description", String(190), nullable=True),
    # Lists a client's credentials.
    Index(None, "principal_id"),
)

# The number of failed authentication attempts of one subject in a one-minute window.
failed_attempt = types.define_table(
    "restante_failed_attempt",
    # The hash of what is rate limited, such as an IP address or a session.
    Column("subject_hash", types.Hash, primary_key=True),
    Column("failures", Integer, nullable=False),
    Column("window_started_at", types.Instant, nullable=False),
    # Finds rows to prune.
    Index(None, "window_started_at"),
)

# One of the server's own signing keys.
server_key = types.define_table(
    "restante_server_key",
    # The key id that appears in the JWKS and in token headers.
    Column("kid", types.ascii_text(64), primary_key=True),
    Column("algorithm", types.ascii_text(16), nullable=False),
    Column("public_jwk", Text, nullable=False),
    Column("private_encrypted", types.Blob, nullable=False),
    Column("created_at", types.Instant, nullable=False),
    # This column and the next are NULL until the key is rotated out.
    Column("signs_until", types.Instant, nullable=True),
    Column("verifies_until", types.Instant, nullable=True),
    # What the key signs (server_keys.Purpose).
    Column("purpose", types.ascii_text(8), nullable=False, server_default="token"),
)


# One operator of a tenant or of the platform.
operator = types.define_table(
    "restante_operator",
    Column("operator_id", types.Id, primary_key=True),
    # NULL for a platform administrator.
    Column("tenant_id", types.Id, nullable=True),
    # In lower case.
    Column("email", String(254), nullable=False),
    Column("name", String(190), nullable=True),
    Column("role", types.ascii_text(16), nullable=False),
    Column("status", types.ascii_text(8), nullable=False, server_default="invited"),
    # Set at the first OIDC sign-in. Issuer and subject then identify the person, even if the email
    # address changes.
    Column("oidc_issuer", String(255), nullable=True),
    Column("oidc_subject", String(255), nullable=True),
    # The hash of the issuer, a NUL byte and the subject.
    Column("oidc_hash", types.Hash, nullable=True),
    Column("invited_by", types.Id, nullable=True),
    Column("created_at", types.Instant, nullable=False),
    Column("signed_in_at", types.Instant, nullable=True),
    CheckConstraint("role IN ('operator', 'tenant_admin', 'platform_admin')", name="role"),
    CheckConstraint("status IN ('invited', 'active', 'disabled')", name="status"),
    CheckConstraint("role = 'platform_admin' OR tenant_id IS NOT NULL", name="tenant"),
    UniqueConstraint("tenant_id", "email"),
    UniqueConstraint("tenant_id", "oidc_hash"),
    # These two find a person's accounts in all tenants at sign-in.
    Index(None, "email"),
    Index(None, "oidc_hash"),
)

# The URL at which one operator is notified (see restante/member_notifications/).
member_channel = types.define_table(
    "restante_member_channel",
    Column("operator_id", types.Id, primary_key=True),
    # "ntfy" or "slack".
    Column("format", types.ascii_text(8), nullable=False),
    # JSON: [URL, token].
    Column("destination_encrypted", types.Blob, nullable=False),
    Column("saved_at", types.Instant, nullable=False),
    # JSON: the IDs of the questions and alerts that were reported or are about to be.
    Column("history", types.Blob, nullable=False),
    # The time of the next check.
    Column("due_at", types.Instant, nullable=False),
    # The start of the last attempt, and the number of consecutive failed ones, without tests.
    Column("attempted_at", types.Instant, nullable=True),
    Column("failures", Integer, nullable=False),
    # The result of the last attempt or test. The error is NULL after a success.
    Column("result_at", types.Instant, nullable=True),
    Column("error", String(255), nullable=True),
    # Finds the channels to check.
    Index(None, "due_at"),
)

# One single-use invitation, sign-in link or recovery link.
sign_in_link = types.define_table(
    "restante_sign_in_link",
    Column("link_hash", types.Hash, primary_key=True),
    Column("purpose", types.ascii_text(8), nullable=False),
    Column("operator_id", types.Id, nullable=False),
    # The member who created the link in the console. The link ends when their access does.
    # A sign_in link with an issuer is for another device of that member.
    Column("issuer_id", types.Id, nullable=True),
    Column("created_at", types.Instant, nullable=False),
    Column("expires_at", types.Instant, nullable=False),
    # Set by an update with the condition "used_at IS NULL", so that only one request wins.
    Column("used_at", types.Instant, nullable=True),
    CheckConstraint("purpose IN ('invite', 'sign_in', 'recovery')", name="purpose"),
    # Finds an operator's links.
    Index(None, "operator_id"),
    # Finds rows to prune.
    Index(None, "expires_at"),
)

# One WebAuthn credential of an operator.
passkey = types.define_table(
    "restante_passkey",
    Column("passkey_id", types.Id, primary_key=True),
    Column("operator_id", types.Id, nullable=False),
    Column("name", String(64), nullable=False),
    # The host name for which the passkey was created. It works for no other.
    Column("rp_id", types.ascii_text(253), nullable=False),
    # The authenticator chooses this id. It has up to 1,023 bytes, so its hash is indexed instead.
    Column("credential_id", types.Blob, nullable=False),
    Column("credential_hash", types.Hash, nullable=False, unique=True),
    # A COSE key (RFC 9052).
    Column("public_key", types.Blob, nullable=False),
    Column("sign_count", types.Number, nullable=False),
    Column("created_at", types.Instant, nullable=False),
    Column("used_at", types.Instant, nullable=True),
    # Lists an operator's passkeys.
    Index(None, "operator_id"),
)

# One WebAuthn challenge that was answered. The row prevents a replay until the challenge expires.
used_challenge = types.define_table(
    "restante_used_challenge",
    Column("challenge_hash", types.Hash, primary_key=True),
    Column("expires_at", types.Instant, nullable=False),
    # Finds rows to prune.
    Index(None, "expires_at"),
)

# One OIDC sign-in that is in progress. The row is deleted when the browser returns from the
# provider.
oidc_transaction = types.define_table(
    "restante_oidc_transaction",
    Column("state_hash", types.Hash, primary_key=True),
    # The hash of a cookie, which binds the sign-in to the browser that started it.
    Column("browser_hash", types.Hash, nullable=False),
    Column("nonce_hash", types.Hash, nullable=False),
    # The PKCE code verifier.
    Column("verifier_encrypted", types.Blob, nullable=False),
    Column("return_path", String(512), nullable=False),
    # The invitation that this sign-in accepts, if any.
    Column("link_hash", types.Hash, nullable=True),
    # The session that is re-authenticating, if any.
    Column("session_id", types.Id, nullable=True),
    Column("created_at", types.Instant, nullable=False),
    Column("expires_at", types.Instant, nullable=False),
    # Finds rows to prune.
    Index(None, "expires_at"),
)

# One console session. Signing out or revoking it deletes the row.
operator_session = types.define_table(
    "restante_operator_session",
    # A public id for session lists.
    Column("session_id", types.Id, primary_key=True),
    # The hash of the session cookie.
    Column("token_hash", types.Hash, nullable=False, unique=True),
    Column("operator_id", types.Id, nullable=False),
    Column("method", types.ascii_text(8), nullable=False),
    Column("created_at", types.Instant, nullable=False),
    Column("seen_at", types.Instant, nullable=False),
    # The idle timeout or the maximum age, whichever comes first.
    Column("expires_at", types.Instant, nullable=False),
    # When the operator last re-authenticated.
    Column("sudo_at", types.Instant, nullable=True),
    Column("address", types.ascii_text(45), nullable=True),
    Column("user_agent", String(512), nullable=True),
    CheckConstraint("method IN ('link', 'console', 'oidc', 'passkey')", name="method"),
    # Lists an operator's sessions.
    Index(None, "operator_id"),
    # Finds rows to prune.
    Index(None, "expires_at"),
)

# The input of a form that has not been applied yet. It is kept for 30 minutes.
form_draft = types.define_table(
    "restante_form_draft",
    Column("draft_id", types.Id, primary_key=True),
    # The session that owns the draft, or the operator's id if the session had expired.
    Column("session_id", types.Id, nullable=False),
    # The path that the form posts to.
    Column("action", String(190), nullable=False),
    # The page that showed the form.
    Column("return_path", String(190), nullable=True),
    # JSON: a list of [name, value].
    Column("fields", types.Blob, nullable=False),
    Column("expires_at", types.Instant, nullable=False),
    # Finds a session's drafts.
    Index(None, "session_id"),
    # Finds rows to prune.
    Index(None, "expires_at"),
)
