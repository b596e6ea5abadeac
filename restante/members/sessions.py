"""Create, resume and end the console sessions of members.

Sessions are database rows, so signing out or revoking one takes effect on every node at once. The
cookie holds 256 random bits, stored as a SHA-256 hash. It gets a new value whenever the session's
privileges change, which prevents session fixation.

The cookie has the form `secret.csrf_seed.member_id`, and CSRF tokens derive from the last two parts.
The seed stays when the same person signs in again, so that the forms in their other tabs still work.

Sessions expire by the database's clock, as `restante.context.SessionTimeouts` specifies.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from functools import cache
from typing import Any

from sqlalchemy import Select, bindparam, delete, exists, select, update
from sqlalchemy.orm import Session, aliased, contains_eager

from restante.audit.chain import record, record_refusal
from restante.audit.entries import IN_PROCESS, Action, Actor, AuditContext
from restante.context import context
from restante.errors import NotFound
from restante.ids import Prefix, decode_id, encode_id, new_id
from restante.members.accounts import delete_device_links
from restante.models.members import FormDraft, LoginMethod, Member, MemberSession, MemberStatus
from restante.permissions.roles import PermissionDenied
from restante.storage.clock import database_now
from restante.storage.loading import change_rows
from restante.tokens import hash_secret, new_secret

TOUCH_INTERVAL = timedelta(minutes=1)
"""The minimum time between updates of a session's `seen_at`."""

_SESSION_PREFIX = "rsts_"  # The prefix lets secret scanners recognise a session token.
_MAX_USER_AGENT_LENGTH = 512


@dataclass(frozen=True, slots=True)
class SignedIn:
    """A live session and its member.

    Attributes:
        sudo_at: When the member last authenticated.
        in_sudo_mode: Whether that was recent enough for sensitive actions.
        is_only_member: Whether the tenant has no other active or invited member.
        csrf_seed: The part of the cookie that its next value keeps.
    """

    session_id: bytes
    member: Member
    method: LoginMethod
    created_at: datetime
    sudo_at: datetime | None
    in_sudo_mode: bool
    is_only_member: bool
    csrf_seed: str | None = field(repr=False)

    @property
    def is_from_device_link(self) -> bool:
        """Whether the member last authenticated on another device, before this session began."""
        is_earlier = self.sudo_at is not None and self.sudo_at < self.created_at
        return is_earlier and self.method is LoginMethod.CONSOLE_LINK


def accepts_method(session: Session, method: LoginMethod) -> bool:
    """Return whether a way of authenticating may start, continue or confirm a session.

    Only a link from the command line, which is the emergency access, bypasses an identity provider.
    """
    is_exempt = method in (LoginMethod.OIDC, LoginMethod.LINK)
    return is_exempt or not context(session).has_identity_provider


def _require_method(session: Session, method: LoginMethod) -> None:
    if not accepts_method(session, method):
        raise PermissionDenied("This server uses an identity provider. Sign in there.")


def begin_session(
    session: Session,
    user: Member,
    *,
    method: LoginMethod,
    user_agent: str | None = None,
    authenticated_ago: timedelta | None = timedelta(0),
    replaces: str | None = None,
    audit: AuditContext = IN_PROCESS,
) -> str:
    """Create a session for a member, and return the cookie value.

    The session whose cookie value is `replaces` is ended. The same person keeps its open forms.

    Sudo mode runs from the time of authentication. If that time is unknown, pass
    `authenticated_ago=None`, and the session starts without sudo mode.

    Raises:
        PermissionDenied: The server does not accept the method.
    """
    _require_method(session, method)
    session_id, csrf_seed = new_id(), None
    previous, _ = _load_session(session, replaces)
    if previous is not None:
        if _is_same_person(previous.member, user):
            csrf_seed = _find_csrf_seed(replaces)
        if previous.member_id == user.id:
            drafts = update(FormDraft).filter_by(session_id=previous.session_id)
            session.execute(drafts.values(session_id=session_id))
        end_session(session, replaces, audit=audit)
    token, now = _create_token(user, csrf_seed), database_now(session)
    session.add(
        MemberSession(
            session_id=session_id,
            token_hash=hash_secret(token),
            member_id=user.id,
            method=method,
            created_at=now,
            seen_at=now,
            expires_at=_compute_expiry(session, created_at=now, seen_at=now),
            sudo_at=None if authenticated_ago is None else now - authenticated_ago,
            address=audit.address,
            user_agent=user_agent and user_agent[:_MAX_USER_AGENT_LENGTH],
        )
    )
    session.flush()
    _record(session, Action.SESSION_BEGIN, user, session_id, audit, reason=method.value)
    return token


def _is_same_person(first: Member, second: Member) -> bool:
    has_same_identity = first.oidc_hash is not None and first.oidc_hash == second.oidc_hash
    return first.id == second.id or has_same_identity


def _create_token(user: Member, csrf_seed: str | None) -> str:
    return f"{new_secret(_SESSION_PREFIX)}.{csrf_seed or new_secret()}.{user.public_id}"


def _find_csrf_seed(token: str | None) -> str | None:
    return token.split(".")[1] if token and "." in token else None


def get_csrf_key(cookie: str) -> str:
    """Return the part of a cookie from which CSRF tokens derive, or all of it if it has no parts."""
    return cookie.partition(".")[2] or cookie


def resume_session(session: Session, token: str | None, *, extend: bool = True) -> SignedIn | None:
    """Return the live session for a cookie value and extend it, or return None.

    Pass `extend=False` for requests that a page sends by itself, which do not count as activity.
    """
    stored, has_colleagues = _load_session(session, token)
    if stored is None or not _may_use_session(session, stored):
        return None
    now = database_now(session)
    if stored.expires_at <= now:
        return None
    if extend and now - stored.seen_at >= TOUCH_INTERVAL:
        stored.seen_at = now
        stored.expires_at = _compute_expiry(session, created_at=stored.created_at, seen_at=now)
        session.flush()
    sudo_after = now - context(session).session_timeouts.sudo
    in_sudo_mode = stored.sudo_at is not None and stored.sudo_at > sudo_after
    return SignedIn(
        stored.id,
        stored.member,
        stored.method,
        stored.created_at,
        stored.sudo_at,
        in_sudo_mode,
        is_only_member=not has_colleagues,
        csrf_seed=_find_csrf_seed(token),
    )


def find_timed_out_member(session: Session, token: str) -> Member | None:
    """Return the member of a session that timed out. Return None if it is live, ended or unknown."""
    stored, _ = _load_session(session, token)
    if stored is None or not _may_use_session(session, stored):
        return None
    return stored.member if stored.expires_at <= database_now(session) else None


def end_session(session: Session, token: str | None, *, audit: AuditContext = IN_PROCESS) -> None:
    """Sign out. Do nothing if there is no cookie or its session has already ended."""
    stored, _ = _load_session(session, token)
    if stored is None:
        return
    delete_device_links(session, stored.member.id)
    statement = delete(MemberSession).where(MemberSession.session_id == stored.session_id)
    if change_rows(session, statement):
        _record(session, Action.SESSION_END, stored.member, stored.session_id, audit)


def list_sessions(session: Session, member_id: bytes) -> list[MemberSession]:
    """Return a member's live sessions, newest first."""
    is_live = MemberSession.expires_at > database_now(session)
    query = select(MemberSession).where(MemberSession.member_id == member_id, is_live)
    return list(session.scalars(query.order_by(MemberSession.session_id.desc())))


def revoke_session(
    session: Session, user: Member, public_id: str, *, audit: AuditContext = IN_PROCESS
) -> None:
    """End one of a member's sessions by its `ses_…` id. Raises NotFound if there is none."""
    session_id = decode_id(Prefix.SESSION, public_id)
    delete_device_links(session, user.id)
    statement = delete(MemberSession).filter_by(session_id=session_id, member_id=user.id)
    if not change_rows(session, statement):
        raise NotFound
    record(session, user.tenant_id, audit, Action.SESSION_REVOKE, public_id, reason=user.email)


def revoke_all_sessions(
    session: Session,
    user: Member,
    *,
    except_id: bytes | None = None,
    audit: AuditContext = IN_PROCESS,
) -> int:
    """End all of a member's sessions except `except_id`, and return how many ended."""
    delete_device_links(session, user.id)
    id_, is_own = MemberSession.session_id, MemberSession.member_id == user.id
    live = select(id_).where(is_own, MemberSession.expires_at > database_now(session))
    if except_id is not None:
        live = live.where(id_ != except_id)
    ended = sorted(session.scalars(live.with_for_update()))
    session.execute(delete(MemberSession).where(id_.in_(ended), is_own))
    for session_id in ended:
        target = encode_id(Prefix.SESSION, session_id)
        record(session, user.tenant_id, audit, Action.SESSION_REVOKE, target, reason=user.email)
    return len(ended)


def record_member_refusal(
    session: Session, user: Member | None, audit: AuditContext, action: Action, reason: str
) -> None:
    """Audit a refused sign-in or passkey. Without a known member, it goes to the platform's log."""
    tenant_id, target = (None, None) if user is None else (user.tenant_id, user.public_id)
    record_refusal(session, tenant_id, audit, action, target, reason=reason)


@cache
def _select_session() -> Select[MemberSession, bool]:
    """Select the session with a `token_hash`, and whether its member has colleagues."""
    colleague = aliased(Member, name="colleague")
    has_colleagues = exists().where(
        colleague.tenant_id.is_not_distinct_from(Member.tenant_id),
        colleague.member_id != Member.member_id,
        colleague.status != MemberStatus.DISABLED,
    )
    return (
        select(MemberSession, has_colleagues)
        .join(MemberSession.member)
        .options(contains_eager(MemberSession.member).joinedload(Member.tenant))
        .where(MemberSession.token_hash == bindparam("token_hash"))
    )


def _load_session(session: Session, token: str | None) -> tuple[MemberSession | None, bool]:
    """Return a cookie's session, even if it has expired, and whether its member has colleagues."""
    found = token and session.execute(_select_session(), {"token_hash": hash_secret(token)}).first()
    return (found[0], found[1]) if found else (None, False)


def _may_use_session(session: Session, stored: MemberSession) -> bool:
    return stored.member.is_active and accepts_method(session, stored.method)


def _compute_expiry(session: Session, *, created_at: datetime, seen_at: datetime) -> datetime:
    timeouts = context(session).session_timeouts
    return min(seen_at + timeouts.idle, created_at + timeouts.lifetime)


def _record(
    session: Session,
    action: Action,
    user: Member,
    session_id: bytes,
    audit: AuditContext,
    *,
    reason: str | None = None,
) -> None:
    """Audit an action that a member took on their own session."""
    target = encode_id(Prefix.SESSION, session_id)
    member_audit = replace(audit, actor=Actor.from_member(user))
    record(session, user.tenant_id, member_audit, action, target, reason=reason)


def enter_sudo_mode(
    session: Session, signed_in: SignedIn, *, method: LoginMethod, audit: AuditContext = IN_PROCESS
) -> str:
    """Start sudo mode for a member who has just re-authenticated. Return the new cookie value.

    The session's maximum lifetime does not change.

    Raises:
        NotFound: The session has ended.
        PermissionDenied: The server does not accept the method.
    """
    _require_method(session, method)
    token = _update_with_new_token(
        session, signed_in, signed_in.member, sudo_at=database_now(session)
    )
    _record(session, Action.SESSION_SUDO, signed_in.member, signed_in.session_id, audit)
    return token


def switch_member(
    session: Session, signed_in: SignedIn, other: Member, *, audit: AuditContext = IN_PROCESS
) -> str:
    """Switch the session to the same person's member in another tenant. Return the new cookie."""
    token = _update_with_new_token(session, signed_in, other, member_id=other.id)
    # A saved form stays with its member, so that it cannot be submitted to the other tenant.
    drafts = update(FormDraft).filter_by(session_id=signed_in.session_id)
    session.execute(drafts.values(session_id=signed_in.member.id))
    _record(session, Action.SESSION_END, signed_in.member, signed_in.session_id, audit)
    reason = f"switched tenant (signed in with {signed_in.method})"
    _record(session, Action.SESSION_BEGIN, other, signed_in.session_id, audit, reason=reason)
    return token


def _update_with_new_token(
    session: Session, signed_in: SignedIn, user: Member, **values: Any
) -> str:
    token = _create_token(user, signed_in.csrf_seed)
    statement = update(MemberSession).values(token_hash=hash_secret(token), **values)
    own = statement.filter_by(session_id=signed_in.session_id, member_id=signed_in.member.id)
    if not change_rows(session, own):
        raise NotFound
    return token
