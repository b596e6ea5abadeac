"""The choices in the scope editor, which agents and services share."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from sqlalchemy.orm import Session

from blueprints.console.common.lookups import load_slugs
from restante.accounts.grants import ALL_PROJECTS, group_by_project
from restante.models.accounts import PrincipalKind
from restante.permissions.scopes import Scope, ScopeAction, TenantScope

MAX_PROJECT_ROWS = 40
"""The number of projects without a grant that the editor shows. The others are folded away."""
SCOPE_DESCRIPTIONS: Mapping[str, str] = {
    TenantScope.EVENTS_PUBLISH: "Publish events to any agent in any project",
    TenantScope.EVENTS_READ: "View the status of any event",
    TenantScope.EVENTS_CANCEL: "Cancel events",
    TenantScope.MEMORY_WRITE: "Write the memory of any agent",
    TenantScope.DATA_ERASE: "Permanently erase events and the data of removed agents",
    TenantScope.AGENTS_READ: "View agents, services, projects and credentials (without secrets)",
    TenantScope.AGENTS_WRITE: "Create and update agents, services, projects and settings",
    TenantScope.GRANTS_READ: "View the scopes of agents and services",
    TenantScope.GRANTS_WRITE: "Change the scopes of agents and services",
    TenantScope.CALLBACKS_READ: "View callbacks",
    TenantScope.CALLBACKS_WRITE: "Approve, reject and suspend callbacks",
    TenantScope.SOURCES_READ: "View sources",
    TenantScope.SOURCES_WRITE: "Create, change and delete sources",
    TenantScope.QUARANTINE_READ: "View quarantined events and their payloads",
    TenantScope.QUARANTINE_WRITE: "Redrive, amend and discard quarantined events",
    TenantScope.AUDIT_READ: "View the audit log",
}
"""The scopes that producers need come first."""
PRIVILEGED_SCOPES = (TenantScope.AGENTS_WRITE, TenantScope.GRANTS_WRITE)
"""These scopes allow changing other clients and their grants."""


def load_editor(session: Session, kind: PrincipalKind, scopes: Collection[Scope]) -> dict[str, Any]:
    """Return the argument of the macros in `macros/scopes.html`. Projects with a scope come first."""
    granted = group_by_project(scopes)
    slugs = (ALL_PROJECTS, *load_slugs(session))
    others = [slug for slug in slugs if slug not in granted]
    is_agent = kind is PrincipalKind.AGENT
    # A service has no inbox, so it needs only `publish`. It must be able to give up any other action.
    service_actions = {ScopeAction.PUBLISH}.union(*granted.values())
    return {
        "selected": sorted(map(str, scopes)),
        "slugs": [*granted, *others[:MAX_PROJECT_ROWS]],
        "folded_slugs": others[MAX_PROJECT_ROWS:],
        "actions": [action for action in ScopeAction if is_agent or action in service_actions],
        "tenant_scopes": {} if is_agent else SCOPE_DESCRIPTIONS,
        "privileged_scopes": PRIVILEGED_SCOPES,
    }
