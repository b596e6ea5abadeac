"""Parse OAuth scopes and match them against grants."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum

SLUG = re.compile(r"[A-Za-z0-9_-]{1,64}")
DEFAULT_PROJECT = "~"
"""Stands for the caller's default project where a slug cannot be left out: in a path or a scope."""


class ScopeAction(StrEnum):
    """The action that an `agent:<project>:<action>` scope allows in its project."""

    READ = "read"
    CLAIM = "claim"
    PUBLISH = "publish"
    MEMORY = "memory"
    CALLBACK = "callback"
    PEER_MEMORY = "peer_memory"


DEFAULT_AGENT_ACTIONS = (
    ScopeAction.READ,
    ScopeAction.CLAIM,
    ScopeAction.PUBLISH,
    ScopeAction.MEMORY,
)
"""What the console, the command line and the demo grant to a new agent by default."""


class TenantScope(StrEnum):
    """A scope that allows a service to act across its tenant."""

    AGENTS_READ = "tenant:agents:read"
    AGENTS_WRITE = "tenant:agents:write"
    GRANTS_READ = "tenant:grants:read"
    GRANTS_WRITE = "tenant:grants:write"
    CALLBACKS_READ = "tenant:callbacks:read"
    CALLBACKS_WRITE = "tenant:callbacks:write"
    SOURCES_READ = "tenant:sources:read"
    SOURCES_WRITE = "tenant:sources:write"
    QUARANTINE_READ = "tenant:quarantine:read"
    QUARANTINE_WRITE = "tenant:quarantine:write"
    EVENTS_READ = "tenant:events:read"
    EVENTS_PUBLISH = "tenant:events:publish"
    EVENTS_CANCEL = "tenant:events:cancel"
    MEMORY_WRITE = "tenant:memory:write"
    DATA_ERASE = "tenant:data:erase"
    AUDIT_READ = "tenant:audit:read"


@dataclass(frozen=True, slots=True)
class ProjectScope:
    """An `agent:<project>:<action>` scope. The project may be `*` in a grant, but not in a token."""

    project: str
    action: ScopeAction

    def __str__(self) -> str:
        return f"agent:{self.project}:{self.action}"


Scope = ProjectScope | TenantScope

_ACTIONS = frozenset(action.value for action in ScopeAction)
_TENANT_SCOPES = frozenset(scope.value for scope in TenantScope)


def parse_scope(text: str) -> Scope | None:
    """Parse a scope, or return None if the text is not a valid one."""
    if text in _TENANT_SCOPES:
        return TenantScope(text)
    parts = text.split(":")
    if len(parts) != 3 or parts[0] != "agent" or parts[2] not in _ACTIONS:
        return None
    if parts[1] != "*" and not SLUG.fullmatch(parts[1]):
        return None
    return ProjectScope(parts[1], ScopeAction(parts[2]))


def parse_scopes(texts: Iterable[str]) -> frozenset[Scope]:
    """Parse stored or signed scopes. Unknown ones are left out, so they grant nothing."""
    return frozenset(scope for text in texts if (scope := parse_scope(text)) is not None)


def covers(grant: Scope, scope: Scope) -> bool:
    """Return whether a grant allows a scope. `*` matches every project, but only in the grant."""
    if isinstance(grant, ProjectScope) and isinstance(scope, ProjectScope):
        return (
            grant.action == scope.action
            and scope.project != "*"
            and grant.project in ("*", scope.project)
        )
    return grant == scope
