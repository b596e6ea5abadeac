"""The member on whose behalf the tests read reports."""

from __future__ import annotations

from restante.accounts.admin import AdminCaller
from restante.audit.entries import Actor, ActorKind, AuditContext
from restante.models.members import Role

BY = AuditContext(Actor(ActorKind.MEMBER, "opr_1"))


def operator_of(tenant_id: bytes) -> AdminCaller:
    return AdminCaller(tenant_id, BY, role=Role.OPERATOR)
