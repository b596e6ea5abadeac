"""Test atomic changes to several grants."""

from __future__ import annotations

from typing import Any

import pytest
from sqlalchemy import select

from restante.accounts.grants import (
    ScopeChange,
    change_grants,
    get_grants,
    list_agent_grants,
    parse_grant_change,
)
from restante.accounts.operators import Administrator
from restante.audit.entries import Actor, ActorKind, AuditContext
from restante.errors import NotFound, ValidationFailed
from restante.permissions.roles import PermissionDenied, Role, SudoRequired
from restante.permissions.scopes import ScopeAction
from restante.storage.ids import Prefix, encode_id
from restante.storage.tables.audit import audit_entry
from testkit.factories import AgentInbox, Tenant, make_tenant

BY = AuditContext(Actor(ActorKind.OPERATOR, "opr_1"), request_id="r1")


def admin(tenant: Tenant, *, sudo: bool = True) -> Administrator:
    return Administrator(tenant.id, BY, role=Role.TENANT_ADMIN, sudo=sudo)


def name_of(inbox: AgentInbox) -> str:
    return encode_id(Prefix.AGENT, inbox.id)


def change(inbox: AgentInbox, sign: str, scope: str) -> ScopeChange:
    found = parse_grant_change(f"{sign}{name_of(inbox)}.{scope}")
    assert found is not None
    return found


def changed(
    inbox: AgentInbox, *changes: ScopeChange, actor: Administrator | None = None
) -> list[ScopeChange]:
    by = actor or admin(inbox.tenant)
    return inbox.run(lambda s: change_grants(s, by, changes, reason="moved"))


def grants_of(inbox: AgentInbox) -> list[str]:
    return sorted(map(str, inbox.run(lambda s: get_grants(s, inbox.id))))


def reasons(inbox: AgentInbox) -> list[str]:
    query = select(audit_entry.c.reason).where(audit_entry.c.chain_id == inbox.tenant.id)
    rows = inbox.run(lambda s: s.execute(query.order_by(audit_entry.c.number)).all())
    return [row.reason for row in rows]


def test_changes_to_two_agents_are_applied_and_audited(tenant: Tenant) -> None:
    one, other = tenant.agent("p"), tenant.agent("q")
    assert not changed(
        one,
        change(one, "-", "agent:p:claim"),
        change(one, "+", "agent:*:memory"),
        change(other, "+", "agent:p:read"),
    )
    assert grants_of(one) == ["agent:*:memory", "agent:p:publish", "agent:p:read"]
    assert "agent:p:read" in grants_of(other)
    assert sorted(reasons(one)) == [
        "added: agent:p:read; reason: moved",
        "removed: agent:p:claim; added: agent:*:memory; reason: moved",
    ]


def test_one_conflicting_change_aborts_all(tenant: Tenant) -> None:
    one, other = tenant.agent("p"), tenant.agent("p")
    before = grants_of(one)
    unfit = change(other, "+", "agent:p:read")
    assert changed(one, change(one, "-", "agent:p:read"), unfit) == [unfit]
    gone = change(one, "-", "agent:q:read")
    assert changed(one, gone) == [gone]
    assert grants_of(one) == before
    assert reasons(one) == []


def test_unauthorized_or_unknown_target_changes_nothing(tenant: Tenant) -> None:
    inbox, foreign = tenant.agent("p"), make_tenant(tenant.database).agent("p")
    take = change(inbox, "-", "agent:p:read")
    operator = Administrator(tenant.id, BY, role=Role.OPERATOR, sudo=True)
    with pytest.raises(PermissionDenied):
        changed(inbox, take, actor=operator)
    with pytest.raises(SudoRequired):  # Removing a scope alone needs no re-authentication.
        changed(inbox, take, change(inbox, "+", "agent:*:read"), actor=admin(tenant, sudo=False))
    with pytest.raises(NotFound):
        changed(inbox, take, change(foreign, "-", "agent:p:read"))
    with pytest.raises(ValidationFailed):
        changed(inbox, change(inbox, "+", "agent:nowhere:read"))
    with pytest.raises(ValidationFailed):
        inbox.run(lambda s: change_grants(s, admin(tenant), [take], reason=" "))
    assert "agent:p:read" in grants_of(inbox)
    assert "agent:p:read" in grants_of(foreign)


def test_invalid_change_text_parses_to_none(tenant: Tenant) -> None:
    name = name_of(tenant.agent("p"))
    for text in ("", "+", f"{name}.agent:p:read", f"+{name}.agent:p:x", "+svc_1.agent:p:read"):
        assert parse_grant_change(text) is None, text
    good = f"-{name}.agent:*:read"
    assert str(parse_grant_change(good)) == good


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
    assert listed(verb=ScopeAction.CLAIM) == [both.id]
    assert listed(project="p") == [both.id]
    assert listed(project="p", verb=ScopeAction.MEMORY) == []
    assert listed(name_part=narrow.agent.name) == [narrow.id]
