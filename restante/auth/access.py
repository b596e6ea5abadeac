"""Work out what an agent's credentials may do."""

from __future__ import annotations

from collections.abc import Collection
from functools import cache

from sqlalchemy import func
from sqlalchemy.orm import Session

from restante.accounts.grants import load_grants_by_principal
from restante.accounts.projects import load_projects
from restante.auth.credentials import select_usable_credentials
from restante.models.auth import GRANTED, Credential, Login
from restante.permissions.scopes import ProjectScope, Scope, ScopeAction
from restante.permissions.token_scopes import resolve_login_scopes


def load_claimable_projects(
    session: Session, tenant_id: bytes, agent_ids: Collection[bytes]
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
