"""Work out what an agent's credentials may do."""

from __future__ import annotations

from collections.abc import Collection

from sqlalchemy.orm import Session

from restante.accounts.grants import load_grants_by_principal
from restante.accounts.projects import load_projects
from restante.auth.credentials import load_usable_credentials
from restante.models.auth import GRANTED
from restante.permissions.scopes import ProjectScope, ScopeAction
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
    return {
        agent_id: frozenset(
            projects[scope.project].id
            for approved in {GRANTED if c.scopes is None else c.scopes for c in credentials}
            for scope in resolve_login_scopes(approved, grants=grants[agent_id], slugs=projects)
            if isinstance(scope, ProjectScope) and scope.action is ScopeAction.CLAIM
        )
        for agent_id, credentials in load_usable_credentials(session, agent_ids).items()
    }
