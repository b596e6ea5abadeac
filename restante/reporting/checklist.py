"""Find how far a new tenant has come toward its first completed event.

Completed events have no index, so the search reads only small tenants. A tenant counts as set up
once it outgrows the limits below, or once retention has removed an event. None of these conditions
can become false again, so the checklist never returns.
"""

from __future__ import annotations

from dataclasses import dataclass

from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.clients import list_clients
from restante.accounts.projects import load_projects
from restante.lifecycle import State
from restante.models.accounts import Client, PrincipalKind, Tenant
from restante.models.inbox import Inbox, InboxEvent
from restante.permissions.roles import Permission
from restante.storage.numbering import Numbering

MAX_AGENTS = 20
MAX_EVENTS_PER_INBOX = 100


@dataclass(frozen=True, slots=True)
class Checklist:
    """The progress of a tenant that has not completed an event yet.

    Attributes:
        agent: The agent to continue with: one that has asked for events, or else the newest, or None.
        has_events: Whether any inbox has received an event.
    """

    has_project: bool
    agent: Client | None
    has_events: bool


def load_checklist(session: Session, admin: AdminCaller) -> Checklist | None:
    """Return the tenant's progress, or None if it is set up or has dismissed the checklist."""
    admin.require(Permission.EVENTS_READ)
    tenant_id = admin.tenant_id
    dismissed = select(Tenant.checklist_dismissed_at).where(Tenant.tenant_id == tenant_id)
    if session.scalar(dismissed) is not None:
        return None
    inboxes = session.execute(
        select(Inbox.recipient_id, Inbox.head, Inbox.skips)
        .filter_by(tenant_id=tenant_id)
        .limit(MAX_AGENTS + 1)
    ).all()
    received = {row.recipient_id: Numbering(row.head, row.skips).count() for row in inboxes}
    if len(inboxes) > MAX_AGENTS or max(received.values(), default=0) > MAX_EVENTS_PER_INBOX:
        return None
    events = select(InboxEvent.state).where(InboxEvent.recipient_id.in_(list(received)))
    states = session.scalars(events).all()
    if State.COMPLETED in states or len(states) < sum(received.values()):
        return None
    page = list_clients(session, admin, PrincipalKind.AGENT, limit=MAX_AGENTS)
    agents = [agent for agent in page.items if not agent.answered_by_people]
    return Checklist(
        has_project=bool(load_projects(session, tenant_id)),
        agent=max(
            agents, key=lambda item: (item.polled_at is not None, item.created_at), default=None
        ),
        has_events=bool(states),
    )
