"""Create an assignment, and remove its candidates."""

from __future__ import annotations

from typing import Any

from sqlalchemy import select

from restante.coordination import assignments
from restante.models.coordination import Assignment, RoutingPolicy
from tests.restante.a2a.support import A2ATasks
from tests.restante.quarantine.factories import work_off
from tests.support.factories import AgentInbox, Tenant


def assign(tenant: Tenant, *candidates: AgentInbox, **options: Any) -> bytes:
    A2ATasks(candidates[0])  # This registers the followers.
    request = assignments.AssignmentRequest(
        project="p",
        payload=b"{}",
        candidates=tuple(inbox.id for inbox in candidates),
        policy=RoutingPolicy.IN_ORDER,
        **options,
    )
    return tenant.database.run(lambda s: assignments.assign(s, tenant.service, request))


def load_assignment(tenant: Tenant) -> Any:
    return tenant.database.run(lambda s: s.execute(select(Assignment.__table__)).one())


def remove_agent(inbox: AgentInbox) -> None:
    inbox.run(inbox.removing())
    work_off(inbox)
