"""Check the role permissions and their table in docs/reference/scopes-and-roles.md."""

from __future__ import annotations

from restante.permissions.roles import RULES, Permission, Role, role_allows
from tests.docs.pages import ROOT


def render_roles_table() -> str:
    """Render the Markdown table in docs/reference/scopes-and-roles.md."""
    header = [
        "Permission",
        "Allows you to",
        *(f"`{role}`" for role in Role),
        "Requires recent sign-in",
        "Service scope",
    ]
    rows = [
        [
            f"`{permission}`",
            rule.description,
            *("yes" if role in rule.roles else "" for role in Role),
            "yes" if rule.requires_sudo else "",
            f"`{rule.scope}`" if rule.scope else "",
        ]
        for permission, rule in RULES.items()
    ]
    return "\n".join(f"| {' | '.join(row)} |" for row in [header, ["---"] * len(header), *rows])


def test_roles_page_shows_current_permission_table() -> None:
    page = (ROOT / "docs/reference/scopes-and-roles.md").read_text()
    assert page.endswith(f"\n\n{render_roles_table()}\n")


def test_every_permission_has_a_rule() -> None:
    assert list(RULES) == list(Permission)
    assert all(rule.roles and rule.description for rule in RULES.values())


def test_roles_have_expected_permissions() -> None:
    of = {role: {right for right in Permission if role_allows(role, right)} for role in Role}
    # A tenant admin has every operator permission. A platform admin shares none of them.
    assert of[Role.OPERATOR] < of[Role.TENANT_ADMIN]
    assert not of[Role.PLATFORM_ADMIN] & of[Role.TENANT_ADMIN]
    assert of[Role.OPERATOR] == {
        *(
            Permission.AGENTS_READ,
            Permission.EVENTS_READ,
            Permission.CALLBACKS_READ,
            Permission.SOURCES_READ,
            Permission.SCHEDULES_READ,
            Permission.AUDIT_READ,
        ),
        *(Permission.EVENTS_REDRIVE, Permission.EVENTS_DISCARD, Permission.EVENTS_CANCEL),
        *(Permission.GRANTS_READ, Permission.QUARANTINE_READ),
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
