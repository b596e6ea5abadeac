"""List the events that were escalated because they stayed unread for too long."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime

import orjson

from restante.accounts.operators import Administrator
from restante.errors import NotFound
from restante.inbox.page_size import CONTENT_COLUMNS
from restante.inbox.rows import find_event
from restante.lifecycle import STATUS_BY_STATE, Status, effective_state
from restante.permissions.roles import Permission
from restante.session import Session
from restante.storage import pagination
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id
from restante.storage.loading import RowLoader
from restante.storage.pagination import Page
from restante.storage.tables.inbox import unread_escalation


@dataclass(frozen=True, slots=True, kw_only=True)
class Escalation:
    """An escalated event with its current status. `escalated_to` is None for the operators."""

    event_id: bytes
    recipient_id: bytes
    project_id: bytes
    created_at: datetime
    escalated_to: bytes | None
    status: Status
    type: str

    @property
    def public_id(self) -> str:
        """The event's `evt_…` id."""
        return encode_id(Prefix.EVENT, self.event_id)

    @property
    def recipient(self) -> str:
        """The `agt_…` id of the event's recipient."""
        return encode_id(Prefix.AGENT, self.recipient_id)


_ESCALATIONS = RowLoader(Escalation, unread_escalation)


def list_unread(
    session: Session, administrator: Administrator, *, limit: int, token: str | None = None
) -> Page[Escalation]:
    """Return a page of escalations to the operators, newest first."""
    administrator.require(Permission.EVENTS_READ)
    list_key = ("unread", administrator.tenant_id.hex())
    before = pagination.decode(session, list_key, token)
    found = list_escalations(
        session,
        administrator.tenant_id,
        limit=limit + 1,
        before=None if before is None else bytes.fromhex(before),
        for_operators=True,
    )
    return pagination.paginate(session, list_key, found, limit, lambda item: item.event_id)


def list_escalations(
    session: Session,
    tenant_id: bytes,
    *,
    limit: int,
    before: bytes | None = None,
    for_operators: bool = False,
) -> Sequence[Escalation]:
    """Return the tenant's escalations, newest event first. They are kept for 30 days.

    Pass `before` to return only events older than this event id. Pass `for_operators` to exclude
    escalations that were sent to an agent.
    """
    query = _ESCALATIONS.select().where(unread_escalation.c.tenant_id == tenant_id)
    if before is not None:
        query = query.where(unread_escalation.c.event_id < before)
    if for_operators:
        query = query.where(unread_escalation.c.escalated_to.is_(None))
    query = query.order_by(unread_escalation.c.event_id.desc()).limit(limit)
    now = database_now(session)
    escalations = []
    for row in session.execute(query).all():
        try:
            found = find_event(session, row.event_id, without=CONTENT_COLUMNS)
        except NotFound:
            continue
        status = STATUS_BY_STATE[effective_state(found.row, now)]
        event_type = orjson.loads(found.row.envelope)["type"]
        escalations.append(_ESCALATIONS.build(row, status=status, type=event_type))
    return escalations
