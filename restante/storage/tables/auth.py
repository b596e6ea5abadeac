"""Tables for OAuth state and for request signatures (RFC 9421).

They hold OAuth clients, device and authorization codes, refresh tokens, used assertions, revoked
tokens, signing keys and used nonces.
"""

from __future__ import annotations

from sqlalchemy import Boolean, CheckConstraint, Column, Index, SmallInteger, String, Text

from restante.storage import types

# One device login or browser login, which owns a chain of refresh tokens.
refresh_family = types.define_table(
    "restante_refresh_family",
    # Also the id of a credential of kind "device". Revoking it ends the login and its access
    # tokens.
    Column("family_id", types.Id, primary_key=True),
    Column("principal_id", types.Id, nullable=False),
    Column("tenant_id", types.Id, nullable=False),
    # The OAuth client_id that started the login.
    Column("client", types.ascii_text(512), nullable=False),
    # Where the login's access tokens are valid: "api" or "mcp".
    Column("audience", types.ascii_text(8), nullable=False, server_default="api"),
    # The scopes that were approved. A refresh cannot exceed them. "granted" means that the login
    # follows the agent's grants.
    Column("scopes", Text, nullable=False),
    # An operator's id.
    Column("approved_by", types.Id, nullable=True),
    Column("host", String(190), nullable=True),
    Column("user_agent", String(512), nullable=True),
    Column("address", types.ascii_text(45), nullable=True),
    Column("created_at", types.Instant, nullable=False),
    Column("refreshed_at", types.Instant, nullable=False),
    # An admin can extend this time, but refreshing does not.
    Column("expires_at", types.Instant, nullable=False),
    # When the server ended the login although nobody asked it to. Revoking the login clears it.
    Column("lost_at", types.Instant, nullable=True),
    # Lists an agent's logins.
    Index(None, "principal_id"),
    # Lists the logins that an operator approved.
    Index(None, "approved_by"),
    # Finds a tenant's logins that end soon.
    Index(None, "tenant_id", "expires_at"),
    # Finds rows to prune.
    Index(None, "expires_at"),
)

# One single-use refresh token. Using it creates its child.
refresh_token = types.define_table(
    "restante_refresh_token",
    Column("token_hash", types.Hash, primary_key=True),
    Column("family_id", types.Id, nullable=False),
    Column("parent_hash", types.Hash, nullable=True),
    Column("child_hash", types.Hash, nullable=True),
    Column("created_at", types.Instant, nullable=False),
    # Set by an update with the condition "used_at IS NULL", so that only one request wins.
    Column("used_at", types.Instant, nullable=True),
    # A copy of the login's expiry, by which the row is pruned.
    Column("expires_at", types.Instant, nullable=False),
    CheckConstraint("child_hash IS NULL OR used_at IS NOT NULL", name="parent_is_used"),
    # Finds the tokens of a login.
    Index(None, "family_id"),
    # Finds rows to prune.
    Index(None, "expires_at"),
)

# One device authorization request (RFC 8628). Its status changes by compare-and-swap.
device_authorization = types.define_table(
    "restante_device_authorization",
    Column("device_code_hash", types.Hash, primary_key=True),
    # A keyed hash, because a user code is short enough to be recovered from a plain one.
    Column("user_code_hash", types.Hash, nullable=False, unique=True),
    Column("client", types.ascii_text(64), nullable=False),
    # The tenant and agent that the device requested, or that the operator chose.
    Column("tenant_id", types.Id, nullable=True),
    Column("principal_id", types.Id, nullable=True),
    # A name, which is looked up only in the tenant of the operator who enters the code.
    Column("requested_agent", String(190), nullable=True),
    Column("requested_scopes", Text, nullable=True),
    Column("granted_scopes", Text, nullable=True),
    Column("host", String(190), nullable=True),
    Column("user_agent", String(512), nullable=True),
    Column("address", types.ascii_text(45), nullable=True),
    Column("status", types.ascii_text(8), nullable=False, server_default="pending"),
    # An operator's id.
    Column("decided_by", types.Id, nullable=True),
    Column("decided_at", types.Instant, nullable=True),
    # The minimum time between two polls.
    Column("interval_seconds", SmallInteger, nullable=False),
    Column("polled_at", types.Instant, nullable=True),
    Column("created_at", types.Instant, nullable=False),
    Column("expires_at", types.Instant, nullable=False),
    CheckConstraint("status IN ('pending', 'approved', 'denied', 'spent')", name="status"),
    CheckConstraint("(status = 'pending') = (decided_at IS NULL)", name="decided_has_time"),
    CheckConstraint(
        "status NOT IN ('approved', 'spent') OR principal_id IS NOT NULL", name="approved_has_agent"
    ),
    # Finds rows to prune.
    Index(None, "expires_at"),
)

# One OAuth client that logs in through a browser. It belongs to no tenant.
oauth_client = types.define_table(
    "restante_oauth_client",
    Column("row_id", types.Id, primary_key=True),
    # "cli_…", or the URL of the client's metadata document.
    Column("client_id", types.ascii_text(512), nullable=False),
    Column("name", String(190), nullable=False),
    # JSON: a list of URLs.
    Column("redirect_uris", Text, nullable=False),
    Column("is_public", Boolean, nullable=False),
    Column("secret_hash", types.Hash, nullable=True),
    Column("jwks", Text, nullable=True),
    Column("jwks_uri", types.ascii_text(512), nullable=True),
    # Where the client registered itself from, or "tenant:…" once an admin has opened its consent
    # page. NULL once a login has been approved.
    Column("network", types.ascii_text(45), nullable=True),
    Column("created_at", types.Instant, nullable=False),
    # NULL if the server's administrator registered the client.
    Column("expires_at", types.Instant, nullable=True),
    # Counts the unused clients of each network.
    Index(None, "network", "row_id"),
    # Finds rows to prune.
    Index(None, "expires_at"),
)

# One authorization code (RFC 6749, section 4.1), which stands for an approved browser login.
authorization_code = types.define_table(
    "restante_authorization_code",
    Column("code_hash", types.Hash, primary_key=True),
    # A registered client's public id, or the URL of a client's metadata document.
    Column("client", types.ascii_text(512), nullable=False),
    # The description of the credential that the code creates.
    Column("description", String(190), nullable=False),
    Column("redirect_uri", types.ascii_text(512), nullable=False),
    Column("code_challenge", types.ascii_text(43), nullable=False),
    Column("audience", types.ascii_text(8), nullable=False),
    Column("tenant_id", types.Id, nullable=False),
    Column("principal_id", types.Id, nullable=False),
    Column("granted_scopes", Text, nullable=False),
    # An operator's id.
    Column("approved_by", types.Id, nullable=False),
    # The login that the code started. NULL until the code is used.
    Column("family_id", types.Id, nullable=True),
    Column("expires_at", types.Instant, nullable=False),
    # Finds rows to prune.
    Index(None, "expires_at"),
)

# The jti of a client assertion (RFC 7523) that has been used. It prevents a replay.
used_assertion = types.define_table(
    "restante_used_assertion",
    # An agent, a service, or the row of an OAuth client.
    Column("principal_id", types.Id, primary_key=True),
    Column("jti_hash", types.Hash, primary_key=True),
    Column("expires_at", types.Instant, nullable=False),
    # Finds rows to prune.
    Index(None, "expires_at"),
)

# One revoked access token (RFC 7009). The row is kept until the token expires.
revoked_token = types.define_table(
    "restante_revoked_token",
    Column("principal_id", types.Id, primary_key=True),
    # The token's jti.
    Column("token_id", types.ascii_text(32), primary_key=True),
    Column("expires_at", types.Instant, nullable=False),
    # Checks many tokens at once.
    Index(None, "token_id"),
    # Finds rows to prune.
    Index(None, "expires_at"),
)


# One key that a client signs requests with.
signing_key = types.define_table(
    "restante_signing_key",
    Column("key_id", types.Id, primary_key=True),
    Column("principal_id", types.Id, nullable=False),
    # The key stops working when this credential does.
    Column("credential_id", types.Id, nullable=False),
    Column("algorithm", types.ascii_text(24), nullable=False),
    # Set for hmac-sha256.
    Column("secret_encrypted", types.Blob, nullable=True),
    # Set for every other algorithm.
    Column("public_jwk", Text, nullable=True),
    Column("created_at", types.Instant, nullable=False),
    # NULL means that the key is valid until it is revoked.
    Column("expires_at", types.Instant, nullable=True),
    Column("revoked_at", types.Instant, nullable=True),
    CheckConstraint(
        "(secret_encrypted IS NULL) <> (public_jwk IS NULL)", name="secret_or_public_key"
    ),
    # These two find the keys of a client and of a credential.
    Index(None, "principal_id"),
    Index(None, "credential_id"),
    # These two find rows to prune.
    Index(None, "expires_at"),
    Index(None, "revoked_at"),
)

# One nonce that has been used. It prevents a replay.
signature_nonce = types.define_table(
    "restante_signature_nonce",
    Column("key_id", types.Id, primary_key=True),
    Column("nonce_hash", types.Hash, primary_key=True),
    # The signature's expiry plus the allowed clock skew.
    Column("expires_at", types.Instant, nullable=False),
    # Finds rows to prune.
    Index(None, "expires_at"),
)
