"""Check what an administrator may do.

An administrator is a member or a service that manages a tenant. The API and the console both pass
an `AdminCaller` to operations, so one permission table decides for both.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from sqlalchemy.orm import Session

from restante.audit.chain import record
from restante.audit.entries import Action, AuditContext
from restante.errors import InsufficientScope
from restante.models.members import Member, Role
from restante.models.types import not_null
from restante.permissions import roles
from restante.permissions.principal import NoSingleScope, Principal
from restante.permissions.scopes import Scope, TenantScope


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
    role: Role | None = None
    sudo: bool = False

    @classmethod
    def from_service(cls, principal: Principal, audit: AuditContext) -> AdminCaller:
        """Build an administrator from a service's token."""
        return cls(principal.tenant_id, audit, scopes=principal.scopes)

    @classmethod
    def from_member(cls, member: Member, audit: AuditContext, *, sudo: bool) -> AdminCaller:
        """Build an administrator from a member.

        Raises:
            PermissionDenied: The member is a platform admin or a reviewer. Many reads check no
                permission of their own, so neither may ever become their caller.
        """
        roles.require(member.role, roles.Permission.EVENTS_READ)
        return cls(not_null(member.tenant_id), audit, role=member.role, sudo=sudo)

    def require(self, *permissions: roles.Permission) -> None:
        """Require at least one of the permissions.

        Raises:
            InsufficientScope: The service lacks the scope.
            PermissionDenied: The member's role lacks the permission.
            SudoRequired: The member has the permission, but must re-authenticate first.
        """
        if self.role is None:
            scopes = [scope for p in permissions for scope in roles.scopes_for_permission(p)]
            if not scopes:
                description = roles.RULES[permissions[0]].description
                raise NoSingleScope(f"Only a member can {description}. Ask a tenant admin.")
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
