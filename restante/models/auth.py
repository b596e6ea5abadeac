"""Models for credentials, OAuth state and request signatures (RFC 9421)."""

from __future__ import annotations

import json
from collections.abc import Mapping
from datetime import datetime
from enum import StrEnum

from sqlalchemy import (
    CheckConstraint,
    ForeignKey,
    Index,
    SmallInteger,
    String,
    Text,
    inspect,
    select,
)
from sqlalchemy.orm import Mapped, column_property, mapped_column, query_expression, relationship

from restante.ids import Prefix, encode_id
from restante.models.accounts import Client
from restante.models.base import Model, Resource
from restante.models.types import Blob, ConvertedText, Hash, Id, ascii_text, enum_text, json_list

CLIENT_SECRET = "client_secret"
PUBLIC_JWK = "public_jwk"
DEVICE = "device"
"""The kind of the credential that a device login or a browser login creates."""

GRANTED = "granted"
"""Stands for all of a client's grants. A login or token that stores it follows their changes."""


_Jwk = ConvertedText(Text(), json.loads, json.dumps)


class Credential(Resource):
    """One way for a client to authenticate."""

    __tablename__ = "restante_credential"
    prefix = Prefix.KEY

    credential_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    principal_id: Mapped[bytes] = mapped_column(Id)
    kind: Mapped[str] = mapped_column(ascii_text(16))
    """client_secret, public_jwk or device."""
    secret_hash: Mapped[bytes | None] = mapped_column(Hash)
    public_jwk: Mapped[Mapping[str, str] | None] = mapped_column(_Jwk)
    created_at: Mapped[datetime]
    revoked_at: Mapped[datetime | None]
    description: Mapped[str | None] = mapped_column(String(190))
    """Set for a login that was made through a browser."""

    login: Mapped[Login | None] = relationship(
        primaryjoin="Credential.credential_id == foreign(Login.family_id)",
        lazy="raise",
        viewonly=True,
    )

    __table_args__ = (
        # Lists a client's credentials.
        Index(None, "principal_id"),
    )

    @property
    def host(self) -> str | None:
        """The host that the device of a login reported, unverified."""
        return self.login.host if self.login else None

    @property
    def expires_at(self) -> datetime | None:
        """When a login ends. Other credentials do not expire."""
        return self.login.expires_at if self.login else None

    @property
    def scopes(self) -> str | None:
        """The approved scopes of a login."""
        return self.login.scopes if self.login else None

    @property
    def has_fixed_scopes(self) -> bool:
        """Whether this is a login that does not follow its agent's grants."""
        return self.scopes not in (None, GRANTED)

    @property
    def label(self) -> str:
        """A name for people, such as "Device login on laptop". It contains a client's text."""
        if self.description:
            return f"Browser login ({self.description})"
        name = {CLIENT_SECRET: "Client secret", PUBLIC_JWK: "Public key"}.get(self.kind)
        return name or ("Device login" + (f" on {self.host}" if self.host else ""))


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


class KeyPurpose(StrEnum):
    """The kind of message that a server key signs. A key is never accepted for another purpose."""

    TOKEN = "token"
    WEBHOOK = "webhook"


class ServerKey(Model):
    """One of the keys with which the server signs access tokens and webhooks."""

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
    purpose: Mapped[KeyPurpose] = mapped_column(
        enum_text(KeyPurpose, 8), default=KeyPurpose.TOKEN, server_default="token"
    )

    def may_sign(self, now: datetime) -> bool:
        """Return whether the key signs now, or will sign once the older keys have stopped."""
        return self.signs_until is None or self.signs_until > now


class Audience(StrEnum):
    """The endpoints at which an access token is valid.

    An API token is valid everywhere, and its requests must be signed if the tenant requires that.
    An MCP token is valid only at /mcp, and an A2A token only under /a2a. These two need no
    signature, because the protocols' clients cannot sign.
    """

    API = "api"
    MCP = "mcp"
    A2A = "a2a"

    def build_url(self, issuer: str) -> str:
        """Return the resource URL, which is also the token's `aud` claim."""
        return issuer if self is Audience.API else f"{issuer}/{self.value}"


class Login(Resource):
    """One device login or browser login, which owns a chain of refresh tokens."""

    __tablename__ = "restante_refresh_family"
    prefix = Prefix.KEY

    family_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    """Also the id of a credential of kind "device".

    Revoking it ends the login and its access tokens.
    """
    principal_id: Mapped[bytes] = mapped_column(Id)
    tenant_id: Mapped[bytes] = mapped_column(Id, ForeignKey("restante_tenant.tenant_id"))
    client: Mapped[str] = mapped_column(ascii_text(512))
    """The OAuth client_id that started the login."""
    audience: Mapped[Audience] = mapped_column(
        enum_text(Audience, 8), default=Audience.API, server_default="api"
    )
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

    agent_name: Mapped[str] = column_property(
        select(Client.name)
        .where(Client.principal_id == principal_id)
        .correlate_except(Client)
        .scalar_subquery(),
        expire_on_flush=False,
    )
    ended_by_restore: Mapped[bool | None] = query_expression()
    """Whether a restore of the database ended the login. Only `list_ending_logins` loads it."""
    agent: Mapped[Client] = relationship(
        primaryjoin="foreign(Login.principal_id) == Client.principal_id",
        lazy="raise",
        viewonly=True,
    )
    credential: Mapped[Credential] = relationship(
        primaryjoin="foreign(Login.family_id) == Credential.credential_id",
        lazy="raise",
        viewonly=True,
    )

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

    @property
    def agent_id(self) -> str:
        """The public ID of the agent."""
        return encode_id(Prefix.AGENT, self.principal_id)

    def has_ended(self, now: datetime) -> bool:
        """Return whether the device must log in again."""
        return self.lost_at is not None or self.expires_at <= now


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

    family: Mapped[Login] = relationship(
        primaryjoin="foreign(RefreshToken.family_id) == Login.family_id",
        lazy="raise",
        viewonly=True,
    )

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
    status: Mapped[str] = mapped_column(ascii_text(8), default="pending", server_default="pending")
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
    redirect_uris: Mapped[tuple[str, ...]] = mapped_column(json_list())
    is_public: Mapped[bool]
    """Whether the client may redeem codes and refresh tokens without credentials."""
    secret_hash: Mapped[bytes | None] = mapped_column(Hash)
    jwks: Mapped[str | None] = mapped_column(Text)
    """The public keys as JSON. With `jwks_uri`, they are the last ones fetched."""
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

    @property
    def is_verified(self) -> bool:
        """Whether the server's administrator registered the client. If not, `name` is untrusted."""
        return inspect(self).has_identity and self.expires_at is None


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
    audience: Mapped[Audience] = mapped_column(enum_text(Audience, 8))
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


class SignatureNonce(Model):
    """One nonce that has been used. It prevents a replay."""

    __tablename__ = "restante_signature_nonce"

    key_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    """The id of the signing key, which is also the id of its access token."""
    nonce_hash: Mapped[bytes] = mapped_column(Hash, primary_key=True)
    expires_at: Mapped[datetime]
    """The signature's expiry plus the allowed clock skew."""

    __table_args__ = (
        # Finds rows to prune.
        Index(None, "expires_at"),
    )
