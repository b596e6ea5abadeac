"""Sign members in with one-time links, which need no identity provider.

A link's secret is 256 random bits, stored as a SHA-256 hash. It works once and expires. Viewing a
link does not consume it, because email scanners open every URL that they see. Using a recovery link
also removes the member's passkeys and ends their sessions.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from enum import StrEnum

from sqlalchemy import delete, insert, select, update
from sqlalchemy.orm import Session

from restante.accounts import members
from restante.audit.chain import record
from restante.audit.entries import IN_PROCESS, Action, AuditContext
from restante.auth.login import sessions
from restante.auth.login.passkeys import remove_all_passkeys
from restante.auth.rate_limits import limit_sign_in_guesses
from restante.context import context
from restante.errors import RestanteError
from restante.models.members import Member, SignInLink
from restante.permissions.roles import Role, SudoRequired
from restante.storage.clock import database_now
from restante.storage.loading import change_rows
from restante.tokens import hash_secret, new_secret

_LINK_PREFIX = "rstl_"


class LinkPurpose(StrEnum):
    """The purpose of a link, which determines its lifetime."""

    INVITE = "invite"
    SIGN_IN = "sign_in"
    RECOVERY = "recovery"


LINK_LIFETIMES = {
    LinkPurpose.INVITE: timedelta(days=3),
    LinkPurpose.SIGN_IN: timedelta(minutes=15),
    LinkPurpose.RECOVERY: timedelta(hours=1),
}
DEVICE_LINK_LIFETIME = timedelta(minutes=5)


class LinkRejectionReason(StrEnum):
    """The reason why a link was rejected."""

    UNKNOWN = "unknown"
    SPENT = "spent"
    EXPIRED = "expired"
    DISABLED = "disabled"
    NEEDS_PROVIDER = "needs_provider"


@dataclass(frozen=True, slots=True)
class LinkRejected:
    """A rejected link. `member` is the link's owner, if known."""

    reason: LinkRejectionReason
    member: members.Member | None = None


class MemberDisabled(RestanteError):
    """The member is disabled and cannot sign in. Enable the member first."""


def create_link(
    session: Session,
    user: members.Member,
    purpose: LinkPurpose,
    *,
    issuer_id: bytes | None = None,
    audit: AuditContext = IN_PROCESS,
) -> str:
    """Create a link and return its secret, which cannot be read again. Raises MemberDisabled.

    A link with an `issuer_id` works only on a server without an identity provider. The issuer of
    an invitation or a recovery link must also still be an active tenant admin.
    """
    if user.status is members.MemberStatus.DISABLED:
        raise MemberDisabled
    secret = new_secret(_LINK_PREFIX)
    is_for_device = purpose is LinkPurpose.SIGN_IN and issuer_id == user.id
    now = database_now(session)
    session.execute(
        insert(SignInLink).values(
            link_hash=hash_secret(secret),
            purpose=purpose.value,
            member_id=user.id,
            issuer_id=issuer_id,
            created_at=now,
            expires_at=now + (DEVICE_LINK_LIFETIME if is_for_device else LINK_LIFETIMES[purpose]),
        )
    )
    reason = "another device" if is_for_device else purpose.value
    record(session, user.tenant_id, audit, Action.LINK_CREATE, user.public_id, reason=reason)
    return secret


def create_device_link(session: Session, signed_in: sessions.SignedIn, audit: AuditContext) -> str:
    """Replace the member's link for another device, and return its secret.

    Raises:
        SudoRequired: The member has not recently authenticated in this session. A device link
            does not count, because a chain of them would keep a stolen session alive.
    """
    if not signed_in.in_sudo_mode or signed_in.is_from_device_link:
        raise SudoRequired
    user = members.lock_member(session, signed_in.member.id)
    members.delete_device_links(session, user.id)
    return create_link(session, user, LinkPurpose.SIGN_IN, issuer_id=user.id, audit=audit)


def delete_unused_links(session: Session, user: members.Member) -> None:
    """Delete all of a member's unused links."""
    session.execute(delete(SignInLink).filter_by(member_id=user.id, used_at=None))


def is_recovery_link(session: Session, secret: str) -> bool:
    """Return whether the secret belongs to a recovery link, in any state."""
    query = select(SignInLink.purpose).filter_by(link_hash=hash_secret(secret))
    return bool(session.scalar(query) == LinkPurpose.RECOVERY)


def _is_device_link(session: Session, secret: str) -> bool:
    query = select(SignInLink.purpose).filter_by(
        link_hash=hash_secret(secret), issuer_id=SignInLink.member_id
    )
    return bool(session.scalar(query) == LinkPurpose.SIGN_IN)


def _load_method(session: Session, secret: str) -> sessions.LoginMethod:
    query = select(SignInLink.issuer_id).filter_by(link_hash=hash_secret(secret))
    has_issuer = session.scalar(query) is not None
    return sessions.LoginMethod.CONSOLE_LINK if has_issuer else sessions.LoginMethod.LINK


def inspect_link(session: Session, secret: str) -> members.Member | LinkRejected:
    """Return the member that a link would sign in, without consuming the link."""
    row = session.execute(
        members.select_members(SignInLink.used_at, SignInLink.expires_at, SignInLink.issuer_id)
        .join(SignInLink, SignInLink.member_id == Member.member_id)
        .where(SignInLink.link_hash == hash_secret(secret))
    ).one_or_none()
    if row is None:
        return LinkRejected(LinkRejectionReason.UNKNOWN)
    user = members.MEMBERS.build(row)
    if row.issuer_id is not None and not sessions.accepts_method(
        session, sessions.LoginMethod.CONSOLE_LINK
    ):
        return LinkRejected(LinkRejectionReason.NEEDS_PROVIDER, user)
    reason = _find_rejection_reason(user, row.used_at, row.expires_at, database_now(session))
    if reason is None and row.issuer_id is not None and not _is_device_link(session, secret):
        issuer = members.get_member(session, row.issuer_id)
        if issuer.is_locked_out or issuer.role is not Role.TENANT_ADMIN:
            reason = LinkRejectionReason.EXPIRED
    return user if reason is None else LinkRejected(reason, user)


def consume_link(session: Session, secret: str) -> members.Member | LinkRejected:
    """Consume a link and activate its member. Only one concurrent caller succeeds."""
    result = inspect_link(session, secret)
    if isinstance(result, LinkRejected):
        return result
    members.lock_member(session, result.id)
    consumed = change_rows(
        session,
        update(SignInLink)
        .filter_by(link_hash=hash_secret(secret), used_at=None)
        .values(used_at=database_now(session)),
    )
    if not consumed:
        return LinkRejected(LinkRejectionReason.SPENT, result)
    if not members.mark_signed_in(session, result):
        return LinkRejected(LinkRejectionReason.DISABLED, result)
    return result


def _find_rejection_reason(
    user: members.Member, used_at: datetime | None, expires_at: datetime, now: datetime
) -> LinkRejectionReason | None:
    if used_at is not None:
        return LinkRejectionReason.SPENT
    if expires_at <= now:
        return LinkRejectionReason.EXPIRED
    return LinkRejectionReason.DISABLED if user.is_locked_out else None


_AUDIT_REASONS = {
    LinkRejectionReason.UNKNOWN: "unknown sign-in link",
    LinkRejectionReason.SPENT: "the sign-in link was already used",
    LinkRejectionReason.EXPIRED: "the sign-in link has expired",
    LinkRejectionReason.DISABLED: "the member is disabled, or the tenant is suspended",
    LinkRejectionReason.NEEDS_PROVIDER: "a link from the console cannot bypass the identity provider",
}


def sign_in_by_link(
    session: Session,
    secret: str,
    *,
    audit: AuditContext,
    user_agent: str | None = None,
    replaces: str | None = None,
) -> str | LinkRejected:
    """Consume a link, create a session and return its new cookie value.

    The session whose cookie value is `replaces` is ended. A rejected link is audited.

    Raises:
        RateLimited: The link is unknown, and the IP address has had 20 failures within a minute.
    """
    user = consume_link(session, secret)
    if isinstance(user, LinkRejected):
        _record_rejection(session, user, audit)
        return user
    sessions.end_session(session, replaces, audit=audit)
    member_audit = replace(audit, actor=user.actor)
    if is_recovery_link(session, secret):
        delete_unused_links(session, user)
        remove_all_passkeys(session, user, audit=member_audit)
        sessions.revoke_all_sessions(session, user, audit=member_audit)
    method = _load_method(session, secret)
    # Another device gets half of the usual time in sudo mode, so that it can add a passkey.
    half = context(session).session_timeouts.sudo / 2
    ago = half if _is_device_link(session, secret) else timedelta(0)
    return sessions.begin_session(
        session,
        user,
        method=method,
        authenticated_ago=ago,
        user_agent=user_agent,
        audit=member_audit,
    )


def reauthenticate_by_link(
    session: Session, signed_in: sessions.SignedIn, secret: str, *, audit: AuditContext
) -> str | LinkRejected:
    """Enter sudo mode with one of the member's own links, and return the new cookie value.

    Another member's link, a recovery link or a device link is rejected without being consumed.
    """
    result = inspect_link(session, secret)
    if isinstance(result, members.Member):
        fits = result.id == signed_in.member.id and not (
            is_recovery_link(session, secret) or _is_device_link(session, secret)
        )
        unknown = LinkRejected(LinkRejectionReason.UNKNOWN, result)
        result = consume_link(session, secret) if fits else unknown
    if isinstance(result, LinkRejected):
        _record_rejection(session, result, audit)
        return result
    return sessions.enter_sudo_mode(
        session, signed_in, method=_load_method(session, secret), audit=audit
    )


def _record_rejection(session: Session, rejection: LinkRejected, audit: AuditContext) -> None:
    user = rejection.member
    if user is None:
        limit_sign_in_guesses(session, audit.address)
    sessions.record_member_refusal(
        session, user, audit, Action.SIGNIN_REFUSE, _AUDIT_REASONS[rejection.reason]
    )
