"""Test atomic changes to several grants."""

from __future__ import annotations

from typing import Any

import pytest
from sqlalchemy import select

from restante.accounts.admin import AdminCaller
from restante.accounts.clients import load_agents
from restante.accounts.grants import (
    change_grants,
    get_grants,
    list_agent_grants,
    set_default_project,
)
from restante.audit.entries import Actor, ActorKind, AuditContext
from restante.errors import NotFound, ValidationFailed
from restante.ids import Prefix, encode_id
from restante.models.audit import AuditEntry
from restante.models.members import Role
from restante.permissions.roles import PermissionDenied, SudoRequired
from restante.permissions.scopes import ScopeAction, parse_scopes
from tests.support.factories import AgentInbox, Tenant, make_tenant

pytestmark = pytest.mark.quick

BY = AuditContext(Actor(ActorKind.MEMBER, "opr_1"), request_id="r1")


def admin(tenant: Tenant, *, sudo: bool = True) -> AdminCaller:
    return AdminCaller(tenant.id, BY, role=Role.TENANT_ADMIN, sudo=sudo)


def name_of(inbox: AgentInbox) -> str:
    return encode_id(Prefix.AGENT, inbox.id)


def change(inbox: AgentInbox, actor: AdminCaller, *added: str) -> None:
    """Remove `agent:p:read`, and add the given scopes."""
    changes = {"added": parse_scopes(added), "removed": parse_scopes(["agent:p:read"])}
    inbox.run(lambda s: change_grants(s, actor, name_of(inbox), reason="moved", **changes))


def grants_of(inbox: AgentInbox) -> list[str]:
    return sorted(map(str, inbox.run(lambda s: get_grants(s, inbox.id))))


def reasons(inbox: AgentInbox) -> list[str]:
    query = select(AuditEntry.reason).where(AuditEntry.chain_id == inbox.tenant.id)
    rows = inbox.run(lambda s: s.execute(query.order_by(AuditEntry.number)).all())
    return [row.reason for row in rows]


def test_changes_are_applied_and_audited_once(tenant: Tenant) -> None:
    inbox = tenant.agent("p")
    for _ in range(2):
        change(inbox, admin(tenant), "agent:*:memory")
    assert grants_of(inbox) == ["agent:*:memory", "agent:p:claim", "agent:p:publish"]
    assert reasons(inbox) == ["removed: agent:p:read; added: agent:*:memory; reason: moved"]


def test_unauthorized_or_unknown_target_changes_nothing(tenant: Tenant) -> None:
    inbox, foreign = tenant.agent("p"), make_tenant(tenant.database).agent("p")
    member = AdminCaller(tenant.id, BY, role=Role.OPERATOR, sudo=True)
    with pytest.raises(PermissionDenied):
        change(inbox, member)
    with pytest.raises(SudoRequired):  # Removing a scope alone needs no re-authentication.
        change(inbox, admin(tenant, sudo=False), "agent:*:read")
    with pytest.raises(NotFound):
        change(foreign, admin(tenant))
    with pytest.raises(ValidationFailed):
        change(inbox, admin(tenant), "agent:nowhere:read")
    assert "agent:p:read" in grants_of(inbox)
    assert "agent:p:read" in grants_of(foreign)


def test_agents_are_listed_by_name_with_grants(tenant: Tenant) -> None:
    both, narrow = tenant.agent("p", "q"), tenant.agent("q", verbs=[ScopeAction.READ])
    make_tenant(tenant.database).agent("p")

    def listed(**said: Any) -> list[bytes]:
        found: list[bytes] = []
        token = None
        while True:
            rows, token = tenant.database.run(
                lambda s, token=token: list_agent_grants(
                    s, admin(tenant), limit=1, token=token, **said
                )
            )
            found += [one.id for one in rows]
            if token is None:
                return found

    assert set(listed()) == {both.id, narrow.id}
    assert listed(action=ScopeAction.CLAIM) == [both.id]
    assert listed(project="p") == [both.id]
    assert listed(project="p", action=ScopeAction.MEMORY) == []
    assert listed(name_part=narrow.agent.name) == [narrow.id]


def test_default_project_needs_an_admin_and_a_scope_in_the_project(tenant: Tenant) -> None:
    inbox, operator = tenant.agent("q"), AdminCaller(tenant.id, BY, role=Role.OPERATOR, sudo=True)
    with pytest.raises(PermissionDenied):
        inbox.run(lambda s: set_default_project(s, operator, name_of(inbox), "q"))
    with pytest.raises(ValidationFailed):
        inbox.run(lambda s: set_default_project(s, admin(tenant), name_of(inbox), "p"))
    changed = inbox.run(lambda s: set_default_project(s, admin(tenant), name_of(inbox), "q"))
    assert changed.default_project == "q"


def test_load_agents_rejects_an_agent_of_another_tenant(tenant: Tenant) -> None:
    inbox, foreign = tenant.agent(), make_tenant(tenant.database).agent()
    with pytest.raises(NotFound):
        inbox.run(lambda s: load_agents(s, tenant.id, [inbox.id, foreign.id]))
