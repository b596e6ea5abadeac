"""Models for members, who are the people that use the console, and for their sign-ins."""

from __future__ import annotations

from datetime import datetime
from enum import StrEnum

from sqlalchemy import (
    CheckConstraint,
    ForeignKey,
    Index,
    String,
    UniqueConstraint,
)
from sqlalchemy.orm import Mapped, mapped_column, relationship

from restante.ids import Prefix
from restante.models.accounts import Tenant, TenantStatus
from restante.models.base import Model, Resource
from restante.models.types import Blob, Hash, Id, Number, ascii_text, enum_text


class Role(StrEnum):
    """The role of a member, in ascending rank. Each member has exactly one."""

    REVIEWER = "reviewer"
    OPERATOR = "operator"
    TENANT_ADMIN = "tenant_admin"
    PLATFORM_ADMIN = "platform_admin"


class MemberStatus(StrEnum):
    """A member's status. `invited` means that they have never signed in."""

    INVITED = "invited"
    ACTIVE = "active"
    DISABLED = "disabled"


class Member(Resource):
    """One member of a tenant or of the platform."""

    __tablename__ = "restante_member"
    prefix = Prefix.MEMBER

    member_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    tenant_id: Mapped[bytes | None] = mapped_column(Id, ForeignKey("restante_tenant.tenant_id"))
    """NULL for a platform administrator."""
    email: Mapped[str] = mapped_column(String(254))
    """In lower case."""
    name: Mapped[str | None] = mapped_column(String(190))
    role: Mapped[Role] = mapped_column(enum_text(Role, 16))
    status: Mapped[MemberStatus] = mapped_column(
        enum_text(MemberStatus, 8), default=MemberStatus.INVITED, server_default="invited"
    )
    oidc_issuer: Mapped[str | None] = mapped_column(String(255))
    """Set at the first OIDC sign-in.

    Issuer and subject then identify the person, even if the email address changes.
    """
    oidc_subject: Mapped[str | None] = mapped_column(String(255))
    oidc_hash: Mapped[bytes | None] = mapped_column(Hash)
    """The hash of the issuer, a NUL byte and the subject."""
    created_at: Mapped[datetime]
    signed_in_at: Mapped[datetime | None]

    tenant: Mapped[Tenant | None] = relationship(lazy="raise", viewonly=True)

    __table_args__ = (
        CheckConstraint(
            "role IN ('reviewer', 'operator', 'tenant_admin', 'platform_admin')", name="role"
        ),
        CheckConstraint("status IN ('invited', 'active', 'disabled')", name="status"),
        CheckConstraint("role = 'platform_admin' OR tenant_id IS NOT NULL", name="tenant"),
        UniqueConstraint("tenant_id", "email"),
        UniqueConstraint("tenant_id", "oidc_hash"),
        # These two find a person's accounts in all tenants at sign-in.
        Index(None, "email"),
        Index(None, "oidc_hash"),
    )

    @property
    def tenant_name(self) -> str | None:
        """The name of the member's tenant, or None for a platform administrator."""
        return self.tenant.name if self.tenant else None

    @property
    def is_locked_out(self) -> bool:
        """Whether the member is disabled, or belongs to a tenant that is not active."""
        is_open = self.tenant.status is TenantStatus.ACTIVE if self.tenant else not self.tenant_id
        return self.status is MemberStatus.DISABLED or not is_open

    @property
    def is_active(self) -> bool:
        """Whether the member has signed in before and is not locked out."""
        return self.status is MemberStatus.ACTIVE and not self.is_locked_out


class MessageFormat(StrEnum):
    """The kind of request that the receiver expects."""

    NTFY = "ntfy"
    SLACK = "slack"


class MemberChannel(Model):
    """The URL at which one member is notified (see restante/member_notifications/)."""

    __tablename__ = "restante_member_channel"

    member_id: Mapped[bytes] = mapped_column(
        Id, ForeignKey("restante_member.member_id"), primary_key=True
    )
    format: Mapped[MessageFormat] = mapped_column(enum_text(MessageFormat, 8))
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


class LinkPurpose(StrEnum):
    """The purpose of a link, which determines its lifetime."""

    INVITE = "invite"
    SIGN_IN = "sign_in"
    RECOVERY = "recovery"


class SignInLink(Model):
    """One single-use invitation, sign-in link or recovery link."""

    __tablename__ = "restante_sign_in_link"

    link_hash: Mapped[bytes] = mapped_column(Hash, primary_key=True)
    purpose: Mapped[LinkPurpose] = mapped_column(enum_text(LinkPurpose, 8))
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

    member: Mapped[Member] = relationship(lazy="raise", viewonly=True, innerjoin=True)

    __table_args__ = (
        CheckConstraint("purpose IN ('invite', 'sign_in', 'recovery')", name="purpose"),
        # Finds a member's links.
        Index(None, "member_id"),
        # Finds rows to prune.
        Index(None, "expires_at"),
    )

    @property
    def is_for_device(self) -> bool:
        """Whether the member created the link for another device of their own."""
        return self.purpose is LinkPurpose.SIGN_IN and self.issuer_id == self.member_id

    @property
    def method(self) -> LoginMethod:
        """The method of a session that the link starts."""
        return LoginMethod.LINK if self.issuer_id is None else LoginMethod.CONSOLE_LINK


class Passkey(Resource):
    """One WebAuthn credential of a member."""

    __tablename__ = "restante_passkey"
    prefix = Prefix.PASSKEY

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
    """The authenticator's signature counter. Synced passkeys always report 0."""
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


class LoginMethod(StrEnum):
    """The way a member authenticated."""

    LINK = "link"  # A link from the command line.
    CONSOLE_LINK = "console"  # An invitation, a recovery link or a link for another device.
    OIDC = "oidc"
    PASSKEY = "passkey"


class MemberSession(Resource):
    """One console session. Signing out or revoking it deletes the row."""

    __tablename__ = "restante_member_session"
    prefix = Prefix.SESSION

    session_id: Mapped[bytes] = mapped_column(Id, primary_key=True)
    """A public id for session lists."""
    token_hash: Mapped[bytes] = mapped_column(Hash, unique=True)
    """The hash of the session cookie."""
    member_id: Mapped[bytes] = mapped_column(Id, ForeignKey("restante_member.member_id"))
    method: Mapped[LoginMethod] = mapped_column(enum_text(LoginMethod, 8))
    created_at: Mapped[datetime]
    seen_at: Mapped[datetime]
    expires_at: Mapped[datetime]
    """The idle timeout or the maximum age, whichever comes first."""
    sudo_at: Mapped[datetime | None]
    """When the member last re-authenticated."""
    address: Mapped[str | None] = mapped_column(ascii_text(45))
    user_agent: Mapped[str | None] = mapped_column(String(512))

    member: Mapped[Member] = relationship(lazy="raise", viewonly=True, innerjoin=True)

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
