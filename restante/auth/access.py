"""Work out what an agent's credentials may do."""

from __future__ import annotations

from functools import cache

from sqlalchemy import func, select
from sqlalchemy.orm import Session

from restante.accounts.grants import ALL_PROJECTS, load_grants_by_principal
from restante.accounts.projects import load_projects
from restante.auth.credentials import select_all_usable_credentials, select_usable_credentials
from restante.models.accounts import Client, ClientStatus, GrantedScope
from restante.models.auth import GRANTED, Credential, Login
from restante.permissions.scopes import ProjectScope, Scope, ScopeAction
from restante.permissions.token_scopes import resolve_login_scopes
from restante.storage.remembered import remembered


@remembered
def load_claimable_projects(
    session: Session, tenant_id: bytes, agent_ids: tuple[bytes, ...]
) -> dict[bytes, frozenset[bytes]]:
    """Return, for each agent, the ids of the projects in which a live credential of it may claim.

    The number of statements does not depend on the number of agents. The agent's status is not
    checked. Webhook deliveries and answers by members need no credential.
    """
    projects = load_projects(session, tenant_id)
    grants = load_grants_by_principal(session, agent_ids)

    @cache  # Most agents of a fleet have the same grants.
    def resolve(approved: str, granted: frozenset[Scope]) -> frozenset[bytes]:
        return frozenset(
            projects[scope.project].id
            for scope in resolve_login_scopes(approved, grants=granted, slugs=projects)
            if isinstance(scope, ProjectScope) and scope.action is ScopeAction.CLAIM
        )

    claimable = dict.fromkeys(agent_ids, frozenset[bytes]())
    query = select_usable_credentials(session, *agent_ids).with_only_columns(
        Credential.principal_id, func.coalesce(Login.scopes, GRANTED)
    )
    for agent_id, approved in session.execute(query):
        claimable[agent_id] |= resolve(approved, grants[agent_id])
    return claimable


def load_unhindered_projects(session: Session, tenant_id: bytes) -> dict[bytes, frozenset[bytes]]:
    """Return the ids of projects in which a tenant's agents certainly may claim, by agent id.

    One statement covers the usual agent, which is active, is not paused, and has a credential that
    follows its grants. For any other, use `load_claimable_projects`.
    """
    projects = load_projects(session, tenant_id)
    covered = {slug: {project.id} for slug, project in projects.items()}
    covered[ALL_PROJECTS] = {project.id for project in projects.values()}
    by_scope = {
        str(ProjectScope(slug, ScopeAction.CLAIM)): frozenset(ids) for slug, ids in covered.items()
    }
    credential = (
        select_all_usable_credentials(session)
        .with_only_columns(Credential.credential_id)
        .where(Credential.principal_id == Client.principal_id)
        .where(func.coalesce(Login.scopes, GRANTED) == GRANTED)
        .limit(1)
    )
    query = (
        select(Client.principal_id, GrantedScope.scope)
        .prefix_with("STRAIGHT_JOIN", dialect="mysql")
        .with_hint(GrantedScope, "FORCE INDEX (PRIMARY)", "mysql")
        .join_from(Client, GrantedScope, GrantedScope.principal_id == Client.principal_id)
        .where(Client.tenant_id == tenant_id, Client.status == ClientStatus.ACTIVE)
        .where(~Client.paused, ~Client.answered_by_people)
        .where(credential.scalar_subquery().is_not(None))
        .where(GrantedScope.scope.like(f"%:{ScopeAction.CLAIM}"))
    )
    found = dict[bytes, frozenset[bytes]]()
    for agent_id, scope in session.connection().execute(query).all():
        if ids := by_scope.get(scope):
            found[agent_id] = found[agent_id] | ids if agent_id in found else ids
    return found
