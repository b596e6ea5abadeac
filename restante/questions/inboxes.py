"""Create an inbox that only people use."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import count

from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.agents import add_agent, create_agent, set_answered_by_people
from restante.accounts.caps import lock_tenant_row
from restante.accounts.clients import find_client, get_client
from restante.accounts.grants import get_grants, replace_grants
from restante.accounts.projects import load_projects
from restante.audit.entries import AuditContext
from restante.errors import ValidationFailed
from restante.members.accounts import get_member
from restante.members.answered_inboxes import APPROVALS, update_approvals_inbox
from restante.models.accounts import Client, ClientStatus, PrincipalKind
from restante.models.auth import Login
from restante.models.members import Member, Role
from restante.permissions.principal import CLIENT_KINDS, Principal
from restante.permissions.roles import Permission, role_allows
from restante.permissions.scopes import ScopeAction
from restante.questions.answerers import check_emails, is_answerer, set_answerers

_DESCRIPTION = "Questions for a member, from the agents whose logins that member approved."
_REMEDY = "Run `restante-agent login` to ask the member who approves that login."


class NoDefaultInbox(Exception):
    """A credential has no default question inbox. The message gives the reason and the remedy."""


def create_question_inbox(
    session: Session,
    admin: AdminCaller,
    *,
    name: str,
    description: str | None,
    project: str | None,
    emails: Sequence[str],
) -> Client:
    """Create an agent without credentials, whose inbox these members answer.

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
    agent = add_agent(
        session, admin, name=name, description=description, grants=grants, with_secret=False
    )
    return set_answerers(session, admin, agent.public_id, emails)


def create_approvals_inbox(session: Session, tenant_id: bytes, audit: AuditContext) -> None:
    """Create the inbox that the tenant's current and future admins answer, in all projects.

    This checks no permission, and does nothing if the name is taken.
    """
    if any(find_client(session, tenant_id, kind, APPROVALS) for kind in CLIENT_KINDS):
        return
    created = create_agent(
        session,
        tenant_id,
        name=APPROVALS,
        description="Questions for the tenant's admins.",
        grants=["agent:*:claim"],
        with_secret=False,
        audit=audit,
    )
    inbox = get_client(session, tenant_id, PrincipalKind.AGENT, created.public_id)
    inbox.answered_by_admins = True
    set_answered_by_people(session, inbox, answered=True)
    admins = select(Member).filter_by(tenant_id=tenant_id, role=Role.TENANT_ADMIN)
    for member in session.scalars(admins).all():
        update_approvals_inbox(session, member)


def prepare_default_inbox(
    session: Session, asker: Principal, credential_id: bytes, audit: AuditContext
) -> tuple[Client, list[str]]:
    """Return the inbox of the member who approved a login, and the projects in which to ask.

    Each member has one such inbox, which is created on first use. The caller chooses nothing about
    it, and it receives events only in projects in which that member's logins may publish.

    Raises:
        NoDefaultInbox: The credential is not a login, or its approver cannot answer.
        LimitReached: The tenant has no room for another agent.
    """
    lock_tenant_row(session, asker.tenant_id)
    member = _get_approver(session, credential_id)
    admin = AdminCaller.from_member(member, audit, sudo=True)  # Approving the login needed it.
    slugs = [project.slug for project in asker.allowed_projects(ScopeAction.PUBLISH)]
    for number in count(1):  # A removed agent keeps its name.
        # Other agents can list the name, so it is not the member's address.
        name = f"questions-{member.public_id[-8:]}-{number}".removesuffix("-1")
        inbox = find_client(session, asker.tenant_id, PrincipalKind.AGENT, name, locked=True)
        if inbox is None or inbox.status is not ClientStatus.REMOVED:
            break
    inbox = inbox or create_question_inbox(
        session, admin, name=name, description=_DESCRIPTION, project=slugs[0], emails=[member.email]
    )
    if inbox.status is ClientStatus.DISABLED:
        raise NoDefaultInbox(f"The inbox {name} is disabled. Ask a tenant admin to enable it.")
    if not is_answerer(session, member.id, inbox.id):
        raise NoDefaultInbox(
            f"The member who approved this login does not answer the inbox {name}. Ask a tenant "
            'admin to add the member to "Answered by" in its settings.'
        )
    grants = {*map(str, get_grants(session, inbox.id)), *(f"agent:{slug}:claim" for slug in slugs)}
    replace_grants(session, admin, inbox.public_id, sorted(grants))
    return inbox, slugs


def _get_approver(session: Session, credential_id: bytes) -> Member:
    query = select(Login.approved_by).filter_by(family_id=credential_id)
    if (member_id := session.scalar(query)) is None:
        raise NoDefaultInbox(
            f"This client uses a secret or a key, not a login that a member approved. {_REMEDY}"
        )
    member = get_member(session, member_id)
    if member.is_locked_out or not role_allows(member.role, Permission.ANSWERERS_WRITE):
        raise NoDefaultInbox(
            f"The member who approved this login is disabled or no longer a tenant admin. {_REMEDY}"
        )
    return member
