"""Cancel events.

An event without a live lease is cancelled at once. For a claimed event, cancellation is only
requested. The consumer learns of it when it next renews, and the event is cancelled unless the
claim ends with an ack. Events in a final state cannot be cancelled.

`lifecycle.next_state` has these rules, and `transitions.change_states` has the consequences.
"""

from __future__ import annotations

from collections.abc import Collection
from datetime import datetime

import orjson
from sqlalchemy import or_, select, union_all
from sqlalchemy.orm import Session

from restante import lifecycle
from restante.accounts.admin import AdminCaller
from restante.audit.entries import Action
from restante.errors import EventFinal, InsufficientScope, NotFound
from restante.ids import Prefix, encode_id
from restante.inbox.events import indexes, lapses, lookup
from restante.inbox.events.lookup import LocatedEvent, StoredRow
from restante.inbox.state import locks, transitions
from restante.lifecycle import CANCEL_REQUESTED, STATUS_BY_STATE, State, Status, Trigger
from restante.models.inbox import Inbox, InboxEvent, LeaseEntry, QueueEntry, ScheduledEvent
from restante.models.types import AnySelect
from restante.permissions.principal import Principal
from restante.permissions.roles import Permission
from restante.permissions.scopes import ScopeAction, TenantScope
from restante.storage.batches import fit_rows
from restante.storage.clock import database_now


def cancel(session: Session, actor: Principal, event_id: bytes, reason: str) -> str:
    """Cancel an event that the actor published, or any event of the tenant with `tenant:events:cancel`.

    Returns:
        `cancelled`, or `cancel_requested` if the event is claimed.

    Raises:
        InsufficientScope: The actor may neither publish nor cancel.
        NotFound: The event does not exist, or the actor may not cancel it.
        EventFinal: The event is already completed, cancelled or expired.
    """
    if not actor.has(TenantScope.EVENTS_CANCEL) and not actor.allowed_projects(ScopeAction.PUBLISH):
        raise InsufficientScope(TenantScope.EVENTS_CANCEL)
    event = lookup.get_event(session, event_id, StoredRow)
    check_visible(session, actor, event, TenantScope.EVENTS_CANCEL)
    return withdraw(session, event_id, actor=actor.public_id, reason=reason)


def cancel_as_admin(
    session: Session, admin: AdminCaller, event_id: bytes | None, reason: str
) -> str:
    """Cancel any event of an administrator's tenant like `cancel`, and write an audit entry."""
    admin.require(Permission.EVENTS_CANCEL)
    event = lookup.get_tenant_event(session, admin.tenant_id, event_id, StoredRow)
    actor = admin.audit.actor
    status = withdraw(session, event.event_id, actor=actor.label, reason=reason)
    target = encode_id(Prefix.EVENT, event.event_id)
    admin.record(session, Action.EVENT_CANCEL, target, reason=reason)
    return status


def withdraw(session: Session, event_id: bytes, *, actor: str, reason: str) -> str:
    """Cancel an event like `cancel`, but without checking permissions."""
    locked = locks.lock_by_id(session, [event_id])
    if transitions.apply_trigger(session, locked, Trigger.CANCEL, note=reason, actor=actor):
        return Status.CANCELLED
    row = locked.rows.get(event_id) or lookup.get_event(session, event_id, StoredRow).row
    if (state := lifecycle.effective_state(row, locked.now)) is not State.CLAIMED:
        raise EventFinal.with_status(STATUS_BY_STATE[state])
    transitions.request_cancel(session, [row], locked.now, note=reason, actor=actor)
    return CANCEL_REQUESTED


def cancel_waiting(
    session: Session, event_ids: Collection[bytes], *, actor: str, reason: str
) -> list[bytes]:
    """Cancel those of the events that are pending or scheduled, and return their ids."""
    locked = locks.lock_by_id(session, event_ids).where(lambda row: row.state != State.QUARANTINED)
    changes = transitions.apply_trigger(session, locked, Trigger.CANCEL, note=reason, actor=actor)
    return [change.row.event_id for change in changes]


def select_unsettled(recipient_id: bytes, now: datetime) -> list[AnySelect]:
    """Select the ids of an inbox's claimed, pending and scheduled events, with one query for each.

    A scheduled event that has expired is left out, because only its timer can end it.
    """
    pending = indexes.select_in_states(*lifecycle.PENDING_STATES).join(
        InboxEvent, indexes.is_event_of(QueueEntry.__table__)
    )
    event_id, scheduled = InboxEvent.event_id, ScheduledEvent
    return [
        indexes.select_events(LeaseEntry.__table__, event_id).where(
            LeaseEntry.recipient_id == recipient_id
        ),
        pending.with_only_columns(event_id)
        .prefix_with("STRAIGHT_JOIN", dialect="mysql")
        .where(Inbox.recipient_id == recipient_id),
        select(scheduled.event_id).where(
            scheduled.recipient_id == recipient_id,
            scheduled.due_at.is_not(None),
            or_(scheduled.expires_at.is_(None), scheduled.expires_at > now),
        ),
    ]


def cancel_for_removal(
    session: Session, recipient_id: bytes, *, actor: str, limit: int
) -> int | None:
    """Cancel up to `limit` unsettled events of a removed agent, even those under a lease.

    After the last of them, it reports the quarantines that the agent can no longer undo.

    Returns:
        The number of cancelled events, or None if there were none left.
    """
    # A single statement does not miss an event that moves between the three tables.
    queries = select_unsettled(recipient_id, database_now(session))
    sized = (
        query.add_columns(query.selected_columns.event_id.table.c.payload_bytes.label("row_bytes"))
        for query in queries
    )
    found = union_all(*(query.limit(limit).subquery().select() for query in sized))
    rows = fit_rows(session, session.execute(found.limit(limit)).all())
    if not (event_ids := [row.event_id for row in rows]):
        unreported = lapses.list_unreported(session, recipient_id)[:limit]
        transitions.report_quarantines(session, unreported)
        return 0 if unreported else None
    locked, note = locks.lock_by_id(session, event_ids), lifecycle.RECIPIENT_REMOVED
    return len(transitions.apply_trigger(session, locked, Trigger.REMOVE, note=note, actor=actor))


def check_visible(
    session: Session,
    actor: Principal,
    event: LocatedEvent[StoredRow],
    tenant_wide: TenantScope,
    *,
    actions: tuple[ScopeAction, ...] = (ScopeAction.PUBLISH,),
) -> None:
    """Raise NotFound unless the actor may access an event of its tenant.

    The actor needs the scope `tenant_wide`. Otherwise it must have published the event itself, in a
    project for which it has one of the given scope actions.
    """
    tenant_id = session.execute(
        select(Inbox.tenant_id).where(Inbox.recipient_id == event.recipient_id)
    )
    if tenant_id.scalar() != actor.tenant_id:
        raise NotFound
    check_producer(actor, event, tenant_wide, actions)


def check_producer(
    actor: Principal,
    event: LocatedEvent[StoredRow],
    tenant_wide: TenantScope,
    actions: tuple[ScopeAction, ...],
) -> None:
    """Do the work of `check_visible` for an event that is known to be in the actor's tenant."""
    if actor.has(tenant_wide):
        return
    producer = orjson.loads(event.row.envelope)["producer"]
    covered = {project.id for action in actions for project in actor.allowed_projects(action)}
    if producer["id"] != actor.public_id or event.project_id not in covered:
        raise NotFound
