"""The member on whose behalf the tests read reports."""

from __future__ import annotations

from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.audit.entries import Actor, ActorKind, AuditContext
from restante.models.members import Role
from restante.reporting.alerts.alert import TenantState
from restante.reporting.alerts.attention import load_alerts
from restante.reporting.alerts.inbox_rules import InboxGroup
from restante.reporting.inboxes.diagnosis import Diagnosis
from restante.reporting.inboxes.findings import Trouble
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


def list_diagnoses(inbox: AgentInbox) -> list[Diagnosis]:
    """Return the diagnoses under "Needs attention" of an inbox's tenant, in the order of the rows."""
    alerts = inbox.run(lambda session: load_alerts(measure_state(session, inbox.tenant.id)))
    groups = [alert.subject for alert in alerts if isinstance(alert.subject, InboxGroup)]
    return [diagnosis for group in groups for diagnosis in group.diagnoses]


def list_full(inbox: AgentInbox) -> list[tuple[bytes, int, int]]:
    """Return the id, the count and the limit of the tenant's almost full inboxes."""
    findings = (diagnosis.findings.get(Trouble.FULL) for diagnosis in list_diagnoses(inbox))
    return [(each.agent_id, each.events, each.max_pending) for each in findings if each]
