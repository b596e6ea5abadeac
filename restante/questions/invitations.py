"""Invite a member together with the question inboxes that they will answer."""

from __future__ import annotations

from collections.abc import Collection

from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.clients import lock_live_client
from restante.errors import ValidationFailed
from restante.members.manage import invite_member
from restante.models.accounts import Client, ClientStatus, PrincipalKind
from restante.models.members import Member
from restante.permissions.roles import Permission
from restante.questions.answerers import MAX_ANSWERERS, MAX_INBOXES, list_answerers, set_answerers


def list_question_inboxes(session: Session, admin: AdminCaller) -> list[Client]:
    """Return the first `MAX_INBOXES` of the tenant's question inboxes, by name."""
    admin.require(Permission.MEMBERS_READ)
    query = select(Client).where(
        Client.tenant_id == admin.tenant_id,
        Client.kind == PrincipalKind.AGENT,
        Client.status != ClientStatus.REMOVED,
        Client.answered_by_people,
    )
    return list(session.scalars(query.order_by(Client.name).limit(MAX_INBOXES)))


def invite_answerer(
    session: Session, admin: AdminCaller, *, email: str, role: str, inbox_names: Collection[str]
) -> tuple[Member, str]:
    """Do the work of `invite_member`, and add the member to some of `list_question_inboxes`.

    Raises:
        ValidationFailed: A value is invalid, or an inbox cannot take the member. Nothing was changed.
    """
    inboxes = _lock_inboxes(session, admin, inbox_names) if inbox_names else []
    member, secret = invite_member(session, admin, email=email, role=role)
    for inbox in inboxes:
        emails = {*list_answerers(session, inbox), member.email}
        set_answerers(session, admin, inbox.public_id, sorted(emails))
    return member, secret


def _lock_inboxes(session: Session, admin: AdminCaller, names: Collection[str]) -> list[Client]:
    admin.require(Permission.ANSWERERS_WRITE)
    ids = sorted(
        each.public_id for each in list_question_inboxes(session, admin) if each.name in names
    )
    inboxes = [lock_live_client(session, admin.tenant_id, PrincipalKind.AGENT, id_) for id_ in ids]
    if missing := set(names) - {inbox.name for inbox in inboxes if inbox.answered_by_people}:
        raise ValidationFailed.at(
            "/inbox", f"{min(missing)[:100]!r} is not a question inbox. Select one of these"
        )
    for inbox in inboxes:
        if len(list_answerers(session, inbox)) >= MAX_ANSWERERS:
            raise ValidationFailed.at(
                "/inbox",
                f"{MAX_ANSWERERS} members answer {inbox.name}, which is the limit. Remove one first",
            )
    return inboxes
