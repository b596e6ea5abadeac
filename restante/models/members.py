"""Models for members, who are the people that use the console, and for their sign-ins."""

from __future__ import annotations

from datetime import datetime

from sqlalchemy import (
    CheckConstraint,
    ForeignKey,
    Index,
    String,
    UniqueConstraint,
)
from sqlalchemy.orm import Mapped, mapped_column

from restante.models.base import Model
from restante.models.types import Blob, Hash, Id, Number, ascii_text


class Member(Model):
    """One member of a tenant or of the platform."""

    __tablename__ = "restante_member"

    member_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    tenant_id: Mapped[bytes | None] = mapped_column(Id, ForeignKey("restante_tenant.tenant_id"))
    """NULL for a platform administrator."""
    email: Mapped[str] = mapped_column(String(254))
    """In lower case."""
    name: Mapped[str | None] = mapped_column(String(190))
    role: Mapped[str] = mapped_column(ascii_text(16))
    status: Mapped[str] = mapped_column(ascii_text(8), server_default="invited")
    oidc_issuer: Mapped[str | None] = mapped_column(String(255))
    """Set at the first OIDC sign-in.

    Issuer and subject then identify the person, even if the email address changes.
    """
    oidc_subject: Mapped[str | None] = mapped_column(String(255))
    oidc_hash: Mapped[bytes | None] = mapped_column(Hash)
    """The hash of the issuer, a NUL byte and the subject."""
    created_at: Mapped[datetime]
    signed_in_at: Mapped[datetime | None]

    __table_args__ = (
        CheckConstraint("role IN ('operator', 'tenant_admin', 'platform_admin')", name="role"),
        CheckConstraint("status IN ('invited', 'active', 'disabled')", name="status"),
        CheckConstraint("role = 'platform_admin' OR tenant_id IS NOT NULL", name="tenant"),
        UniqueConstraint("tenant_id", "email"),
        UniqueConstraint("tenant_id", "oidc_hash"),
        # These two find a person's accounts in all tenants at sign-in.
        Index(None, "email"),
        Index(None, "oidc_hash"),
    )


class MemberChannel(Model):
    """The URL at which one member is notified (see restante/member_notifications/)."""

    __tablename__ = "restante_member_channel"

    member_id: Mapped[bytes] = mapped_column(
        Id, ForeignKey("restante_member.member_id"), primary_key=True
    )
    format: Mapped[str] = mapped_column(ascii_text(8))
    """"ntfy" or "slack"."""
    destination_encrypted: Mapped[bytes] = mapped_column(Blob)
    """JSON: [URL, token]."""
    saved_at: Mapped[datetime]
    history: Mapped[bytes] = mapped_column(Blob)
    """JSON: the IDs of the questions and alerts that were reported or are about to be."""
    due_at: Mapped[datetime]
    """The time of the next check."""
    attempted_at: Mapped[datetime | None]
    """The start of the last attempt, and the number of consecutive failed ones, without tests."""
    failures: Mapped[int]
    result_at: Mapped[datetime | None]
    """The result of the last attempt or test. The error is NULL after a success."""
    error: Mapped[str | None] = mapped_column(String(255))

    __table_args__ = (
        # Finds the channels to check.
        Index(None, "due_at"),
    )


class SignInLink(Model):
    """One single-use invitation, sign-in link or recovery link."""

    __tablename__ = "restante_sign_in_link"

    link_hash: Mapped[bytes] = mapped_column(Hash, primary_key=True)
    purpose: Mapped[str] = mapped_column(ascii_text(8))
    member_id: Mapped[bytes] = mapped_column(Id, ForeignKey("restante_member.member_id"))
    issuer_id: Mapped[bytes | None] = mapped_column(Id)
    """The member who created the link in the console.

    The link ends when their access does. A sign_in link with an issuer is for another device of
    that member.
    """
    created_at: Mapped[datetime]
    expires_at: Mapped[datetime]
    used_at: Mapped[datetime | None]
    """Set by an update with the condition "used_at IS NULL", so that only one request wins."""

    __table_args__ = (
        CheckConstraint("purpose IN ('invite', 'sign_in', 'recovery')", name="purpose"),
        # Finds a member's links.
        Index(None, "member_id"),
        # Finds rows to prune.
        Index(None, "expires_at"),
    )


class Passkey(Model):
    """One WebAuthn credential of a member."""

    __tablename__ = "restante_passkey"

    passkey_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    member_id: Mapped[bytes] = mapped_column(Id, ForeignKey("restante_member.member_id"))
    name: Mapped[str] = mapped_column(String(64))
    rp_id: Mapped[str] = mapped_column(ascii_text(253))
    """The host name for which the passkey was created. It works for no other."""
    credential_id: Mapped[bytes] = mapped_column(Blob)
    """The authenticator chooses this id.

    It has up to 1,023 bytes, so its hash is indexed instead.
    """
    credential_hash: Mapped[bytes] = mapped_column(Hash, unique=True)
    public_key: Mapped[bytes] = mapped_column(Blob)
    """A COSE key (RFC 9052)."""
    sign_count: Mapped[int] = mapped_column(Number)
    created_at: Mapped[datetime]
    used_at: Mapped[datetime | None]

    __table_args__ = (
        # Lists a member's passkeys.
        Index(None, "member_id"),
    )


class UsedChallenge(Model):
    """One WebAuthn challenge that was answered.

    The row prevents a replay until the challenge expires.
    """

    __tablename__ = "restante_used_challenge"

    challenge_hash: Mapped[bytes] = mapped_column(Hash, primary_key=True)
    expires_at: Mapped[datetime]

    __table_args__ = (
        # Finds rows to prune.
        Index(None, "expires_at"),
    )


class OidcTransaction(Model):
    """One OIDC sign-in that is in progress.

    The row is deleted when the browser returns from the provider.
    """

    __tablename__ = "restante_oidc_transaction"

    state_hash: Mapped[bytes] = mapped_column(Hash, primary_key=True)
    browser_hash: Mapped[bytes] = mapped_column(Hash)
    """The hash of a cookie, which binds the sign-in to the browser that started it."""
    nonce_hash: Mapped[bytes] = mapped_column(Hash)
    verifier_encrypted: Mapped[bytes] = mapped_column(Blob)
    """The PKCE code verifier."""
    return_path: Mapped[str] = mapped_column(String(512))
    link_hash: Mapped[bytes | None] = mapped_column(Hash)
    """The invitation that this sign-in accepts, if any."""
    session_id: Mapped[bytes | None] = mapped_column(Id)
    """The session that is re-authenticating, if any."""
    created_at: Mapped[datetime]
    expires_at: Mapped[datetime]

    __table_args__ = (
        # Finds rows to prune.
        Index(None, "expires_at"),
    )


class MemberSession(Model):
    """One console session. Signing out or revoking it deletes the row."""

    __tablename__ = "restante_member_session"

    session_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    """A public id for session lists."""
    token_hash: Mapped[bytes] = mapped_column(Hash, unique=True)
    """The hash of the session cookie."""
    member_id: Mapped[bytes] = mapped_column(Id, ForeignKey("restante_member.member_id"))
    method: Mapped[str] = mapped_column(ascii_text(8))
    created_at: Mapped[datetime]
    seen_at: Mapped[datetime]
    expires_at: Mapped[datetime]
    """The idle timeout or the maximum age, whichever comes first."""
    sudo_at: Mapped[datetime | None]
    """When the member last re-authenticated."""
    address: Mapped[str | None] = mapped_column(ascii_text(45))
    user_agent: Mapped[str | None] = mapped_column(String(512))

    __table_args__ = (
        CheckConstraint("method IN ('link', 'console', 'oidc', 'passkey')", name="method"),
        # Lists a member's sessions.
        Index(None, "member_id"),
        # Finds rows to prune.
        Index(None, "expires_at"),
    )


class FormDraft(Model):
    """The input of a form that has not been applied yet. It is kept for 30 minutes."""

    __tablename__ = "restante_form_draft"

    draft_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    session_id: Mapped[bytes] = mapped_column(Id)
    """The session that owns the draft, or the member's id if the session had expired."""
    action: Mapped[str] = mapped_column(String(190))
    """The path that the form posts to."""
    return_path: Mapped[str | None] = mapped_column(String(190))
    """The page that showed the form."""
    fields: Mapped[bytes] = mapped_column(Blob)
    """JSON: a list of [name, value]."""
    expires_at: Mapped[datetime]

    __table_args__ = (
        # Finds a session's drafts.
        Index(None, "session_id"),
        # Finds rows to prune.
        Index(None, "expires_at"),
    )
