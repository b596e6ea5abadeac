"""Test the permission table that services and members share."""

from __future__ import annotations

from dataclasses import replace

import pytest

from restante.accounts.admin import AdminCaller
from restante.audit.entries import IN_PROCESS
from restante.errors import InsufficientScope
from restante.models.accounts import PrincipalKind
from restante.models.members import Member, Role
from restante.permissions.principal import AnsweredByPeople, Principal
from restante.permissions.roles import (
    RULES,
    Permission,
    PermissionDenied,
    SudoRequired,
    role_allows,
    scopes_for_permission,
)
from restante.permissions.scopes import ProjectScope, Scope, ScopeAction, TenantScope
from tests.support.factories import AgentInbox

pytestmark = pytest.mark.quick

TENANT = bytes(16)
READ = ProjectScope("p", ScopeAction.READ)


def service(*scopes: Scope) -> AdminCaller:
    caller = Principal(TENANT, PrincipalKind.SERVICE, bytes(16), "s", frozenset(scopes), {})
    return AdminCaller.from_service(caller, IN_PROCESS)


def operator(role: Role, *, sudo: bool = True, tenant: bytes | None = TENANT) -> AdminCaller:
    caller = Member(member_id=bytes(16), tenant_id=tenant, role=role)
    return AdminCaller.from_member(caller, IN_PROCESS, sudo=sudo)


@pytest.mark.parametrize("right", list(Permission))
def test_a_service_needs_the_scope_of_the_rule(right: Permission) -> None:
    enough = scopes_for_permission(right)
    for scope in TenantScope:
        if scope in enough:
            service(scope).require(right)
            continue
        with pytest.raises(InsufficientScope) as refused:
            service(scope, READ).require(right)
        if enough:
            assert refused.value.members["required_scope"] == RULES[right].scope


@pytest.mark.parametrize("role", list(Role))
@pytest.mark.parametrize("right", list(Permission))
def test_an_operator_needs_a_role_of_the_rule(right: Permission, role: Role) -> None:
    if role is Role.PLATFORM_ADMIN:
        with pytest.raises(PermissionDenied):
            operator(role, tenant=None)
        return
    if role is Role.REVIEWER or not role_allows(role, right):
        with pytest.raises(PermissionDenied):
            operator(role).require(right)
        return
    operator(role).require(right)
    if RULES[right].requires_sudo:
        with pytest.raises(SudoRequired):
            operator(role, sudo=False).require(right)
    else:
        operator(role, sudo=False).require(right)


def test_write_scope_implies_read() -> None:
    assert scopes_for_permission(Permission.AGENTS_READ) == (
        TenantScope.AGENTS_READ,
        TenantScope.AGENTS_WRITE,
    )
    assert scopes_for_permission(Permission.AGENTS_WRITE) == (TenantScope.AGENTS_WRITE,)
    assert scopes_for_permission(Permission.AUDIT_READ) == (TenantScope.AUDIT_READ,)
    assert scopes_for_permission(Permission.MEMBERS_WRITE) == ()


def test_any_of_several_permissions_is_enough() -> None:
    service(TenantScope.GRANTS_READ).require(Permission.GRANTS_READ, Permission.AGENTS_READ)
    service(TenantScope.AGENTS_READ).require(Permission.GRANTS_READ, Permission.AGENTS_READ)
    # a permission that needs no reauthentication is also enough
    operator(Role.TENANT_ADMIN, sudo=False).require(Permission.GRANTS_WRITE, Permission.AGENTS_READ)


def missing_scopes(who: AdminCaller, *scopes: Scope) -> tuple[str | None, str | None]:
    """Return the scopes missing to grant these scopes, and to act as their holder."""
    found: list[str | None] = []
    for check in (who.require_can_grant, who.require_can_act_as):
        try:
            check(scopes)
        except InsufficientScope as refused:
            found.append(refused.members["required_scope"])
        else:
            found.append(None)
    return found[0], found[1]


def test_cannot_grant_tenant_scope_without_holding_it() -> None:
    granting, redrive = TenantScope.GRANTS_WRITE, TenantScope.QUARANTINE_WRITE
    assert missing_scopes(service()) == (None, None)
    assert missing_scopes(service(), READ) == (granting, granting)
    assert missing_scopes(service(granting), READ) == (None, None)
    assert missing_scopes(service(granting), READ, redrive) == (redrive, redrive)
    assert missing_scopes(service(granting, redrive), READ, redrive) == (None, None)
    # holding a scope does not allow granting it, but acting as another holder is no escalation
    assert missing_scopes(service(redrive), redrive) == (granting, None)
    assert missing_scopes(service(READ), READ) == (granting, None)
    # a tenant administrator has the permission directly
    operator(Role.TENANT_ADMIN).require_can_act_as([READ, redrive])
    with pytest.raises(PermissionDenied):
        operator(Role.OPERATOR).require_can_act_as([READ])
    with pytest.raises(SudoRequired):
        operator(Role.TENANT_ADMIN, sudo=False).require_can_grant([redrive])


def test_agent_cannot_claim_in_a_named_project_if_people_answer(inbox: AgentInbox) -> None:
    agent = replace(inbox.agent, answered_by_people=True)
    assert agent.require(ScopeAction.READ, "p").slug == "p"
    with pytest.raises(AnsweredByPeople):
        agent.require(ScopeAction.CLAIM, "p")
