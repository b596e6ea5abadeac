"""Find the questions and alerts that a member can be notified of."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import NamedTuple

from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.names import display_names
from restante.audit.entries import SERVER
from restante.models.members import Member
from restante.questions import listing
from restante.reporting.alerts.alerts import load_alerts
from restante.reporting.alerts.attention import list_problems
from restante.reporting.alerts.urgency import Urgency
from restante.reporting.stats.snapshot import DepthSnapshot

OPEN, EXPIRING = "Open questions", "Questions that expire soon"
MAX_QUESTIONS = 500
"""The number of a member's open questions that are tracked one by one."""
MAX_REMINDER_LEAD = timedelta(hours=1)
"""A reminder is due in the last quarter of a question's lifetime, but no earlier than this."""


class Item(NamedTuple):
    """A question, reminder or alert. `label` is fixed text, and an administrator chose `name`.

    An item that is not due causes no message, because it may end when its agent wakes.
    """

    label: str
    id: str
    name: str | None
    is_due: bool = True

    @property
    def key(self) -> str:
        """The text that identifies the item from one check to the next."""
        return f"{self.label}:{self.id}"


def list_question_items(session: Session, member: Member, now: datetime) -> list[Item]:
    """Return an item for each open question of a member, and another if it expires soon."""
    questions = listing.list_deadlines(session, member, now, limit=MAX_QUESTIONS + 1)
    items = []
    for available_at, event_id, expires_at, name in questions[:MAX_QUESTIONS]:
        items.append(Item(OPEN, event_id.hex(), name))
        if expires_at and expires_at - now <= min(
            MAX_REMINDER_LEAD, (expires_at - available_at) / 4
        ):
            items.append(Item(EXPIRING, event_id.hex(), name))
    if len(questions) > MAX_QUESTIONS:
        # One item stands for all other questions. Its ID changes when a question arrives.
        items.append(Item(OPEN, str(listing.sum_inbox_heads(session, member)), None))
    return items


def list_alert_items(
    session: Session, member: Member, snapshot: DepthSnapshot | None = None
) -> list[Item]:
    """Return the problems under "Needs attention". They depend only on the tenant and the role."""
    admin = AdminCaller.from_member(member, SERVER, sudo=False)
    alerts = load_alerts(session, admin, snapshot=snapshot)
    problems = dict.fromkeys(list_problems(alerts, Urgency(session, admin)))
    names = display_names(session, admin.tenant_id, (named for _, (_, named), _ in problems))
    return [
        Item(label, id_, names.get(named or ""), is_due) for label, (id_, named), is_due in problems
    ]
