"""Models for credentials, OAuth state and request signatures (RFC 9421)."""

from __future__ import annotations

from datetime import datetime

from sqlalchemy import (
    CheckConstraint,
    ForeignKey,
    Index,
    SmallInteger,
    String,
    Text,
)
from sqlalchemy.orm import Mapped, mapped_column

from restante.models.base import Model
from restante.models.types import Blob, Hash, Id, ascii_text


class Credential(Model):
    """One way for a client to authenticate."""

    __tablename__ = "restante_credential"

    credential_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    principal_id: Mapped[bytes] = mapped_column(Id)
    kind: Mapped[str] = mapped_column(ascii_text(16))
    """client_secret, public_jwk or device."""
    secret_hash: Mapped[bytes | None] = mapped_column(Hash)
    public_jwk: Mapped[str | None] = mapped_column(Text)
    created_at: Mapped[datetime]
    revoked_at: Mapped[datetime | None]
    description: Mapped[str | None] = mapped_column(String(190))
    """Set for a login that was made through a browser."""

    __table_args__ = (
        # Lists a client's credentials.
        Index(None, "principal_id"),
    )


class FailedAttempt(Model):
    """The number of failed authentication attempts of one subject in a one-minute window."""

    __tablename__ = "restante_failed_attempt"

    subject_hash: Mapped[bytes] = mapped_column(Hash, primary_key=True)
    """The hash of what is rate limited, such as an IP address or a session."""
    failures: Mapped[int]
    window_started_at: Mapped[datetime]

    __table_args__ = (
        # Finds rows to prune.
        Index(None, "window_started_at"),
    )


class ServerKey(Model):
    """One of the server's own signing keys."""

    __tablename__ = "restante_server_key"

    kid: Mapped[str] = mapped_column(ascii_text(64), primary_key=True)
    """The key id that appears in the JWKS and in token headers."""
    algorithm: Mapped[str] = mapped_column(ascii_text(16))
    public_jwk: Mapped[str] = mapped_column(Text)
    private_encrypted: Mapped[bytes] = mapped_column(Blob)
    created_at: Mapped[datetime]
    signs_until: Mapped[datetime | None]
    """This column and the next are NULL until the key is rotated out."""
    verifies_until: Mapped[datetime | None]
    purpose: Mapped[str] = mapped_column(ascii_text(8), server_default="token")
    """What the key signs (server_keys.Purpose)."""


class Login(Model):
    """One device login or browser login, which owns a chain of refresh tokens."""

    __tablename__ = "restante_refresh_family"

    family_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    """Also the id of a credential of kind "device".

    Revoking it ends the login and its access tokens.
    """
    principal_id: Mapped[bytes] = mapped_column(Id)
    tenant_id: Mapped[bytes] = mapped_column(Id, ForeignKey("restante_tenant.tenant_id"))
    client: Mapped[str] = mapped_column(ascii_text(512))
    """The OAuth client_id that started the login."""
    audience: Mapped[str] = mapped_column(ascii_text(8), server_default="api")
    """Where the login's access tokens are valid: "api" or "mcp"."""
    scopes: Mapped[str] = mapped_column(Text)
    """The scopes that were approved.

    A refresh cannot exceed them. "granted" means that the login follows the agent's grants.
    """
    approved_by: Mapped[bytes | None] = mapped_column(Id)
    """A member's id."""
    host: Mapped[str | None] = mapped_column(String(190))
    user_agent: Mapped[str | None] = mapped_column(String(512))
    address: Mapped[str | None] = mapped_column(ascii_text(45))
    created_at: Mapped[datetime]
    refreshed_at: Mapped[datetime]
    expires_at: Mapped[datetime]
    """An admin can extend this time, but refreshing does not."""
    lost_at: Mapped[datetime | None]
    """When the server ended the login although nobody asked it to. Revoking the login clears it."""

    __table_args__ = (
        # Lists an agent's logins.
        Index(None, "principal_id"),
        # Lists the logins that a member approved.
        Index(None, "approved_by"),
        # Finds a tenant's logins that end soon.
        Index(None, "tenant_id", "expires_at"),
        # Finds rows to prune.
        Index(None, "expires_at"),
    )


class RefreshToken(Model):
    """One single-use refresh token. Using it creates its child."""

    __tablename__ = "restante_refresh_token"

    token_hash: Mapped[bytes] = mapped_column(Hash, primary_key=True)
    family_id: Mapped[bytes] = mapped_column(Id)
    parent_hash: Mapped[bytes | None] = mapped_column(Hash)
    child_hash: Mapped[bytes | None] = mapped_column(Hash)
    created_at: Mapped[datetime]
    used_at: Mapped[datetime | None]
    """Set by an update with the condition "used_at IS NULL", so that only one request wins."""
    expires_at: Mapped[datetime]
    """A copy of the login's expiry, by which the row is pruned."""

    __table_args__ = (
        CheckConstraint("child_hash IS NULL OR used_at IS NOT NULL", name="parent_is_used"),
        # Finds the tokens of a login.
        Index(None, "family_id"),
        # Finds rows to prune.
        Index(None, "expires_at"),
    )


class DeviceAuthorization(Model):
    """One device authorization request (RFC 8628). Its status changes by compare-and-swap."""

    __tablename__ = "restante_device_authorization"

    device_code_hash: Mapped[bytes] = mapped_column(Hash, primary_key=True)
    user_code_hash: Mapped[bytes] = mapped_column(Hash, unique=True)
    """A keyed hash, because a user code is short enough to be recovered from a plain one."""
    client: Mapped[str] = mapped_column(ascii_text(64))
    tenant_id: Mapped[bytes | None] = mapped_column(Id)
    """The tenant and agent that the device requested, or that the member chose."""
    principal_id: Mapped[bytes | None] = mapped_column(Id)
    requested_agent: Mapped[str | None] = mapped_column(String(190))
    """A name, which is looked up only in the tenant of the member who enters the code."""
    requested_scopes: Mapped[str | None] = mapped_column(Text)
    granted_scopes: Mapped[str | None] = mapped_column(Text)
    host: Mapped[str | None] = mapped_column(String(190))
    user_agent: Mapped[str | None] = mapped_column(String(512))
    address: Mapped[str | None] = mapped_column(ascii_text(45))
    status: Mapped[str] = mapped_column(ascii_text(8), server_default="pending")
    decided_by: Mapped[bytes | None] = mapped_column(Id)
    """A member's id."""
    decided_at: Mapped[datetime | None]
    interval_seconds: Mapped[int] = mapped_column(SmallInteger)
    """The minimum time between two polls."""
    polled_at: Mapped[datetime | None]
    created_at: Mapped[datetime]
    expires_at: Mapped[datetime]

    __table_args__ = (
        CheckConstraint("status IN ('pending', 'approved', 'denied', 'spent')", name="status"),
        CheckConstraint("(status = 'pending') = (decided_at IS NULL)", name="decided_has_time"),
        CheckConstraint(
            "status NOT IN ('approved', 'spent') OR principal_id IS NOT NULL",
            name="approved_has_agent",
        ),
        # Finds rows to prune.
        Index(None, "expires_at"),
    )


class OAuthClient(Model):
    """One OAuth client that logs in through a browser. It belongs to no tenant."""

    __tablename__ = "restante_oauth_client"

    row_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    client_id: Mapped[str] = mapped_column(ascii_text(512))
    """"cli_…", or the URL of the client's metadata document."""
    name: Mapped[str] = mapped_column(String(190))
    redirect_uris: Mapped[str] = mapped_column(Text)
    """JSON: a list of URLs."""
    is_public: Mapped[bool]
    secret_hash: Mapped[bytes | None] = mapped_column(Hash)
    jwks: Mapped[str | None] = mapped_column(Text)
    jwks_uri: Mapped[str | None] = mapped_column(ascii_text(512))
    network: Mapped[str | None] = mapped_column(ascii_text(45))
    """Where the client registered itself from, or "tenant:…" once an admin has opened its consent
    page.

    NULL once a login has been approved.
    """
    created_at: Mapped[datetime]
    expires_at: Mapped[datetime | None]
    """NULL if the server's administrator registered the client."""

    __table_args__ = (
        # Counts the unused clients of each network.
        Index(None, "network", "row_id"),
        # Finds rows to prune.
        Index(None, "expires_at"),
    )


class AuthorizationCode(Model):
    """One authorization code (RFC 6749, section 4.1), which stands for an approved browser login."""

    __tablename__ = "restante_authorization_code"

    code_hash: Mapped[bytes] = mapped_column(Hash, primary_key=True)
    client: Mapped[str] = mapped_column(ascii_text(512))
    """A registered client's public id, or the URL of a client's metadata document."""
    description: Mapped[str] = mapped_column(String(190))
    """The description of the credential that the code creates."""
    redirect_uri: Mapped[str] = mapped_column(ascii_text(512))
    code_challenge: Mapped[str] = mapped_column(ascii_text(43))
    audience: Mapped[str] = mapped_column(ascii_text(8))
    tenant_id: Mapped[bytes] = mapped_column(Id)
    principal_id: Mapped[bytes] = mapped_column(Id)
    granted_scopes: Mapped[str] = mapped_column(Text)
    approved_by: Mapped[bytes] = mapped_column(Id)
    """A member's id."""
    family_id: Mapped[bytes | None] = mapped_column(Id)
    """The login that the code started. NULL until the code is used."""
    expires_at: Mapped[datetime]

    __table_args__ = (
        # Finds rows to prune.
        Index(None, "expires_at"),
    )


class UsedAssertion(Model):
    """The jti of a client assertion (RFC 7523) that has been used. It prevents a replay."""

    __tablename__ = "restante_used_assertion"

    principal_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    """An agent, a service, or the row of an OAuth client."""
    jti_hash: Mapped[bytes] = mapped_column(Hash, primary_key=True)
    expires_at: Mapped[datetime]

    __table_args__ = (
        # Finds rows to prune.
        Index(None, "expires_at"),
    )


class RevokedToken(Model):
    """One revoked access token (RFC 7009). The row is kept until the token expires."""

    __tablename__ = "restante_revoked_token"

    principal_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    token_id: Mapped[str] = mapped_column(ascii_text(32), primary_key=True)
    """The token's jti."""
    expires_at: Mapped[datetime]

    __table_args__ = (
        # Checks many tokens at once.
        Index(None, "token_id"),
        # Finds rows to prune.
        Index(None, "expires_at"),
    )


class SigningKey(Model):
    """One key that a client signs requests with."""

    __tablename__ = "restante_signing_key"

    key_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    principal_id: Mapped[bytes] = mapped_column(Id)
    credential_id: Mapped[bytes] = mapped_column(Id)
    """The key stops working when this credential does."""
    algorithm: Mapped[str] = mapped_column(ascii_text(24))
    secret_encrypted: Mapped[bytes | None] = mapped_column(Blob)
    """Set for hmac-sha256."""
    public_jwk: Mapped[str | None] = mapped_column(Text)
    """Set for every other algorithm."""
    created_at: Mapped[datetime]
    expires_at: Mapped[datetime | None]
    """NULL means that the key is valid until it is revoked."""
    revoked_at: Mapped[datetime | None]

    __table_args__ = (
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


class SignatureNonce(Model):
    """One nonce that has been used. It prevents a replay."""

    __tablename__ = "restante_signature_nonce"

    key_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    nonce_hash: Mapped[bytes] = mapped_column(Hash, primary_key=True)
    expires_at: Mapped[datetime]
    """The signature's expiry plus the allowed clock skew."""

    __table_args__ = (
        # Finds rows to prune.
        Index(None, "expires_at"),
    )
