"""List, invite and manage the members of a tenant.

Platform administrators belong to no tenant. A tenant must keep one active administrator, even if
the last one demotes themselves or two demote each other at once; `_require_another_admin` enforces
this.

Functions that take an `AdminCaller` also raise the errors of `AdminCaller.require`. Those that
take a member's `public_id` raise NotFound if the tenant has no such member.
"""

from __future__ import annotations

from sqlalchemy import Select, func, select
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.audit.chain import record_refusal
from restante.audit.entries import Action, Actor
from restante.auth import approved_logins
from restante.errors import NotFound, RestanteError, ValidationFailed
from restante.ids import Prefix, decode_id
from restante.members import sessions as login_sessions
from restante.members.accounts import (
    change_role,
    create_member,
    deactivate_member,
    reactivate_member,
    select_members,
)
from restante.members.links import create_link, delete_unused_links
from restante.members.passkeys import list_passkeys, remove_all_passkeys
from restante.models.auth import Login
from restante.models.members import LinkPurpose, Member, MemberSession, MemberStatus, Passkey, Role
from restante.models.types import AnySelect
from restante.permissions.roles import Permission
from restante.storage.clock import database_now
from restante.storage.loading import get_or_raise
from restante.storage.pagination import Page, fetch_page

MEMBER_ROLES = (Role.REVIEWER, Role.OPERATOR, Role.TENANT_ADMIN)
"""The roles that a member of a tenant can have."""


class LastAdmin(RestanteError):
    """A tenant needs at least one active admin. Make another member a tenant admin first."""


def list_members(
    session: Session, admin: AdminCaller, *, limit: int, token: str | None = None
) -> Page[tuple[Member, int]]:
    """Return a page of members, each with their number of live sessions. Raises PageTokenInvalid."""
    admin.require(Permission.MEMBERS_READ)
    return _load_page(session, admin.tenant_id, limit=limit, token=token)


def list_platform_admins(
    session: Session, *, limit: int, token: str | None = None
) -> Page[tuple[Member, int]]:
    """Return a page of platform administrators. Raises PageTokenInvalid.

    No permission is checked, so this is only for callers with direct access to the database.
    """
    return _load_page(session, None, limit=limit, token=token)


def _load_page(
    session: Session, tenant_id: bytes | None, *, limit: int, token: str | None
) -> Page[tuple[Member, int]]:
    list_key = ("members", tenant_id.hex() if tenant_id else "")
    sessions = select(func.count()).where(
        MemberSession.member_id == Member.member_id,
        MemberSession.expires_at > database_now(session),
    )
    query = _select_in_tenant(tenant_id).add_columns(sessions.scalar_subquery())
    page = fetch_page(session, query, list_key, by=Member.email, limit=limit, token=token)
    return page.map(lambda row: (row[0], row[1]))


def read_member(session: Session, admin: AdminCaller, public_id: str) -> Member:
    """Return one member of the tenant."""
    admin.require(Permission.MEMBERS_READ)
    return _get_member(session, admin, public_id)


def list_member_sessions(
    session: Session, admin: AdminCaller, member: Member
) -> list[MemberSession]:
    """Return a member's live sessions."""
    admin.require(Permission.MEMBERS_READ)
    return login_sessions.list_sessions(session, member.id)


def list_member_passkeys(session: Session, admin: AdminCaller, member: Member) -> list[Passkey]:
    """Return a member's passkeys, oldest first."""
    admin.require(Permission.MEMBERS_READ)
    return list_passkeys(session, member)


def logins_approved_by(
    session: Session, admin: AdminCaller, member: Member, *, limit: int
) -> list[Login]:
    """Return up to `limit` live device logins that the member approved, newest first."""
    admin.require(Permission.MEMBERS_READ)
    return approved_logins.list_approved_logins(session, member.id, limit=limit)


def revoke_logins_approved_by(session: Session, admin: AdminCaller, public_id: str) -> None:
    """Revoke all device logins that the member approved.

    Raises:
        NotFound: The tenant has no such member.
        PermissionDenied: The caller's role may not change members and credentials.
    """
    admin.require(Permission.CREDENTIALS_REVOKE)
    target = _lock_for_revocation(session, admin, public_id)
    approved_logins.revoke_approved_logins(session, target.id, audit=admin.audit)


def invite_member(
    session: Session, admin: AdminCaller, *, email: str, role: str
) -> tuple[Member, str]:
    """Invite a member to the tenant. Return the member and the invitation link's secret.

    The secret cannot be read again. Raises ValidationFailed for an invalid email or role.
    """
    admin.require(Permission.MEMBERS_WRITE)
    invited = create_member(
        session, admin.tenant_id, email=email.strip(), role=_parse_role(role), audit=admin.audit
    )
    return invited, _issue_link(session, admin, invited, LinkPurpose.INVITE)


def reinvite_member(session: Session, admin: AdminCaller, public_id: str) -> tuple[Member, str]:
    """Replace the invitation link of a member who has never signed in.

    Other members raise NotFound. They need a recovery link, whose use they cannot overlook.
    """
    target = _lock_for_change(session, admin, public_id)
    if target.status is not MemberStatus.INVITED:
        raise NotFound(f"{target.email} has no pending invitation.")
    delete_unused_links(session, target)
    return target, _issue_link(session, admin, target, LinkPurpose.INVITE)


def create_recovery_link(
    session: Session, admin: AdminCaller, public_id: str
) -> tuple[Member, str]:
    """Replace a member's unused links with a recovery link. Return the member and the secret.

    The member's passkeys and sessions keep working until the link is used.

    Raises:
        MemberDisabled: The member is disabled.
    """
    target = _lock_for_change(session, admin, public_id)
    if target.status is not MemberStatus.DISABLED:
        delete_unused_links(session, target)
    return target, _issue_link(session, admin, target, LinkPurpose.RECOVERY)


def revoke_member_passkeys(session: Session, admin: AdminCaller, public_id: str) -> None:
    """Remove all of a member's passkeys and unused links, and end the member's sessions.

    Raises:
        SudoRequired: The passkeys are the caller's own, and the caller has not authenticated recently.
    """
    target = _lock_for_revocation(session, admin, public_id)
    if Actor.from_member(target) == admin.audit.actor:
        admin.require(Permission.MEMBERS_WRITE)
    delete_unused_links(session, target)
    remove_all_passkeys(session, target, audit=admin.audit)
    login_sessions.revoke_all_sessions(session, target, audit=admin.audit)


def set_member_role(session: Session, admin: AdminCaller, public_id: str, role: str) -> Member:
    """Change a member's role. The member must then sign in again, unless the role is the same.

    Raises:
        ValidationFailed: The role is not one of `MEMBER_ROLES`.
        LastAdmin: The tenant would be left without an active administrator.
    """
    target, new_role = _lock_for_change(session, admin, public_id), _parse_role(role)
    if target.role is new_role:
        return target
    if new_role is not Role.TENANT_ADMIN:
        _require_another_admin(session, admin, target, Action.MEMBER_UPDATE)
    return change_role(session, target, new_role, audit=admin.audit)


def disable_member(session: Session, admin: AdminCaller, public_id: str) -> Member:
    """Disable a member and end their sessions and sign-in links. Raises LastAdmin."""
    target = _lock_for_revocation(session, admin, public_id)
    if target.status is MemberStatus.DISABLED:
        return target
    _require_another_admin(session, admin, target, Action.MEMBER_DISABLE)
    deactivate_member(session, admin.tenant_id, target.id, audit=admin.audit)
    return target


def enable_member(session: Session, admin: AdminCaller, public_id: str) -> Member:
    """Let a disabled member sign in again, with their previous role."""
    target = _lock_for_change(session, admin, public_id)
    return reactivate_member(session, target, audit=admin.audit)


def end_member_session(
    session: Session, admin: AdminCaller, public_id: str, session_id: str
) -> None:
    """End one of a member's sessions, on every node at once."""
    target = _lock_for_revocation(session, admin, public_id)
    login_sessions.revoke_session(session, target, session_id, audit=admin.audit)


def end_member_sessions(session: Session, admin: AdminCaller, public_id: str) -> None:
    """End all of a member's sessions."""
    target = _lock_for_revocation(session, admin, public_id)
    login_sessions.revoke_all_sessions(session, target, audit=admin.audit)


def _issue_link(session: Session, admin: AdminCaller, target: Member, purpose: LinkPurpose) -> str:
    """Create a link that ends with the admin's access, because the admin could use it too."""
    issuer_id = decode_id(Prefix.MEMBER, admin.audit.actor.id or "")
    return create_link(session, target, purpose, issuer_id=issuer_id, audit=admin.audit)


def _lock_for_change(session: Session, admin: AdminCaller, public_id: str) -> Member:
    admin.require(Permission.MEMBERS_WRITE)
    return _get_member(session, admin, public_id, locked=True)


def _lock_for_revocation(session: Session, admin: AdminCaller, public_id: str) -> Member:
    admin.require(Permission.MEMBERS_DISABLE)
    return _get_member(session, admin, public_id, locked=True)


def is_last_admin(session: Session, admin: AdminCaller, target: Member) -> bool:
    """Return whether the given member is the tenant's only active administrator."""
    admin.require(Permission.MEMBERS_READ)
    admin_ids = session.scalars(_select_admin_ids(admin).limit(2))
    return set(admin_ids) == {target.id}


def _select_admin_ids(admin: AdminCaller) -> AnySelect:
    """Select the ids of the tenant's active administrators, in ascending order."""
    is_admin = Member.role == Role.TENANT_ADMIN, Member.status == MemberStatus.ACTIVE
    query = select(Member.member_id).where(Member.tenant_id == admin.tenant_id, *is_admin)
    return query.order_by(Member.member_id)


def _require_another_admin(
    session: Session, admin: AdminCaller, leaving: Member, action: Action
) -> None:
    """Audit and raise LastAdmin if no other active administrator would remain.

    This locks all active administrators. If two leave at once, the second sees that the first is
    gone.
    """
    if set(session.scalars(_select_admin_ids(admin).with_for_update())) - {leaving.id}:
        return
    error = LastAdmin()
    record_refusal(
        session, admin.tenant_id, admin.audit, action, leaving.public_id, reason=error.detail
    )
    raise error


def _parse_role(text: str) -> Role:
    if text not in MEMBER_ROLES:
        raise ValidationFailed.at("/role", f"must be {' or '.join(MEMBER_ROLES)}")
    return Role(text)


def _get_member(
    session: Session, admin: AdminCaller, public_id: str, *, locked: bool = False
) -> Member:
    has_id = Member.member_id == decode_id(Prefix.MEMBER, public_id)
    if locked:
        lock = select(Member.member_id).where(has_id, Member.tenant_id == admin.tenant_id)
        session.execute(lock.with_for_update())
    return get_or_raise(session, _select_in_tenant(admin.tenant_id).where(has_id))


def _select_in_tenant(tenant_id: bytes | None) -> Select[Member]:
    roles = MEMBER_ROLES if tenant_id else (Role.PLATFORM_ADMIN,)
    return select_members().where(Member.tenant_id == tenant_id, Member.role.in_(roles))
