"""The member on whose behalf the tests read reports."""

from __future__ import annotations

from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.audit.entries import Actor, ActorKind, AuditContext
from restante.models.members import Role
from restante.reporting.alerts.alert import TenantState
from restante.reporting.alerts.attention import load_alerts
from restante.reporting.alerts.inbox_rules import list_named_inboxes
from restante.reporting.inboxes.reasons import Reason
from restante.reporting.stats.depths import measure_tenant
from restante.storage.clock import database_now
from tests.support.factories import AgentInbox

BY = AuditContext(Actor(ActorKind.MEMBER, "opr_1"))


def operator_of(tenant_id: bytes) -> AdminCaller:
    return AdminCaller(tenant_id, BY, role=Role.OPERATOR)


def measure_state(session: Session, tenant_id: bytes) -> TenantState:
    """Return the tenant as an operator's overview sees it."""
    depths = measure_tenant(session, tenant_id)
    return TenantState(session, operator_of(tenant_id), database_now(session), depths, unroutable=0)


def list_findings(inbox: AgentInbox) -> dict[bytes, list[Reason]]:
    """Return the findings under "Needs attention" of an inbox's tenant, in the order of the rows."""

    def load(session: Session) -> dict[bytes, list[Reason]]:
        tenant = measure_state(session, inbox.tenant.id)
        agent_ids = list_named_inboxes(load_alerts(tenant), per_row=len(tenant.findings))
        return {agent_id: list(tenant.findings[agent_id]) for agent_id in agent_ids}

    return inbox.run(load)


def list_full(inbox: AgentInbox) -> list[tuple[bytes, int, int]]:
    """Return the id, the count and the limit of the tenant's almost full inboxes."""
    full_ids = [id_ for id_, reasons in list_findings(inbox).items() if Reason.FULL in reasons]
    found = inbox.run(lambda session: measure_state(session, inbox.tenant.id).diagnose(full_ids))
    return [(i, found[i].findings[Reason.FULL].events, found[i].max_pending) for i in full_ids]
