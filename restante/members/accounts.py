"""Create, find and change members, without permission checks.

A member is a person who uses the console. Each has one role, either in one tenant or on the
platform.
"""

from __future__ import annotations

import re
import string
from typing import Any

from sqlalchemy import Select, delete, select, update
from sqlalchemy.orm import Session, joinedload

from restante.audit.chain import record
from restante.audit.entries import IN_PROCESS, Action, AuditContext
from restante.auth.approved_logins import cancel_unused_approvals
from restante.errors import NotFound, ValidationFailed
from restante.ids import new_id
from restante.members.answered_inboxes import update_approvals_inbox
from restante.models.members import (
    Member,
    MemberChannel,
    MemberSession,
    MemberStatus,
    Role,
    SignInLink,
)
from restante.permissions import roles
from restante.storage.clock import database_now
from restante.storage.loading import change_rows, get_or_raise
from restante.storage.transaction import retry_on_duplicate

MAX_EMAIL_LENGTH = 254
_LABEL = r"(?:[\w-]|[^\0-\x7f\s])++"
_EMAIL = re.compile(rf"""[^@\s<>()\[\],;:"\\]+@{_LABEL}(?:\.{_LABEL})*""")
"""An address without the punctuation that surrounds it in a header or a sentence (RFC 5322)."""
_ASCII_LOWERCASE = str.maketrans(string.ascii_uppercase, string.ascii_lowercase)


class AmbiguousMember(NotFound):
    """Members in several tenants have this email address. Specify the tenant."""


def create_member(
    session: Session,
    tenant_id: bytes | None,
    *,
    email: str,
    role: Role,
    audit: AuditContext = IN_PROCESS,
) -> Member:
    """Create a member with the status `invited`. The caller creates the sign-in link.

    Raises:
        ValidationFailed: The email address is invalid or already used in the tenant, or the role
            does not fit `tenant_id`. Only the platform role has no tenant.
    """
    email = check_email(email)
    if tenant_id is None and role is not Role.PLATFORM_ADMIN:
        raise ValidationFailed.at("/tenant", f"is required for the {role} role")
    if tenant_id is not None and role is Role.PLATFORM_ADMIN:
        raise ValidationFailed.at("/tenant", f"must be omitted for the {role} role")
    if find_member_by_email(session, email, tenant_id) is not None:
        raise ValidationFailed.at("/email", f"must be unique, but {email} is already a member")
    member_id, now = new_id(), database_now(session)
    session.add(
        Member(member_id=member_id, tenant_id=tenant_id, email=email, role=role, created_at=now)
    )
    with retry_on_duplicate():
        session.flush()
    invited = get_member(session, member_id)
    if role is Role.TENANT_ADMIN:
        update_approvals_inbox(session, invited)
    reason = f"{email}, {role}"
    record(session, tenant_id, audit, Action.MEMBER_INVITE, invited.public_id, reason=reason)
    return invited


def check_email(text: str) -> str:
    """Return the normalised email address, or raise ValidationFailed.

    Only ASCII letters are lowercased, so that the Kelvin sign, for example, does not become `k`.
    """
    if not (len(text) <= MAX_EMAIL_LENGTH and text.isprintable() and _EMAIL.fullmatch(text)):
        raise ValidationFailed.at(
            "/email", "must be a valid email address, such as ada@example.com"
        )
    return text.translate(_ASCII_LOWERCASE)


def get_member_by_email(session: Session, email: str, tenant_id: bytes | None = None) -> Member:
    """Return the member with this email address, in `tenant_id` if it is given.

    Raises:
        NotFound: No member has the address.
        AmbiguousMember: Members in several tenants have it.
    """
    conditions = () if tenant_id is None else (Member.tenant_id == tenant_id,)
    has_email = Member.email == email.translate(_ASCII_LOWERCASE)
    matches = list_members_where(session, has_email, *conditions)
    if not matches:
        raise NotFound(
            f"No member has the email address {email[:MAX_EMAIL_LENGTH]!r}. To see the members, "
            "run `restante member list`."
        )
    if len(matches) > 1:
        raise AmbiguousMember
    return matches[0]


def find_member_by_email(session: Session, email: str, tenant_id: bytes | None) -> Member | None:
    """Return the tenant's member with this address, or None. Tenant None is the platform.

    Raises:
        ValidationFailed: The address is invalid, and no member has it.
    """
    has_email = Member.email == email.translate(_ASCII_LOWERCASE)
    in_tenant = Member.tenant_id == tenant_id
    is_storable = email.isprintable() and " " not in email
    if is_storable and (matches := list_members_where(session, has_email, in_tenant)):
        return matches[0]
    check_email(email)
    return None


def get_member(session: Session, member_id: bytes) -> Member:
    """Return the member with this id, or raise NotFound."""
    return get_or_raise(session, select_members().where(Member.member_id == member_id))


def lock_member(session: Session, member_id: bytes) -> Member:
    """Lock the member's row and return the member, or raise NotFound."""
    session.execute(select(Member.member_id).filter_by(member_id=member_id).with_for_update())
    return get_member(session, member_id)


def mark_signed_in(session: Session, account: Member) -> bool:
    """Mark the member as active and signed in. Return False if they have been disabled."""
    is_enabled = Member.member_id == account.id, Member.status != MemberStatus.DISABLED
    values = {"status": MemberStatus.ACTIVE, "signed_in_at": database_now(session)}
    return bool(change_rows(session, update(Member).where(*is_enabled).values(values)))


def deactivate_member(
    session: Session,
    tenant_id: bytes | None,
    member_id: bytes,
    *,
    audit: AuditContext = IN_PROCESS,
) -> None:
    """Disable a member and delete their sessions, links and notification URL, or raise NotFound."""
    account = lock_member(session, member_id)
    if account.tenant_id != tenant_id:
        raise NotFound
    account.status = MemberStatus.DISABLED
    session.flush()
    for model in (MemberSession, SignInLink, MemberChannel):
        session.execute(delete(model).where(model.member_id == member_id))
    cancel_unused_approvals(session, member_id)
    record(session, tenant_id, audit, Action.MEMBER_DISABLE, account.public_id)


def reactivate_member(
    session: Session, account: Member, *, audit: AuditContext = IN_PROCESS
) -> Member:
    """Let a disabled member sign in again. Other members are left unchanged."""
    account = lock_member(session, account.id)
    if account.status is not MemberStatus.DISABLED:
        return account
    account.status = MemberStatus.ACTIVE if account.signed_in_at else MemberStatus.INVITED
    session.flush()
    record(session, account.tenant_id, audit, Action.MEMBER_ENABLE, account.public_id)
    return account


def unbind_member(session: Session, account: Member, *, audit: AuditContext = IN_PROCESS) -> None:
    """Unbind a member from their OIDC identity, and end their sessions.

    The next identity that signs in with the same verified email address is bound to the account.
    """
    account = lock_member(session, account.id)
    account.oidc_issuer = account.oidc_subject = account.oidc_hash = None
    session.flush()
    delete_sessions(session, account)
    reason = "unlinked from the identity provider"
    record(
        session, account.tenant_id, audit, Action.MEMBER_UPDATE, account.public_id, reason=reason
    )


def change_role(
    session: Session, account: Member, role: Role, *, audit: AuditContext = IN_PROCESS
) -> Member:
    """Change a member's role and end their sessions, so that they sign in with the new role."""
    account = lock_member(session, account.id)
    reason = f"role changed from {account.role} to {role}"
    involves_admin = Role.TENANT_ADMIN in (account.role, role)
    account.role = role
    session.flush()
    if involves_admin:
        update_approvals_inbox(session, account)
    delete_sessions(session, account)
    if not roles.role_allows(role, roles.Permission.DEVICES_APPROVE):
        cancel_unused_approvals(session, account.id)
    record(
        session, account.tenant_id, audit, Action.MEMBER_UPDATE, account.public_id, reason=reason
    )
    return account


def delete_device_links(session: Session, member_id: bytes) -> None:
    """Delete the unused links that a member created for another device.

    Call this before ending a session, so that its holder cannot return with such a link.
    """
    unused = delete(SignInLink).filter_by(member_id=member_id, used_at=None)
    session.execute(unused.filter_by(purpose="sign_in", issuer_id=member_id))


def delete_sessions(session: Session, account: Member) -> int:
    """Delete a member's sessions without auditing each one, and return their number."""
    delete_device_links(session, account.id)
    statement = delete(MemberSession).where(MemberSession.member_id == account.id)
    return change_rows(session, statement)


def select_members() -> Select[Member]:
    """Return a query for members with their tenants."""
    return select(Member).options(joinedload(Member.tenant))


def list_members_where(session: Session, *where: Any) -> list[Member]:
    """Return the members that meet all of the conditions, oldest first."""
    return list(session.scalars(select_members().where(*where).order_by(Member.member_id)))
