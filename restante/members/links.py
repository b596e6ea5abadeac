"""Sign members in with one-time links, which need no identity provider.

A link's secret is 256 random bits, stored as a SHA-256 hash. It works once and expires. Viewing a
link does not consume it, because email scanners open every URL that they see. Using a recovery link
also removes the member's passkeys and ends their sessions.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from enum import StrEnum

from sqlalchemy import Select, delete, select, update
from sqlalchemy.orm import Session, joinedload

from restante.audit.chain import record
from restante.audit.entries import IN_PROCESS, Action, Actor, AuditContext
from restante.auth.rate_limits import limit_sign_in_guesses
from restante.context import context
from restante.errors import RestanteError
from restante.members import accounts, sessions
from restante.members.passkeys import remove_all_passkeys
from restante.models.members import LinkPurpose, Member, MemberStatus, Role, SignInLink
from restante.models.types import not_null
from restante.permissions.roles import SudoRequired
from restante.storage.clock import database_now
from restante.storage.loading import change_rows
from restante.tokens import hash_secret, new_secret

_LINK_PREFIX = "rstl_"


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
    member: Member | None = None


class MemberDisabled(RestanteError):
    """The member is disabled and cannot sign in. Enable the member first."""


def create_link(
    session: Session,
    user: Member,
    purpose: LinkPurpose,
    *,
    issuer_id: bytes | None = None,
    audit: AuditContext = IN_PROCESS,
) -> str:
    """Create a link and return its secret, which cannot be read again. Raises MemberDisabled.

    A link with an `issuer_id` works only on a server without an identity provider. The issuer of
    an invitation or a recovery link must also still be an active tenant admin.
    """
    if user.status is MemberStatus.DISABLED:
        raise MemberDisabled
    secret = new_secret(_LINK_PREFIX)
    now = database_now(session)
    link = SignInLink(
        link_hash=hash_secret(secret),
        purpose=purpose,
        member_id=user.id,
        issuer_id=issuer_id,
        created_at=now,
    )
    link.expires_at = now + (
        DEVICE_LINK_LIFETIME if link.is_for_device else LINK_LIFETIMES[purpose]
    )
    session.add(link)
    session.flush()
    reason = "another device" if link.is_for_device else purpose.value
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
    user = accounts.lock_member(session, signed_in.member.id)
    accounts.delete_device_links(session, user.id)
    return create_link(session, user, LinkPurpose.SIGN_IN, issuer_id=user.id, audit=audit)


def delete_unused_links(session: Session, user: Member) -> None:
    """Delete all of a member's unused links."""
    session.execute(delete(SignInLink).filter_by(member_id=user.id, used_at=None))


def is_recovery_link(session: Session, secret: str) -> bool:
    """Return whether the secret belongs to a recovery link, in any state."""
    query = select(SignInLink.purpose).filter_by(link_hash=hash_secret(secret))
    return bool(session.scalar(query) == LinkPurpose.RECOVERY)


def _find_link(session: Session, secret: str) -> SignInLink | None:
    query = select(SignInLink).options(joinedload(SignInLink.member).joinedload(Member.tenant))
    return session.scalar(query.where(SignInLink.link_hash == hash_secret(secret)))


def _find_rejection_reason(session: Session, link: SignInLink) -> LinkRejectionReason | None:
    if not sessions.accepts_method(session, link.method):
        return LinkRejectionReason.NEEDS_PROVIDER
    if link.used_at is not None:
        return LinkRejectionReason.SPENT
    if link.expires_at <= database_now(session):
        return LinkRejectionReason.EXPIRED
    if link.member.is_locked_out:
        return LinkRejectionReason.DISABLED
    return LinkRejectionReason.EXPIRED if _has_lost_issuer(session, link) else None


def _has_lost_issuer(session: Session, link: SignInLink) -> bool:
    if link.issuer_id is None or link.is_for_device:
        return False
    issuer = accounts.get_member(session, link.issuer_id)
    return issuer.is_locked_out or issuer.role is not Role.TENANT_ADMIN


@dataclass(frozen=True, slots=True)
class Invitation:
    """An unused link. It does not work if its issuer is no longer an active tenant admin."""

    expires_at: datetime
    has_lost_issuer: bool


def find_invitation(session: Session, user: Member) -> Invitation | None:
    """Return the member's unused link that expires last, or None if all have expired."""
    query = _select_open_links(session).where(SignInLink.member_id == user.id)
    link = session.scalar(query.order_by(SignInLink.expires_at.desc()).limit(1))
    return None if link is None else Invitation(link.expires_at, _has_lost_issuer(session, link))


def list_dependent_emails(session: Session, issuer: Member, *, limit: int) -> list[str]:
    """Return the addresses of other members whose unused links end with this member's access."""
    query = _select_open_links(session).join(SignInLink.member).with_only_columns(Member.email)
    is_colleague = Member.tenant_id == issuer.tenant_id, Member.member_id != issuer.id
    query = query.where(*is_colleague, SignInLink.issuer_id == issuer.id)
    return list(session.scalars(query.distinct().order_by(Member.email).limit(limit)))


def _select_open_links(session: Session) -> Select[SignInLink]:
    is_open = SignInLink.used_at.is_(None), SignInLink.expires_at > database_now(session)
    return select(SignInLink).where(*is_open)


def inspect_link(session: Session, secret: str) -> Member | LinkRejected:
    """Return the member that a link would sign in, without consuming the link."""
    if (link := _find_link(session, secret)) is None:
        return LinkRejected(LinkRejectionReason.UNKNOWN)
    reason = _find_rejection_reason(session, link)
    return link.member if reason is None else LinkRejected(reason, link.member)


def consume_link(session: Session, secret: str) -> Member | LinkRejected:
    """Consume a link and activate its member. Only one concurrent caller succeeds."""
    result = inspect_link(session, secret)
    if isinstance(result, LinkRejected):
        return result
    accounts.lock_member(session, result.id)
    unused = update(SignInLink).filter_by(link_hash=hash_secret(secret), used_at=None)
    if not change_rows(session, unused.values(used_at=database_now(session))):
        return LinkRejected(LinkRejectionReason.SPENT, result)
    if not accounts.mark_signed_in(session, result):
        return LinkRejected(LinkRejectionReason.DISABLED, result)
    return result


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
    member_audit = replace(audit, actor=Actor.from_member(user))
    link = not_null(_find_link(session, secret))
    if link.purpose is LinkPurpose.RECOVERY:
        delete_unused_links(session, user)
        remove_all_passkeys(session, user, audit=member_audit)
        sessions.revoke_all_sessions(session, user, audit=member_audit)
    # Another device gets half of the usual time in sudo mode, so that it can add a passkey.
    half = context(session).session_timeouts.sudo / 2
    ago = half if link.is_for_device else timedelta(0)
    return sessions.begin_session(
        session,
        user,
        method=link.method,
        authenticated_ago=ago,
        user_agent=user_agent,
        replaces=replaces,
        audit=member_audit,
    )


def reauthenticate_by_link(
    session: Session, signed_in: sessions.SignedIn, secret: str, *, audit: AuditContext
) -> str | LinkRejected:
    """Enter sudo mode with one of the member's own links, and return the new cookie value.

    Another member's link, a recovery link or a device link is rejected without being consumed.
    """
    result = inspect_link(session, secret)
    if isinstance(result, Member):
        fits = result.id == signed_in.member.id and _can_confirm(_find_link(session, secret))
        unknown = LinkRejected(LinkRejectionReason.UNKNOWN, result)
        result = consume_link(session, secret) if fits else unknown
    if isinstance(result, LinkRejected):
        _record_rejection(session, result, audit)
        return result
    method = not_null(_find_link(session, secret)).method
    return sessions.enter_sudo_mode(session, signed_in, method=method, audit=audit)


def _can_confirm(link: SignInLink | None) -> bool:
    return link is not None and link.purpose is not LinkPurpose.RECOVERY and not link.is_for_device


def _record_rejection(session: Session, rejection: LinkRejected, audit: AuditContext) -> None:
    user = rejection.member
    if user is None:
        limit_sign_in_guesses(session, audit.address)
    sessions.record_member_refusal(
        session, user, audit, Action.SIGNIN_REFUSE, _AUDIT_REASONS[rejection.reason]
    )
