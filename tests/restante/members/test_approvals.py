"""The built-in question inbox follows the tenant's admins."""

from __future__ import annotations

from sqlalchemy.orm import Session

from restante.accounts.agents import create_agent
from restante.accounts.clients import find_client
from restante.audit.entries import IN_PROCESS
from restante.members.accounts import change_role, create_member
from restante.models.accounts import PrincipalKind
from restante.models.members import Role
from restante.models.types import not_null
from restante.questions.answerers import list_answerers
from restante.questions.inboxes import create_approvals_inbox
from tests.support.factories import Tenant


def list_approvers(session: Session, tenant_id: bytes) -> list[str]:
    inbox = find_client(session, tenant_id, PrincipalKind.AGENT, "approvals")
    return list_answerers(session, not_null(inbox))


def test_members_join_and_leave_with_the_admin_role(tenant: Tenant) -> None:
    def check(session: Session) -> None:
        first = create_member(session, tenant.id, email="a@example.com", role=Role.TENANT_ADMIN)
        create_approvals_inbox(session, tenant.id, IN_PROCESS)
        create_member(session, tenant.id, email="b@example.com", role=Role.TENANT_ADMIN)
        operator = create_member(session, tenant.id, email="c@example.com", role=Role.OPERATOR)
        assert list_approvers(session, tenant.id) == ["a@example.com", "b@example.com"]
        change_role(session, operator, Role.TENANT_ADMIN, audit=IN_PROCESS)
        change_role(session, first, Role.OPERATOR, audit=IN_PROCESS)
        assert list_approvers(session, tenant.id) == ["b@example.com", "c@example.com"]

    tenant.database.run(check)


def test_existing_agent_with_the_name_is_left_alone(tenant: Tenant) -> None:
    def check(session: Session) -> None:
        create_agent(session, tenant.id, name="approvals")
        create_approvals_inbox(session, tenant.id, IN_PROCESS)
        create_member(session, tenant.id, email="a@example.com", role=Role.TENANT_ADMIN)
        assert list_approvers(session, tenant.id) == []

    tenant.database.run(check)
