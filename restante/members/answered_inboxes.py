"""Store which inboxes a member answers, and keep the tenant's admins in its `approvals` inbox.

`restante init` and the demo create that inbox. An inbox that somebody else has given this name
keeps the members that they chose. `restante.questions.answerers` checks an admin's changes.
"""

from __future__ import annotations

from sqlalchemy import delete, select
from sqlalchemy.orm import Session

from restante.models.accounts import Client, PrincipalKind
from restante.models.members import Member, Role
from restante.models.questions import Answerer

APPROVALS = "approvals"


def update_approvals_inbox(session: Session, member: Member) -> None:
    """Add a member who has just become a tenant admin, or remove one who has just lost that role."""
    query = select(Client.principal_id).filter_by(
        tenant_id=member.tenant_id,
        kind=PrincipalKind.AGENT,
        name=APPROVALS,
        answered_by_admins=True,
        answered_by_people=True,
    )
    if (inbox_id := session.scalar(query.with_for_update())) is None:
        return
    remove_answerer(session, inbox_id, member.id)
    if member.role is Role.TENANT_ADMIN:
        add_answerer(session, inbox_id, member.id)


def add_answerer(session: Session, agent_id: bytes, member_id: bytes) -> None:
    """Let a member answer the inbox of a locked agent. The member must not answer it yet."""
    session.add(Answerer(agent_id=agent_id, member_id=member_id))
    session.flush()


def remove_answerer(session: Session, agent_id: bytes, member_id: bytes) -> None:
    """Stop a member from answering the inbox of a locked agent, if the member does."""
    session.execute(delete(Answerer).filter_by(agent_id=agent_id, member_id=member_id))
