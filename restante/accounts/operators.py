"""Manage operators, and check what an administrator may do.

An operator is a person who uses the console. Each has one role, either in one tenant or on the
platform. An administrator is an operator or a service that manages a tenant. The API and the
console both pass an `Administrator` to operations, so one permission table decides for both.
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

from restante.accounts.approved_logins import cancel_unused_approvals
from restante.audit.chain import record
from restante.audit.entries import IN_PROCESS, Action, Actor, ActorKind, AuditContext
from restante.errors import InsufficientScope, NotFound, ValidationFailed
from restante.ids import Prefix, PublicIdProperty, encode_id, new_id
from restante.models.accounts import Tenant
from restante.models.members import Member, MemberChannel, MemberSession, SignInLink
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


class OperatorStatus(StrEnum):
    """An operator's status. `invited` means that they have never signed in."""

    INVITED = "invited"
    ACTIVE = "active"
    DISABLED = "disabled"


@dataclass(frozen=True, slots=True)
class Operator:
    """A person's account in one tenant. `tenant_id` is None for a platform operator."""

    id: bytes
    tenant_id: bytes | None
    tenant_name: str | None
    email: str
    role: roles.Role
    status: OperatorStatus
    subject_key: bytes | None = None
    """The hash of the operator's identity at the OIDC provider, once the account is bound to it."""
    tenant_suspended: bool = False

    @property
    def is_locked_out(self) -> bool:
        """Return whether the operator cannot sign in: it is disabled, or its tenant is suspended."""
        return self.status is OperatorStatus.DISABLED or self.tenant_suspended

    public_id = PublicIdProperty(Prefix.OPERATOR)

    @property
    def actor(self) -> Actor:
        """Return the operator as an actor for the audit log."""
        return Actor(ActorKind.OPERATOR, self.public_id)


OPERATORS = RowLoader(
    Operator,
    Member.__table__,
    tenant_name=Tenant.name,
    subject_key=Member.oidc_hash,
    tenant_suspended=and_(
        Member.tenant_id.is_not(None),
        Tenant.status.is_distinct_from(TenantStatus.ACTIVE.value),
    ),
)


class AmbiguousOperator(NotFound):
    """Operators in several tenants have this email address. Specify the tenant."""


def invite_operator(
    session: Session,
    tenant_id: bytes | None,
    *,
    email: str,
    role: roles.Role,
    audit: AuditContext = IN_PROCESS,
) -> Operator:
    """Create an operator with the status `invited`. The caller creates the sign-in link.

    Raises:
        ValidationFailed: The email address is invalid or already used in the tenant, or the role
            does not fit `tenant_id`. Only the platform role has no tenant.
    """
    email = check_email(email)
    if tenant_id is None and role is not roles.Role.PLATFORM_ADMIN:
        raise ValidationFailed.at("/tenant", f"is required for the {role} role")
    if tenant_id is not None and role is roles.Role.PLATFORM_ADMIN:
        raise ValidationFailed.at("/tenant", f"must be omitted for the {role} role")
    if lookup_operator(session, email, tenant_id) is not None:
        raise ValidationFailed.at("/email", f"must be unique, but {email} is already a member")
    operator_id = new_id()
    with retry_on_duplicate():
        session.execute(
            insert(Member).values(
                operator_id=operator_id,
                tenant_id=tenant_id,
                email=email,
                role=role.value,
                status=OperatorStatus.INVITED.value,
                created_at=database_now(session),
            )
        )
    invited = get_operator(session, operator_id)
    reason = f"{email}, {role}"
    record(session, tenant_id, audit, Action.OPERATOR_INVITE, invited.public_id, reason=reason)
    return invited


def check_email(text: str) -> str:
    """Return the normalised email address, or raise ValidationFailed.

    Only ASCII letters are lowercased, so that the Kelvin sign, for example, does not become `k`.
    """
    if not (len(text) <= MAX_EMAIL_LENGTH and text.isprintable() and _EMAIL.fullmatch(text)):
        raise ValidationFailed.at("/email", "must be a valid email address")
    return text.translate(_ASCII_LOWERCASE)


def find_operator(session: Session, email: str, tenant_id: bytes | None = None) -> Operator:
    """Return the operator with this email address, in `tenant_id` if it is given.

    Raises:
        NotFound: No operator has the address.
        AmbiguousOperator: Operators in several tenants have it.
    """
    conditions = () if tenant_id is None else (Member.tenant_id == tenant_id,)
    has_email = Member.email == email.translate(_ASCII_LOWERCASE)
    matches = find_operators(session, has_email, *conditions)
    if not matches:
        raise NotFound(
            f"No member has the email address {email[:MAX_EMAIL_LENGTH]!r}. To see the members, "
            "run `restante operator list`."
        )
    if len(matches) > 1:
        raise AmbiguousOperator
    return matches[0]


def lookup_operator(session: Session, email: str, tenant_id: bytes | None) -> Operator | None:
    """Return the tenant's operator with this address, or None. Tenant None is the platform."""
    has_email = Member.email == check_email(email)
    matches = find_operators(session, has_email, Member.tenant_id == tenant_id)
    return matches[0] if matches else None


def get_operator(session: Session, operator_id: bytes) -> Operator:
    """Return the operator with this id, or raise NotFound."""
    return OPERATORS.one(session, select_operators().where(Member.operator_id == operator_id))


def lock_operator(session: Session, operator_id: bytes) -> Operator:
    """Lock the operator's row and return the operator, or raise NotFound."""
    session.execute(select(Member.operator_id).filter_by(operator_id=operator_id).with_for_update())
    return get_operator(session, operator_id)


def mark_signed_in(session: Session, account: Operator) -> bool:
    """Mark the operator as active and signed in. Return False if they have been disabled."""
    result = change_rows(
        session,
        update(Member)
        .where(Member.operator_id == account.id, Member.status != OperatorStatus.DISABLED.value)
        .values(status=OperatorStatus.ACTIVE.value, signed_in_at=database_now(session)),
    )
    return bool(result)


def disable_operator(
    session: Session,
    tenant_id: bytes | None,
    operator_id: bytes,
    *,
    audit: AuditContext = IN_PROCESS,
) -> None:
    """Disable an operator and delete their sessions, links and notification URL, or raise NotFound."""
    result = change_rows(
        session,
        update(Member)
        .filter_by(operator_id=operator_id, tenant_id=tenant_id)
        .values(status=OperatorStatus.DISABLED.value),
    )
    if not result:
        raise NotFound
    for table in (MemberSession.__table__, SignInLink.__table__, MemberChannel.__table__):
        session.execute(delete(table).where(table.c.operator_id == operator_id))
    cancel_unused_approvals(session, operator_id)
    target = encode_id(Prefix.OPERATOR, operator_id)
    record(session, tenant_id, audit, Action.OPERATOR_DISABLE, target)


def enable_operator(
    session: Session, account: Operator, *, audit: AuditContext = IN_PROCESS
) -> Operator:
    """Let a disabled operator sign in again. Other operators are left unchanged."""
    if account.status is not OperatorStatus.DISABLED:
        return account
    query = select(Member.signed_in_at).filter_by(operator_id=account.id)
    signed_in_at = session.execute(query).scalar_one()
    status = OperatorStatus.INVITED if signed_in_at is None else OperatorStatus.ACTIVE
    update_operator(session, account, status=status.value)
    record(session, account.tenant_id, audit, Action.OPERATOR_ENABLE, account.public_id)
    return replace(account, status=status)


def unbind_operator(
    session: Session, account: Operator, *, audit: AuditContext = IN_PROCESS
) -> None:
    """Unbind an operator from their OIDC identity, and end their sessions.

    The next identity that signs in with the same verified email address is bound to the account.
    """
    update_operator(session, account, oidc_issuer=None, oidc_subject=None, oidc_hash=None)
    delete_sessions(session, account)
    reason = "unlinked from the identity provider"
    record(
        session, account.tenant_id, audit, Action.OPERATOR_UPDATE, account.public_id, reason=reason
    )


def change_role(
    session: Session, account: Operator, role: roles.Role, *, audit: AuditContext = IN_PROCESS
) -> Operator:
    """Change an operator's role and end their sessions, so that they sign in with the new role."""
    update_operator(session, account, role=role.value)
    delete_sessions(session, account)
    if not roles.role_allows(role, roles.Permission.DEVICES_APPROVE):
        cancel_unused_approvals(session, account.id)
    reason = f"role changed from {account.role} to {role}"
    record(
        session, account.tenant_id, audit, Action.OPERATOR_UPDATE, account.public_id, reason=reason
    )
    return replace(account, role=role)


def update_operator(session: Session, account: Operator, **values: Any) -> None:
    """Set columns of an operator's row."""
    statement = update(Member).where(Member.operator_id == account.id)
    session.execute(statement.values(values))


def delete_device_links(session: Session, operator_id: bytes) -> None:
    """Delete the unused links that an operator created for another device.

    Call this before ending a session, so that its holder cannot return with such a link.
    """
    unused = delete(SignInLink).filter_by(operator_id=operator_id, used_at=None)
    session.execute(unused.filter_by(purpose="sign_in", issuer_id=operator_id))


def delete_sessions(session: Session, account: Operator) -> int:
    """Delete an operator's sessions without auditing each one, and return their number."""
    delete_device_links(session, account.id)
    statement = delete(MemberSession).where(MemberSession.operator_id == account.id)
    return change_rows(session, statement)


def select_operators(*extra_columns: Any) -> AnySelect:
    """Return a query for operators with their tenants' names and any extra columns."""
    in_tenant = Tenant.tenant_id == Member.tenant_id
    return OPERATORS.select(*extra_columns).outerjoin(Tenant, in_tenant)


def find_operators(session: Session, *where: Any) -> list[Operator]:
    """Return the operators that meet all of the conditions, oldest first."""
    return OPERATORS.all(session, select_operators().where(*where).order_by(Member.operator_id))


@dataclass(frozen=True, slots=True)
class Administrator:
    """A caller that manages a tenant: a service with scopes, or an operator with a role.

    Attributes:
        audit: The context for the audit entries that the caller causes.
        role: The operator's role, or None for a service.
        sudo: Whether the operator has recently re-authenticated.
    """

    tenant_id: bytes
    audit: AuditContext
    scopes: frozenset[Scope] = frozenset()
    role: roles.Role | None = None
    sudo: bool = False

    @classmethod
    def from_service(cls, principal: Principal, audit: AuditContext) -> Administrator:
        """Build an administrator from a service's token."""
        return cls(principal.tenant_id, audit, scopes=principal.scopes)

    @classmethod
    def from_operator(cls, operator: Operator, audit: AuditContext, *, sudo: bool) -> Administrator:
        """Build an administrator from an operator. Raises PermissionDenied for a platform operator."""
        if operator.tenant_id is None:
            raise roles.PermissionDenied
        return cls(operator.tenant_id, audit, role=operator.role, sudo=sudo)

    def require(self, *permissions: roles.Permission) -> None:
        """Require at least one of the permissions.

        Raises:
            InsufficientScope: The service lacks the scope.
            PermissionDenied: The operator's role lacks the permission.
            SudoRequired: The operator has the permission, but must re-authenticate first.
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
