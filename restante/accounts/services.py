"""Create services: clients of a tenant that have no inbox.

A caller cannot gain privileges through a service that it creates.
"""

from __future__ import annotations

from collections.abc import Sequence

from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.enrollment import EnrolledClient, enroll_client
from restante.accounts.grants import check_grants
from restante.accounts.projects import load_projects
from restante.audit.entries import IN_PROCESS, AuditContext
from restante.errors import InsufficientScope, ValidationFailed
from restante.models.accounts import PrincipalKind
from restante.permissions.roles import Permission
from restante.permissions.scopes import ProjectScope, Scope, ScopeAction, TenantScope


def create_service(
    session: Session,
    tenant_id: bytes,
    *,
    name: str,
    scopes: Sequence[str],
    audit: AuditContext = IN_PROCESS,
) -> EnrolledClient:
    """Create a service, without a permission check.

    Raises:
        ValidationFailed: The name is invalid or taken, or `scopes` is empty or invalid.
    """
    if not scopes:
        raise ValidationFailed.at("/scopes", "must have at least one scope")
    granted = check_grants(
        scopes, PrincipalKind.SERVICE, slugs=load_projects(session, tenant_id), pointer="/scopes"
    )
    return enroll_client(
        session, tenant_id, PrincipalKind.SERVICE, name=name, grants=granted, audit=audit
    )


def add_service(
    session: Session, admin: AdminCaller, *, name: str, scopes: Sequence[str]
) -> EnrolledClient:
    """Create a service on behalf of an administrator, and return it with its secret.

    The caller needs the permissions to write agents and to assign grants. A service can pass on
    only the scopes in its own token. That excludes `*`, which no token contains.

    Raises:
        ValidationFailed: The name or a scope is invalid.
        InsufficientScope: The calling service lacks one of the scopes.
    """
    admin.require(Permission.AGENTS_WRITE)
    slugs = load_projects(session, admin.tenant_id)
    requested = check_grants(scopes, PrincipalKind.SERVICE, slugs=slugs, pointer="/scopes")
    admin.require_can_grant(requested)
    if admin.role is None:
        _require_own_scopes(admin, requested)
    return create_service(session, admin.tenant_id, name=name, scopes=scopes, audit=admin.audit)


def _require_own_scopes(admin: AdminCaller, requested: Sequence[Scope]) -> None:
    for index, scope in enumerate(requested):
        if isinstance(scope, ProjectScope) and scope.project == "*":
            raise ValidationFailed.at(
                f"/scopes/{index}",
                "must not use *, because a service can grant only the scopes in its own token. "
                "List each project, or ask a tenant admin to create the service",
            )
        if not _has_scope(admin, scope):
            raise InsufficientScope(str(scope))


def _has_scope(admin: AdminCaller, scope: Scope) -> bool:
    # The tenant-wide publish scope covers every project.
    publishes = isinstance(scope, ProjectScope) and scope.action is ScopeAction.PUBLISH
    return scope in admin.scopes or (publishes and TenantScope.EVENTS_PUBLISH in admin.scopes)
