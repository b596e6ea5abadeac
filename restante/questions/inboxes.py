"""Create an inbox that only people use."""

from __future__ import annotations

from collections.abc import Sequence

from sqlalchemy import delete

from restante.accounts.agents import add_agent
from restante.accounts.clients import Client
from restante.accounts.operators import Administrator
from restante.accounts.projects import load_projects
from restante.errors import ValidationFailed
from restante.permissions.roles import Permission
from restante.questions.answerers import check_emails, set_answerers
from restante.session import Session
from restante.storage.tables.accounts import credential


def create_question_inbox(
    session: Session,
    admin: Administrator,
    *,
    name: str,
    description: str | None,
    project: str | None,
    emails: Sequence[str],
) -> Client:
    """Create an agent without credentials, whose inbox these operators answer.

    Args:
        project: The slug of the project in which agents can ask, or None for all projects.

    Raises:
        ValidationFailed: A value is invalid. Nothing was created.
    """
    admin.require(Permission.ANSWERERS_WRITE)
    if not emails:
        raise ValidationFailed.at("/answered_by", "Enter at least one member's email address")
    check_emails(session, admin.tenant_id, emails)
    if project is not None and project not in load_projects(session, admin.tenant_id):
        raise ValidationFailed.at("/project", "Select one of the tenant's projects")
    # An agent receives events only in the projects in which it may read or claim.
    grants = [f"agent:{project or '*'}:claim"]
    agent = add_agent(session, admin, name=name, description=description, grants=grants)
    session.execute(delete(credential).filter_by(principal_id=agent.id))
    return set_answerers(session, admin, agent.public_id, emails)
