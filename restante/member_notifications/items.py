"""Find the questions and alerts that a member can be notified of."""

from __future__ import annotations

from datetime import datetime, timedelta

from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.names import display_names
from restante.audit.entries import SERVER
from restante.coordination.assignment_listing import count_unroutable
from restante.models.members import Member
from restante.permissions.roles import Permission, role_allows
from restante.questions import listing
from restante.reporting.alerts.alert import Problem, TenantState
from restante.reporting.alerts.attention import load_alerts
from restante.reporting.alerts.rules import FAULT_PROBLEMS
from restante.reporting.stats.snapshot import DepthSnapshot
from restante.storage.clock import database_now
from restante.storage.failures import Refusal
from restante.storage.transaction import find_fault

OPEN, EXPIRING = "Open questions", "Questions that expire soon"
MAX_QUESTIONS = 500
"""The number of a member's open questions that are tracked one by one."""
MAX_REMINDER_LEAD = timedelta(hours=1)
"""A reminder is due in the last quarter of a question's lifetime, but no earlier than this."""


def list_question_items(session: Session, member: Member, now: datetime) -> list[Problem]:
    """Return an item for each open question of a member, and another if it expires soon."""
    questions = listing.list_deadlines(session, member, now, limit=MAX_QUESTIONS + 1)
    items = []
    for available_at, event_id, expires_at, name in questions[:MAX_QUESTIONS]:
        items.append(Problem(OPEN, event_id.hex(), name=name))
        if expires_at and expires_at - now <= min(
            MAX_REMINDER_LEAD, (expires_at - available_at) / 4
        ):
            items.append(Problem(EXPIRING, event_id.hex(), name=name))
    if len(questions) > MAX_QUESTIONS:
        # One item stands for all other questions. Its ID changes when a question arrives.
        items.append(Problem(OPEN, str(listing.sum_inbox_heads(session, member))))
    return items


def list_alert_items(
    session: Session, member: Member, snapshot: DepthSnapshot | None = None
) -> list[Problem]:
    """Return the problems under "Needs attention". They depend only on the tenant and the role."""
    if not role_allows(member.role, Permission.EVENTS_READ):
        return []
    if find_fault(session) is Refusal.DAMAGED:  # The other rules might fail on the damaged part.
        return [FAULT_PROBLEMS[Refusal.DAMAGED]]
    admin = AdminCaller.from_member(member, SERVER, sudo=False)
    depths = (snapshot or DepthSnapshot()).measure_tenant(session, admin.tenant_id)
    now, unroutable = database_now(session), count_unroutable(session, admin)
    alerts = load_alerts(TenantState(session, admin, now, depths, unroutable, only_due=True))
    problems = dict.fromkeys(problem for alert in alerts for problem in alert.list_problems())
    names = display_names(session, admin.tenant_id, (each.named_id for each in problems))
    return [each._replace(name=names.get(each.named_id or "")) for each in problems]
