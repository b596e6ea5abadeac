"""Check the role permissions and their lists in docs/reference/scopes-and-roles.md."""

from __future__ import annotations

import re

from restante.models.members import Role
from restante.permissions.roles import RULES, Permission, role_allows
from restante.permissions.scopes import ScopeAction, TenantScope
from tests.support.paths import ROOT

PAGE = ROOT / "docs/reference/scopes-and-roles.md"
INTRODUCTIONS = {
    frozenset({Role.REVIEWER, Role.OPERATOR, Role.TENANT_ADMIN}): "A `reviewer` can:",
    frozenset({Role.OPERATOR, Role.TENANT_ADMIN}): "An `operator` can also:",
    frozenset({Role.TENANT_ADMIN}): "A `tenant_admin` can also:",
    frozenset({Role.PLATFORM_ADMIN}): "A `platform_admin` can:",
}


def render_permissions() -> str:
    """Render each role's permissions as a Markdown list."""
    lists = {roles: f"{text}\n\n" for roles, text in INTRODUCTIONS.items()}
    for rule in RULES.values():
        mark = "\N{DAGGER}" if rule.requires_sudo else ""
        lists[frozenset(rule.roles)] += f"- {rule.description}{mark}\n"
    return "\n".join(lists.values())


def test_roles_page_shows_current_permissions() -> None:
    assert PAGE.read_text().endswith(f"\n\n{render_permissions()}")


def test_roles_page_lists_every_scope() -> None:
    listed = re.findall(r"^\| `(\S+)` \|", PAGE.read_text(), re.MULTILINE)
    assert set(listed) == {*ScopeAction, *TenantScope}


def test_every_permission_has_a_rule() -> None:
    assert list(RULES) == list(Permission)
    assert all(rule.roles and rule.description for rule in RULES.values())


def test_roles_have_expected_permissions() -> None:
    of = {role: {right for right in Permission if role_allows(role, right)} for role in Role}
    # A tenant admin has every member permission. A platform admin shares none of them.
    assert of[Role.OPERATOR] < of[Role.TENANT_ADMIN]
    assert not of[Role.PLATFORM_ADMIN] & of[Role.TENANT_ADMIN]
    assert of[Role.REVIEWER] == {Permission.QUESTIONS_ANSWER}
    assert of[Role.OPERATOR] == {
        Permission.QUESTIONS_ANSWER,
        *(
            Permission.AGENTS_READ,
            Permission.EVENTS_READ,
            Permission.CALLBACKS_READ,
            Permission.SOURCES_READ,
            Permission.SCHEDULES_READ,
            Permission.AUDIT_READ,
        ),
        *(Permission.EVENTS_REDRIVE, Permission.EVENTS_DISCARD, Permission.EVENTS_CANCEL),
        *(Permission.GRANTS_READ, Permission.QUARANTINE_READ, Permission.INBOXES_PAUSE),
    }
    assert of[Role.PLATFORM_ADMIN] == {
        *(
            Permission.TENANTS_READ,
            Permission.TENANTS_WRITE,
            Permission.TENANTS_SUSPEND,
            Permission.PLATFORM_AUDIT_READ,
        )
    }
    # Approving webhooks and devices and assigning scopes require reauthentication.
    assert RULES[Permission.CALLBACKS_WRITE].requires_sudo
    assert RULES[Permission.GRANTS_WRITE].requires_sudo
    assert RULES[Permission.DEVICES_APPROVE].requires_sudo
