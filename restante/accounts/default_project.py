"""Choose a client's default project, which applies to requests that name no project.

The default is the first project that the client could use. It grants no access. Only an explicit
choice changes it, so that no later project, grant or revocation sends a program's events or memory
elsewhere.
"""

from __future__ import annotations

from collections.abc import Collection

from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.models.accounts import Client, GrantedScope, Project
from restante.permissions.scopes import ProjectScope, Scope, ScopeAction, TenantScope


def find_only_project(session: Session, tenant_id: bytes) -> str | None:
    """Return the slug of the tenant's project, or None unless it has exactly one.

    Use this for a default that gives access, which must never choose among projects.
    """
    slugs = _list_oldest_first(session, tenant_id)
    return slugs[0] if len(slugs) == 1 else None


def find_default_project(
    session: Session, tenant_id: bytes, grants: Collection[Scope]
) -> str | None:
    """Return the oldest project in which the grants allow publishing, or else anything, or None."""
    slugs = _list_oldest_first(session, tenant_id)
    for scopes in (filter(_allows_publishing, grants), grants):
        covered = {scope.project if isinstance(scope, ProjectScope) else "*" for scope in scopes}
        for slug in slugs:
            if slug in covered or "*" in covered:
                return slug
    return None


def _allows_publishing(grant: Scope) -> bool:
    if isinstance(grant, ProjectScope):
        return grant.action is ScopeAction.PUBLISH
    return grant is TenantScope.EVENTS_PUBLISH


def assign_first_project(session: Session, project: Project) -> None:
    """Make a tenant's first project the default of the clients that already have a grant.

    Those grants cannot name a project, so they cover all projects.
    """
    in_tenant = Client.tenant_id == project.tenant_id
    # A concurrent change of grants either commits before this lock, or sees the project.
    session.execute(select(Client.principal_id).where(in_tenant).with_for_update())
    has_grant = select(GrantedScope).where(GrantedScope.principal_id == Client.principal_id)
    for client in session.scalars(select(Client).where(in_tenant, has_grant.exists())):
        client.default_project = project.slug
    session.flush()


def _list_oldest_first(session: Session, tenant_id: bytes) -> list[str]:
    query = select(Project.created_at, Project.project_id, Project.slug)
    return [row.slug for row in sorted(session.execute(query.filter_by(tenant_id=tenant_id)))]
