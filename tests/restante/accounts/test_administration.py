"""Test role checks on the administrative actions that members share with services."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.projects import add_project, change_project, list_projects, load_projects
from restante.accounts.services import add_service, create_service
from restante.accounts.tenants import change_settings, read_settings
from restante.audit.entries import Actor, ActorKind, AuditContext
from restante.audit.listing import list_entries
from restante.errors import RestanteError
from restante.ids import Prefix, encode_id
from restante.models.accounts import ClientStatus, OnQuarantine, PrincipalKind
from restante.models.members import Role
from restante.operations.offboarding import set_status
from restante.permissions.roles import PermissionDenied, SudoRequired
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import enroll_tenant

pytestmark = pytest.mark.quick

BY = AuditContext(Actor(ActorKind.MEMBER, "opr_1"), "192.0.2.7", "req-1")
SCOPES = ("tenant:events:publish", "agent:*:publish")
Verb = Callable[[Session, AdminCaller], Any]


@pytest.fixture
def tenant_id(database: TestDatabase) -> bytes:
    return enroll_tenant(database, require_signatures=True).id


def operator(tenant_id: bytes, role: Role, *, sudo: bool = True) -> AdminCaller:
    return AdminCaller(tenant_id, BY, role=role, sudo=sudo)


def changes(tenant_id: bytes, database: TestDatabase) -> dict[str, Verb]:
    """Return one change of each kind that a tenant administrator may make."""

    def make(session: Session) -> str:
        add_project(session, operator(tenant_id, Role.TENANT_ADMIN), "mail")
        created = create_service(session, tenant_id, name="old", scopes=["tenant:audit:read"])
        return encode_id(Prefix.SERVICE, created.id)

    service_id = database.run(make)
    return {
        "project": lambda s, who: add_project(s, who, "late"),
        "on_quarantine": lambda s, who: change_project(
            s, who, "mail", {"on_quarantine": OnQuarantine.HOLD}
        ),
        "tenant": lambda s, who: change_settings(s, who, {"max_pending": 7}),
        "read tenant": read_settings,
        "service": lambda s, who: add_service(s, who, name="ci", scopes=SCOPES),
        "disable": lambda s, who: set_status(
            s, who, PrincipalKind.SERVICE, service_id, ClientStatus.DISABLED
        ),
    }


def entries(database: TestDatabase, tenant_id: bytes) -> list[tuple[str, str | None, str | None]]:
    page = database.run(lambda s: list_entries(s, tenant_id, limit=100))
    return [(e.action, e.actor_id, e.address) for e in page.items]


def refusal(database: TestDatabase, verb: Verb, who: AdminCaller) -> type[RestanteError]:
    with pytest.raises(RestanteError) as caught:
        database.run(lambda s: verb(s, who))
    return caught.type


def test_operator_role_is_read_only(database: TestDatabase, tenant_id: bytes) -> None:
    verbs = changes(tenant_id, database)
    before = entries(database, tenant_id)
    for role in (Role.OPERATOR, Role.PLATFORM_ADMIN):
        for name, verb in verbs.items():
            assert refusal(database, verb, operator(tenant_id, role)) is PermissionDenied, name
    assert entries(database, tenant_id) == before
    assert database.run(lambda s: load_projects(s, tenant_id)).keys() == {"mail"}
    page = database.run(
        lambda s: list_projects(s, operator(tenant_id, Role.OPERATOR, sudo=False), limit=10)
    )
    assert [project.slug for project in page.items] == ["mail"]


def test_tenant_admin_changes_are_allowed_and_audited(
    database: TestDatabase, tenant_id: bytes
) -> None:
    verbs = changes(tenant_id, database)
    before = len(entries(database, tenant_id))
    for verb in verbs.values():
        database.run(lambda s, v=verb: v(s, operator(tenant_id, Role.TENANT_ADMIN)))
    created = entries(database, tenant_id)[:-before]
    assert [action for action, _, _ in reversed(created)] == [
        *("project.create", "project.update", "tenant.update"),
        *("service.create", "grant.assign", "service.disable"),
    ]
    assert {(who, address) for _, who, address in created} == {("opr_1", "192.0.2.7")}


def test_granting_scopes_requires_reauthentication(
    database: TestDatabase, tenant_id: bytes
) -> None:
    verbs = changes(tenant_id, database)
    who = operator(tenant_id, Role.TENANT_ADMIN, sudo=False)
    assert refusal(database, verbs.pop("service"), who) is SudoRequired
    for verb in verbs.values():
        database.run(lambda s, v=verb: v(s, who))
