"""Choose the members who answer an agent's inbox (`answered_by`).

While an inbox has such members, the agent's claim scopes have no effect (see `Principal`). Every
API transaction confirms its caller, so a change applies to the next request on every node.
"""

from __future__ import annotations

import textwrap
from collections.abc import Collection, Mapping, Sequence
from typing import Any

from sqlalchemy import func, select
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.agents import change_agent, set_answered_by_people
from restante.accounts.clients import lock_live_client
from restante.accounts.projects import load_projects
from restante.accounts.throttle import notify_agent
from restante.audit.entries import MAX_REASON_CHARACTERS, Action
from restante.errors import ValidationFailed
from restante.inbox.events import indexes
from restante.inbox.leasing.settle import Release, settle_many
from restante.members import accounts
from restante.members.answered_inboxes import add_answerer, remove_answerer
from restante.models.accounts import Client, ClientStatus, PrincipalKind
from restante.models.inbox import InboxEvent, LeaseEntry
from restante.models.members import Member, MemberStatus
from restante.models.questions import Answerer
from restante.permissions.principal import Principal
from restante.permissions.roles import Permission
from restante.permissions.scopes import ProjectScope, ScopeAction

MAX_ANSWERERS = 100
"""The number of members who can answer one inbox."""
MAX_INBOXES = 100
"""The number of inboxes that one member can answer. It bounds the cost of their question list."""
_RELEASE_BATCH_SIZE = 500


def list_answerers(session: Session, agent: Client) -> list[str]:
    """Return the sorted email addresses of the members who answer an agent's inbox."""
    return sorted(_load_answerers(session, agent.id)) if agent.answered_by_people else []


def load_enabled_answerers(session: Session, agents: Sequence[Client]) -> dict[bytes, list[str]]:
    """Return, for each question inbox, the sorted addresses of its members who are not disabled."""
    emails: dict[bytes, list[str]] = {agent.id: [] for agent in agents if agent.answered_by_people}
    if emails:
        query = (
            select(Answerer.agent_id, Member.email)
            .join(Member, Member.member_id == Answerer.member_id)
            .where(Answerer.agent_id.in_(list(emails)), Member.status != MemberStatus.DISABLED)
            .order_by(Member.email)
        )
        for agent_id, email in session.execute(query):
            emails[agent_id].append(email)
    return emails


def is_answerer(session: Session, member_id: bytes, agent_id: bytes | None) -> bool:
    """Return whether a member answers an agent's inbox."""
    query = select(Answerer.agent_id).filter_by(agent_id=agent_id, member_id=member_id)
    return session.execute(query).first() is not None


def change_agent_and_answerers(
    session: Session, admin: AdminCaller, public_id: str, changes: Mapping[str, Any]
) -> Client:
    """Do the work of `change_agent`, and of `set_answerers` if `changes` has `answered_by`."""
    settings = dict(changes)
    if (emails := settings.pop("answered_by", None)) is not None:
        agent = set_answerers(session, admin, public_id, emails)
        if not settings:
            return agent
    return change_agent(session, admin, public_id, settings)


def set_answerers(
    session: Session, admin: AdminCaller, public_id: str, emails: Sequence[str]
) -> Client:
    """Replace the members who answer an agent's inbox, and return the agent.

    When people take an inbox over, the events that the agent holds are released, without counting a
    failed attempt. If the list does not change, nothing is audited.

    Args:
        emails: Addresses of the tenant's members. Case and duplicates are ignored. An empty list
            lets the agent claim its own events again.

    Raises:
        NotFound: The agent does not exist or is removed.
        ValidationFailed: An address is not a member's, a new member is disabled, or a limit is
            exceeded.
    """
    admin.require(Permission.ANSWERERS_WRITE)
    agent = lock_live_client(session, admin.tenant_id, PrincipalKind.AGENT, public_id)
    before = _load_answerers(session, agent.id)
    after = check_emails(session, admin.tenant_id, emails, before)
    added, removed = sorted(after.keys() - before), sorted(before.keys() - after)
    if not added and not removed:
        return agent
    for email in removed:
        remove_answerer(session, agent.id, before[email].id)
    for email in added:
        add_answerer(session, agent.id, after[email].id)
    set_answered_by_people(session, agent, answered=bool(after))
    if not before:
        _release_leases(session, build_consumer(session, admin.tenant_id, agent))
    elif not after:
        notify_agent(session, admin.tenant_id, agent.id)
    changes = [f"added {email}" for email in added] + [f"removed {email}" for email in removed]
    prefix = "answered_by "
    for reason in textwrap.wrap(
        ", ".join(changes),
        MAX_REASON_CHARACTERS,
        initial_indent=prefix,
        subsequent_indent=prefix,
        break_on_hyphens=False,
    ):
        admin.record(session, Action.AGENT_UPDATE, public_id, reason=reason)
    return agent


def build_consumer(session: Session, tenant_id: bytes, agent: Client) -> Principal:
    """Return the principal with which the server itself settles events in an agent's inbox."""
    projects = load_projects(session, tenant_id)
    scopes = frozenset(ProjectScope(slug, ScopeAction.CLAIM) for slug in projects)
    return Principal(tenant_id, PrincipalKind.AGENT, agent.id, agent.name, scopes, projects)


def _load_answerers(session: Session, agent_id: bytes) -> dict[str, Member]:
    found = session.scalars(
        accounts.select_members()
        .join(Answerer, Answerer.member_id == Member.member_id)
        .where(Answerer.agent_id == agent_id)
    )
    return {member.email: member for member in found}


def check_emails(
    session: Session, tenant_id: bytes, emails: Sequence[str], current: Collection[str] = ()
) -> dict[str, Member]:
    """Return the members with these addresses, by normalised address.

    Those in `current` already answer the inbox. Raises ValidationFailed as `set_answerers` does.
    """
    if len(emails) > MAX_ANSWERERS:
        raise ValidationFailed.at(
            "/answered_by", f"must have at most {MAX_ANSWERERS} items, but has {len(emails)}"
        )
    found: dict[str, Member] = {}
    errors = []
    for index, email in enumerate(emails):
        try:
            member = accounts.find_member_by_email(session, email, tenant_id)
        except ValidationFailed:
            detail: str | None = (
                f"{email[: accounts.MAX_EMAIL_LENGTH]!r} is not a valid email address"
            )
        else:
            if member is None:
                detail = f"{email} is not a member of this tenant. Invite this person first"
            else:
                found[member.email] = member
                detail = None if member.email in current else _explain_refusal(session, member)
        if detail is not None:
            errors.append({"pointer": f"/answered_by/{index}", "detail": detail})
    if errors:
        raise ValidationFailed(errors=errors)
    return found


def _explain_refusal(session: Session, member: Member) -> str | None:
    """Return why a member cannot answer one more inbox, or None."""
    if member.status is MemberStatus.DISABLED:
        return f"{member.email} is disabled. Enable this member first"
    count = session.execute(
        select(func.count())
        .select_from(Answerer)
        .join(Client, Client.principal_id == Answerer.agent_id)
        .where(Answerer.member_id == member.id, Client.status != ClientStatus.REMOVED)
    )
    if count.scalar_one() >= MAX_INBOXES:
        return (
            f"{member.email} already answers {MAX_INBOXES} inboxes, which is the limit. Remove "
            "this member from another inbox first"
        )
    return None


def _release_leases(session: Session, consumer: Principal) -> None:
    held = session.execute(
        indexes.select_events(
            LeaseEntry.__table__, InboxEvent.event_id, InboxEvent.claim_generation
        ).where(LeaseEntry.recipient_id == consumer.id)
    )
    releases = [Release(row.event_id, row.claim_generation) for row in held]
    for start in range(0, len(releases), _RELEASE_BATCH_SIZE):
        settle_many(session, consumer, releases[start : start + _RELEASE_BATCH_SIZE])
