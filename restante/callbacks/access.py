"""Find the projects whose events a callback may receive, from its agent's current grants."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, NamedTuple

from sqlalchemy import bindparam, select
from sqlalchemy.orm import Session

from restante.accounts.grants import load_grants_by_principal
from restante.accounts.projects import load_projects
from restante.models.accounts import Client, PrincipalKind
from restante.models.callbacks import Callback, CallbackMode
from restante.permissions.principal import CachedProject, Principal
from restante.permissions.scopes import ProjectScope, ScopeAction
from restante.permissions.token_scopes import expand_grants
from restante.storage.statements import CompiledStatement

_DELIVERY_ACTIONS = (ScopeAction.READ, ScopeAction.CLAIM, ScopeAction.CALLBACK)


def list_callback_projects(agent: Principal | None, hook: Callback) -> tuple[CachedProject, ...]:
    """Return the callback's projects in which its agent has the scopes that its mode needs.

    An agent that is not active is passed as None, and has no projects.
    """
    if agent is None:
        return ()
    reachable = set(agent.allowed_projects(ScopeAction.CLAIM))
    if hook.mode is CallbackMode.NOTIFY:
        reachable.update(agent.allowed_projects(ScopeAction.READ))
    return tuple(
        project
        for project in agent.allowed_projects(ScopeAction.CALLBACK)
        if project in reachable and (hook.projects is None or project.slug in hook.projects)
    )


def load_active_agents(session: Session, agent_ids: Collection[bytes]) -> dict[bytes, Principal]:
    """Return those of the agents that are active, with the granted scopes that callbacks use."""
    if not agent_ids:
        return {}
    grants = {
        agent_id: [
            s for s in scopes if isinstance(s, ProjectScope) and s.action in _DELIVERY_ACTIONS
        ]
        for agent_id, scopes in load_grants_by_principal(session, agent_ids).items()
    }
    rows = _ACTIVE_AGENTS.rows(session, {"ids": sorted(agent_ids)})
    projects = {t: load_projects(session, t) for t in {row.tenant_id for row in rows}}
    return {
        row.principal_id: Principal(
            row.tenant_id,
            PrincipalKind.AGENT,
            row.principal_id,
            row.name,
            frozenset(expand_grants(grants[row.principal_id], projects[row.tenant_id])),
            projects[row.tenant_id],
            row.default_project,
            answered_by_people=bool(row.answered_by_people),
        )
        for row in rows
    }


class _AgentRow(NamedTuple):
    principal_id: bytes
    tenant_id: bytes
    name: str
    default_project: str | None
    answered_by_people: int


_IDS: Any = bindparam("ids", expanding=True)
_ACTIVE_AGENTS = CompiledStatement(
    select(*Client.__table__.c[_AgentRow._fields]).where(
        Client.principal_id.in_(_IDS), Client.status == "active"
    ),
    _AgentRow,
)
