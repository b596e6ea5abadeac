"""Manage members, and check what an administrator may do.

A member is a person who uses the console. Each has one role, either in one tenant or on the
platform. An administrator is a member or a service that manages a tenant. The API and the
console both pass an `AdminCaller` to operations, so one permission table decides for both.
"""

from __future__ import annotations

import re
import string
from collections.abc import Collection
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any

from sqlalchemy import and_, delete, insert, select, update
from sqlalchemy.orm import Session

from restante import models
from restante.accounts.approved_logins import cancel_unused_approvals
from restante.audit.chain import record
from restante.audit.entries import IN_PROCESS, Action, Actor, ActorKind, AuditContext
from restante.errors import InsufficientScope, NotFound, ValidationFailed
from restante.ids import Prefix, PublicIdProperty, encode_id, new_id
from restante.models.accounts import Tenant
from restante.models.members import MemberChannel, MemberSession, SignInLink
from restante.models.types import AnySelect
from restante.permissions import roles
from restante.permissions.principal import NoSingleScope, Principal
from restante.permissions.scopes import Scope, TenantScope
from restante.storage.clock import database_now
from restante.storage.loading import RowLoader, change_rows
from restante.storage.tenant_status import TenantStatus
from restante.storage.transaction import retry_on_duplicate

MAX_EMAIL_LENGTH = 254
_EMAIL = re.compile(r"[^@\s]+@[^@\s]+")
_ASCII_LOWERCASE = str.maketrans(string.ascii_uppercase, string.ascii_lowercase)


class MemberStatus(StrEnum):
    """A member's status. `invited` means that they have never signed in."""

    INVITED = "invited"
    ACTIVE = "active"
    DISABLED = "disabled"


@dataclass(frozen=True, slots=True)
class Member:
    """A person's account in one tenant. `tenant_id` is None for a platform member."""

    id: bytes
    tenant_id: bytes | None
    tenant_name: str | None
    email: str
    role: roles.Role
    status: MemberStatus
    subject_key: bytes | None = None
    """The hash of the member's identity at the OIDC provider, once the account is bound to it."""
    tenant_suspended: bool = False

    @property
    def is_locked_out(self) -> bool:
        """Return whether the member cannot sign in: it is disabled, or its tenant is suspended."""
        return self.status is MemberStatus.DISABLED or self.tenant_suspended

    public_id = PublicIdProperty(Prefix.MEMBER)

    @property
    def actor(self) -> Actor:
        """Return the member as an actor for the audit log."""
        return Actor(ActorKind.MEMBER, self.public_id)


MEMBERS = RowLoader(
    Member,
    models.members.Member.__table__,
    tenant_name=Tenant.name,
    subject_key=models.members.Member.oidc_hash,
    tenant_suspended=and_(
        models.members.Member.tenant_id.is_not(None),
        Tenant.status.is_distinct_from(TenantStatus.ACTIVE.value),
    ),
)


class AmbiguousMember(NotFound):
    """Members in several tenants have this email address. Specify the tenant."""


def create_member(
    session: Session,
    tenant_id: bytes | None,
    *,
    email: str,
    role: roles.Role,
    audit: AuditContext = IN_PROCESS,
) -> Member:
    """Create a member with the status `invited`. The caller creates the sign-in link.

    Raises:
        ValidationFailed: The email address is invalid or already used in the tenant, or the role
            does not fit `tenant_id`. Only the platform role has no tenant.
    """
    email = check_email(email)
    if tenant_id is None and role is not roles.Role.PLATFORM_ADMIN:
        raise ValidationFailed.at("/tenant", f"is required for the {role} role")
    if tenant_id is not None and role is roles.Role.PLATFORM_ADMIN:
        raise ValidationFailed.at("/tenant", f"must be omitted for the {role} role")
    if find_member_by_email(session, email, tenant_id) is not None:
        raise ValidationFailed.at("/email", f"must be unique, but {email} is already a member")
    member_id = new_id()
    with retry_on_duplicate():
        session.execute(
            insert(models.members.Member).values(
                member_id=member_id,
                tenant_id=tenant_id,
                email=email,
                role=role.value,
                status=MemberStatus.INVITED.value,
                created_at=database_now(session),
            )
        )
    invited = get_member(session, member_id)
    reason = f"{email}, {role}"
    record(session, tenant_id, audit, Action.MEMBER_INVITE, invited.public_id, reason=reason)
    return invited


def check_email(text: str) -> str:
    """Return the normalised email address, or raise ValidationFailed.

    Only ASCII letters are lowercased, so that the Kelvin sign, for example, does not become `k`.
    """
    if not (len(text) <= MAX_EMAIL_LENGTH and text.isprintable() and _EMAIL.fullmatch(text)):
        raise ValidationFailed.at("/email", "must be a valid email address")
    return text.translate(_ASCII_LOWERCASE)


def get_member_by_email(session: Session, email: str, tenant_id: bytes | None = None) -> Member:
    """Return the member with this email address, in `tenant_id` if it is given.

    Raises:
        NotFound: No member has the address.
        AmbiguousMember: Members in several tenants have it.
    """
    conditions = () if tenant_id is None else (models.members.Member.tenant_id == tenant_id,)
    has_email = models.members.Member.email == email.translate(_ASCII_LOWERCASE)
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
    """Return the tenant's member with this address, or None. Tenant None is the platform."""
    has_email = models.members.Member.email == check_email(email)
    matches = list_members_where(session, has_email, models.members.Member.tenant_id == tenant_id)
    return matches[0] if matches else None


def get_member(session: Session, member_id: bytes) -> Member:
    """Return the member with this id, or raise NotFound."""
    return MEMBERS.one(
        session, select_members().where(models.members.Member.member_id == member_id)
    )


def lock_member(session: Session, member_id: bytes) -> Member:
    """Lock the member's row and return the member, or raise NotFound."""
    session.execute(
        select(models.members.Member.member_id).filter_by(member_id=member_id).with_for_update()
    )
    return get_member(session, member_id)


def mark_signed_in(session: Session, account: Member) -> bool:
    """Mark the member as active and signed in. Return False if they have been disabled."""
    result = change_rows(
        session,
        update(models.members.Member)
        .where(
            models.members.Member.member_id == account.id,
            models.members.Member.status != MemberStatus.DISABLED.value,
        )
        .values(status=MemberStatus.ACTIVE.value, signed_in_at=database_now(session)),
    )
    return bool(result)


def deactivate_member(
    session: Session,
    tenant_id: bytes | None,
    member_id: bytes,
    *,
    audit: AuditContext = IN_PROCESS,
) -> None:
    """Disable a member and delete their sessions, links and notification URL, or raise NotFound."""
    result = change_rows(
        session,
        update(models.members.Member)
        .filter_by(member_id=member_id, tenant_id=tenant_id)
        .values(status=MemberStatus.DISABLED.value),
    )
    if not result:
        raise NotFound
    for table in (MemberSession.__table__, SignInLink.__table__, MemberChannel.__table__):
        session.execute(delete(table).where(table.c.member_id == member_id))
    cancel_unused_approvals(session, member_id)
    target = encode_id(Prefix.MEMBER, member_id)
    record(session, tenant_id, audit, Action.MEMBER_DISABLE, target)


def reactivate_member(
    session: Session, account: Member, *, audit: AuditContext = IN_PROCESS
) -> Member:
    """Let a disabled member sign in again. Other members are left unchanged."""
    if account.status is not MemberStatus.DISABLED:
        return account
    query = select(models.members.Member.signed_in_at).filter_by(member_id=account.id)
    signed_in_at = session.execute(query).scalar_one()
    status = MemberStatus.INVITED if signed_in_at is None else MemberStatus.ACTIVE
    update_member(session, account, status=status.value)
    record(session, account.tenant_id, audit, Action.MEMBER_ENABLE, account.public_id)
    return replace(account, status=status)


def unbind_member(session: Session, account: Member, *, audit: AuditContext = IN_PROCESS) -> None:
    """Unbind a member from their OIDC identity, and end their sessions.

    The next identity that signs in with the same verified email address is bound to the account.
    """
    update_member(session, account, oidc_issuer=None, oidc_subject=None, oidc_hash=None)
    delete_sessions(session, account)
    reason = "unlinked from the identity provider"
    record(
        session, account.tenant_id, audit, Action.MEMBER_UPDATE, account.public_id, reason=reason
    )


def change_role(
    session: Session, account: Member, role: roles.Role, *, audit: AuditContext = IN_PROCESS
) -> Member:
    """Change a member's role and end their sessions, so that they sign in with the new role."""
    update_member(session, account, role=role.value)
    delete_sessions(session, account)
    if not roles.role_allows(role, roles.Permission.DEVICES_APPROVE):
        cancel_unused_approvals(session, account.id)
    reason = f"role changed from {account.role} to {role}"
    record(
        session, account.tenant_id, audit, Action.MEMBER_UPDATE, account.public_id, reason=reason
    )
    return replace(account, role=role)


def update_member(session: Session, account: Member, **values: Any) -> None:
    """Set columns of a member's row."""
    statement = update(models.members.Member).where(models.members.Member.member_id == account.id)
    session.execute(statement.values(values))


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


def select_members(*extra_columns: Any) -> AnySelect:
    """Return a query for members with their tenants' names and any extra columns."""
    in_tenant = Tenant.tenant_id == models.members.Member.tenant_id
    return MEMBERS.select(*extra_columns).outerjoin(Tenant, in_tenant)


def list_members_where(session: Session, *where: Any) -> list[Member]:
    """Return the members that meet all of the conditions, oldest first."""
    return MEMBERS.all(
        session, select_members().where(*where).order_by(models.members.Member.member_id)
    )


@dataclass(frozen=True, slots=True)
class AdminCaller:
    """A caller that manages a tenant: a service with scopes, or a member with a role.

    Attributes:
        audit: The context for the audit entries that the caller causes.
        role: The member's role, or None for a service.
        sudo: Whether the member has recently re-authenticated.
    """

    tenant_id: bytes
    audit: AuditContext
    scopes: frozenset[Scope] = frozenset()
    role: roles.Role | None = None
    sudo: bool = False

    @classmethod
    def from_service(cls, principal: Principal, audit: AuditContext) -> AdminCaller:
        """Build an administrator from a service's token."""
        return cls(principal.tenant_id, audit, scopes=principal.scopes)

    @classmethod
    def from_member(cls, member: Member, audit: AuditContext, *, sudo: bool) -> AdminCaller:
        """Build an administrator from a member. Raises PermissionDenied for a platform member."""
        if member.tenant_id is None:
            raise roles.PermissionDenied
        return cls(member.tenant_id, audit, role=member.role, sudo=sudo)

    def require(self, *permissions: roles.Permission) -> None:
        """Require at least one of the permissions.

        Raises:
            InsufficientScope: The service lacks the scope.
            PermissionDenied: The member's role lacks the permission.
            SudoRequired: The member has the permission, but must re-authenticate first.
        """
        if self.role is None:
            scopes = [
                scope
                for permission in permissions
                for scope in roles.scopes_for_permission(permission)
            ]
            if not scopes:
                description = roles.RULES[permissions[0]].description
                raise NoSingleScope(f"Only a member can {description}. Use the console.")
            if self.scopes.isdisjoint(scopes):
                raise InsufficientScope(scopes[0])
            return
        matching = [roles.RULES[p] for p in permissions if roles.role_allows(self.role, p)]
        if not matching:
            raise roles.permission_error(permissions[0])
        if not self.sudo and all(rule.requires_sudo for rule in matching):
            raise roles.SudoRequired

    def require_can_grant(self, scopes: Collection[Scope]) -> None:
        """Require the authority to hand out `scopes`, as grants or through a client's secret.

        The caller needs the permission to assign grants. A service must also have every `tenant:`
        scope that it hands out, so that it cannot escalate its privileges through another client.
        """
        if not scopes:
            return
        self.require(roles.Permission.GRANTS_WRITE)
        if self.role is None:
            tenant = {scope for scope in scopes if isinstance(scope, TenantScope)}
            for missing in sorted(tenant - self.scopes):
                raise InsufficientScope(missing)

    def require_can_act_as(self, scopes: Collection[Scope]) -> None:
        """Require the authority to create a credential for a client that has `scopes`.

        The creator of a credential can act as that client. So the caller must be able to grant
        every scope that it does not have itself.
        """
        self.require_can_grant(frozenset(scopes) - self.scopes)

    def record(
        self,
        session: Session,
        action: Action,
        target: str | None = None,
        *,
        reason: str | None = None,
    ) -> None:
        """Add an action of this caller to the tenant's audit log, in the session's transaction."""
        record(session, self.tenant_id, self.audit, action, target, reason=reason)
