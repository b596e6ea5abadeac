"""Member roles and their permissions.

`RULES` is the single source for the console, the API and docs/reference/scopes-and-roles.md.
A tenant permission applies only to the member's own tenant. An action that only reduces access
has a permission of its own, which never requires re-authentication.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum

from restante.errors import RestanteError
from restante.models.members import Role
from restante.permissions.scopes import TenantScope


class Permission(StrEnum):
    """An action that a role may allow."""

    QUESTIONS_ANSWER = "questions.answer"
    AGENTS_READ = "agents.read"
    EVENTS_READ = "events.read"
    PAYLOADS_UNREDACTED = "payloads.whole"
    QUARANTINE_READ = "quarantine.read"
    EVENTS_REDRIVE = "events.redrive"
    EVENTS_DISCARD = "events.discard"
    EVENTS_CANCEL = "events.cancel"
    INBOXES_PAUSE = "inboxes.pause"
    EVENTS_SEND = "events.send"
    SCHEDULES_READ = "schedules.read"
    SCHEDULES_MANAGE = "schedules.manage"
    DEVICES_APPROVE = "devices.approve"
    CALLBACKS_READ = "callbacks.read"
    CALLBACKS_DEBUG = "callbacks.debug"
    SOURCES_READ = "sources.read"
    AUDIT_READ = "audit.read"
    GRANTS_READ = "grants.read"
    AGENTS_WRITE = "agents.write"
    ANSWERERS_WRITE = "answerers.write"
    GRANTS_WRITE = "grants.write"
    GRANTS_REVOKE = "grants.revoke"
    CREDENTIALS_WRITE = "credentials.write"
    CREDENTIALS_REVOKE = "credentials.revoke"
    CALLBACKS_WRITE = "callbacks.write"
    CALLBACKS_SUSPEND = "callbacks.suspend"
    SOURCES_WRITE = "sources.write"
    DATA_ERASE = "data.erase"
    MEMBERS_READ = "members.read"
    MEMBERS_WRITE = "members.write"
    MEMBERS_DISABLE = "members.disable"
    SETTINGS_WRITE = "settings.write"
    TENANTS_READ = "tenants.read"
    TENANTS_WRITE = "tenants.write"
    TENANTS_SUSPEND = "tenants.suspend"
    PLATFORM_AUDIT_READ = "platform_audit.read"


@dataclass(frozen=True, slots=True)
class PermissionRule:
    """The definition of a permission.

    Attributes:
        description: What the permission allows, as a verb phrase.
        roles: The roles that have it.
        requires_sudo: Whether the member must have re-authenticated in the last few minutes.
        scope: The scope that gives a service the same access through the API, if there is one.
        remedy: Advice for a member whose role lacks the permission.
    """

    description: str
    roles: frozenset[Role]
    requires_sudo: bool = False
    scope: TenantScope | None = None
    remedy: str = ""


class PermissionDenied(RestanteError):
    """Your role does not allow this action."""


class SudoRequired(RestanteError):
    """This action requires a recent sign-in. Sign in again, then retry."""


_OPERATING_ROLES = frozenset({Role.OPERATOR, Role.TENANT_ADMIN})
_ANSWERING_ROLES = _OPERATING_ROLES | {Role.REVIEWER}
_ADMIN = frozenset({Role.TENANT_ADMIN})
_PLATFORM = frozenset({Role.PLATFORM_ADMIN})

RULES: Mapping[Permission, PermissionRule] = {
    Permission.QUESTIONS_ANSWER: PermissionRule(
        "view and answer the questions of the inboxes that list the member", _ANSWERING_ROLES
    ),
    Permission.AGENTS_READ: PermissionRule(
        "view agents, services, projects and their scopes",
        _OPERATING_ROLES,
        scope=TenantScope.AGENTS_READ,
    ),
    Permission.EVENTS_READ: PermissionRule(
        "view inboxes and events, including payloads",
        _OPERATING_ROLES,
        scope=TenantScope.EVENTS_READ,
    ),
    Permission.PAYLOADS_UNREDACTED: PermissionRule("view redacted payload fields", _ADMIN),
    Permission.QUARANTINE_READ: PermissionRule(
        "view quarantined events, including payloads",
        _OPERATING_ROLES,
        scope=TenantScope.QUARANTINE_READ,
    ),
    Permission.EVENTS_REDRIVE: PermissionRule(
        "redrive or amend quarantined events, and republish expired events",
        _OPERATING_ROLES,
        scope=TenantScope.QUARANTINE_WRITE,
    ),
    Permission.EVENTS_DISCARD: PermissionRule(
        "discard quarantined events", _OPERATING_ROLES, scope=TenantScope.QUARANTINE_WRITE
    ),
    Permission.EVENTS_CANCEL: PermissionRule(
        "cancel events", _OPERATING_ROLES, scope=TenantScope.EVENTS_CANCEL
    ),
    Permission.INBOXES_PAUSE: PermissionRule(
        "pause and resume inboxes", _OPERATING_ROLES, scope=TenantScope.AGENTS_WRITE
    ),
    Permission.EVENTS_SEND: PermissionRule("send test events from the console", _ADMIN),
    Permission.SCHEDULES_READ: PermissionRule("view schedules", _OPERATING_ROLES),
    Permission.SCHEDULES_MANAGE: PermissionRule("create, change and delete schedules", _ADMIN),
    Permission.DEVICES_APPROVE: PermissionRule(
        "approve or deny device logins for agents",
        _ADMIN,
        requires_sudo=True,
        remedy="Ask a tenant admin to open this page and enter the code that the device shows.",
    ),
    Permission.CALLBACKS_READ: PermissionRule(
        "view callbacks and their deliveries",
        _OPERATING_ROLES,
        scope=TenantScope.CALLBACKS_READ,
    ),
    Permission.CALLBACKS_DEBUG: PermissionRule(
        "send test deliveries, retry callbacks, and view their full URLs and response excerpts",
        _ADMIN,
    ),
    Permission.SOURCES_READ: PermissionRule(
        "view sources and their delivery counts",
        _OPERATING_ROLES,
        scope=TenantScope.SOURCES_READ,
    ),
    Permission.AUDIT_READ: PermissionRule(
        "view the tenant's audit log", _OPERATING_ROLES, scope=TenantScope.AUDIT_READ
    ),
    Permission.GRANTS_READ: PermissionRule(
        "view the scopes granted to agents", _OPERATING_ROLES, scope=TenantScope.GRANTS_READ
    ),
    Permission.AGENTS_WRITE: PermissionRule(
        "create, update, disable and remove agents and services, and manage projects",
        _ADMIN,
        scope=TenantScope.AGENTS_WRITE,
    ),
    Permission.ANSWERERS_WRITE: PermissionRule(
        "choose the members who answer an inbox's questions",
        _ADMIN,
        requires_sudo=True,
        scope=TenantScope.AGENTS_WRITE,
    ),
    Permission.GRANTS_WRITE: PermissionRule(
        "grant scopes to agents and services",
        _ADMIN,
        requires_sudo=True,
        scope=TenantScope.GRANTS_WRITE,
    ),
    Permission.GRANTS_REVOKE: PermissionRule(
        "revoke scopes from agents and services", _ADMIN, scope=TenantScope.GRANTS_WRITE
    ),
    Permission.CREDENTIALS_WRITE: PermissionRule(
        "create credentials", _ADMIN, requires_sudo=True, scope=TenantScope.AGENTS_WRITE
    ),
    Permission.CREDENTIALS_REVOKE: PermissionRule(
        "revoke credentials", _ADMIN, scope=TenantScope.AGENTS_WRITE
    ),
    Permission.CALLBACKS_WRITE: PermissionRule(
        "approve, resume and challenge callbacks, and rotate their secrets",
        _ADMIN,
        requires_sudo=True,
        scope=TenantScope.CALLBACKS_WRITE,
    ),
    Permission.CALLBACKS_SUSPEND: PermissionRule(
        "suspend and reject callbacks", _ADMIN, scope=TenantScope.CALLBACKS_WRITE
    ),
    Permission.SOURCES_WRITE: PermissionRule(
        "create, change and delete sources",
        _ADMIN,
        requires_sudo=True,
        scope=TenantScope.SOURCES_WRITE,
    ),
    Permission.DATA_ERASE: PermissionRule(
        "erase events and the data of removed agents",
        _ADMIN,
        requires_sudo=True,
        scope=TenantScope.DATA_ERASE,
    ),
    Permission.MEMBERS_READ: PermissionRule("view members and their sessions", _ADMIN),
    Permission.MEMBERS_WRITE: PermissionRule(
        "invite and enable members, change their roles and create recovery links",
        _ADMIN,
        requires_sudo=True,
    ),
    Permission.MEMBERS_DISABLE: PermissionRule(
        "disable members, and revoke their sessions and passkeys", _ADMIN
    ),
    Permission.SETTINGS_WRITE: PermissionRule(
        "change the tenant's settings", _ADMIN, scope=TenantScope.AGENTS_WRITE
    ),
    Permission.TENANTS_READ: PermissionRule("view the list of tenants and their sizes", _PLATFORM),
    Permission.TENANTS_WRITE: PermissionRule(
        "create and resume tenants", _PLATFORM, requires_sudo=True
    ),
    Permission.TENANTS_SUSPEND: PermissionRule("suspend tenants", _PLATFORM),
    Permission.PLATFORM_AUDIT_READ: PermissionRule("view the platform's audit log", _PLATFORM),
}


def scopes_for_permission(permission: Permission) -> tuple[TenantScope, ...]:
    """Return the scopes that each give a service this permission. A write scope implies read."""
    scope = RULES[permission].scope
    if scope is None:
        return ()
    write_scope = scope.value.removesuffix(":read") + ":write"
    return (scope, TenantScope(write_scope)) if write_scope in _SCOPES else (scope,)


_SCOPES = frozenset(TenantScope)


def role_allows(role: Role, permission: Permission) -> bool:
    """Return whether the role has the permission."""
    return role in RULES[permission].roles


def require(role: Role, permission: Permission) -> None:
    """Raise PermissionDenied unless the role has the permission."""
    if not role_allows(role, permission):
        raise permission_error(permission)


def permission_error(permission: Permission) -> PermissionDenied:
    """Return the error for a missing permission. Its message names the roles that have it."""
    rule = RULES[permission]
    roles = " or ".join(role.replace("_", " ") for role in Role if role in rule.roles)
    return PermissionDenied(
        f"You need the {roles} role to {rule.description}. {rule.remedy}".rstrip()
    )
