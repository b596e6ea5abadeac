"""Create services: clients of a tenant that have no inbox.

A caller cannot gain privileges through a service that it creates.
"""

from __future__ import annotations

from collections.abc import Sequence

from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.enrollment import EnrolledClient, enroll_client
from restante.accounts.grants import check_grants, require_can_grant_to_service
from restante.accounts.projects import load_projects
from restante.audit.entries import IN_PROCESS, AuditContext
from restante.errors import ValidationFailed
from restante.models.accounts import PrincipalKind
from restante.permissions.roles import Permission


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

    The caller needs the permissions to write agents and to assign grants.

    Raises:
        ValidationFailed: The name or a scope is invalid.
        InsufficientScope: The calling service lacks one of the scopes.
    """
    admin.require(Permission.AGENTS_WRITE)
    slugs = load_projects(session, admin.tenant_id)
    requested = check_grants(scopes, PrincipalKind.SERVICE, slugs=slugs, pointer="/scopes")
    require_can_grant_to_service(admin, requested, texts=scopes, pointer="/scopes")
    return create_service(session, admin.tenant_id, name=name, scopes=scopes, audit=admin.audit)
