"""Cancel events.

An event without a live lease is cancelled at once. For a claimed event, cancellation is only
requested. The consumer learns of it when it next renews, and the event is cancelled unless the
claim ends with an ack. Events in a final state cannot be cancelled.
"""

from __future__ import annotations

from datetime import datetime

import orjson
from sqlalchemy import select, update
from sqlalchemy.orm import Session

from restante.accounts.operators import Administrator
from restante.audit.chain import record
from restante.audit.entries import Action, AuditEntry
from restante.errors import EventFinal, InsufficientScope, NotFound
from restante.inbox import failures, reports, rows, transitions
from restante.inbox.failures import TimelineKind
from restante.inbox.page_size import CONTENT_COLUMNS
from restante.lifecycle import FINAL_STATES, PENDING_STATES, STATUS_BY_STATE, State, Status
from restante.permissions.principal import Principal
from restante.permissions.roles import Permission
from restante.permissions.scopes import ScopeAction, TenantScope
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id
from restante.storage.tables.inbox import inbox, scheduled_event

CANCEL_REQUESTED = "cancel_requested"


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
    event = rows.find_event(session, event_id)
    check_visible(session, actor, event, TenantScope.EVENTS_CANCEL)
    return _cancel(session, actor.public_id, event, reason)


def cancel_as_administrator(
    session: Session, administrator: Administrator, event_id: bytes | None, reason: str
) -> str:
    """Cancel any event of an administrator's tenant like `cancel`, and write an audit entry."""
    administrator.require(Permission.EVENTS_CANCEL)
    event = rows.find_tenant_event(session, administrator.tenant_id, event_id)
    actor = administrator.audit.actor
    status = _cancel(session, actor.id or actor.kind, event, reason)
    target = encode_id(Prefix.EVENT, event.event_id)
    by = administrator.audit
    record(
        session, AuditEntry(administrator.tenant_id, by, Action.EVENT_CANCEL, target, reason=reason)
    )
    return status


def withdraw(
    session: Session, event_id: bytes, *, actor: str, reason: str, only_unclaimed: bool = False
) -> str | None:
    """Cancel an event in an inbox like `cancel`, but without checking permissions.

    With `only_unclaimed`, an event that was ever claimed is left as it is, and the result is None.
    """
    event = rows.find_event(session, event_id)
    if event.table != "agent_inbox":
        raise EventFinal.with_status(STATUS_BY_STATE[event.state])
    return _cancel_in_inbox(session, actor, event, reason, only_unclaimed=only_unclaimed)


def cancel_at_once(
    session: Session, event_id: bytes, *, actor: str, reason: str, only_waiting: bool = False
) -> bool:
    """Cancel an event even under a lease, without checking permissions. Return whether it was.

    An event in a final state is left as it is. With `only_waiting`, so is every event that is
    neither pending nor scheduled.
    """
    event = rows.find_event(session, event_id, without=CONTENT_COLUMNS)
    if event.table == "scheduled_event":
        if _cancel_scheduled(session, actor, event_id, reason):
            return True
        event = rows.find_event(session, event_id, without=CONTENT_COLUMNS)  # It may be due now.
    if event.table != "agent_inbox":
        return False
    row, keys = transitions.lock_event(session, event)
    if row is None or row.state in FINAL_STATES:
        return False
    if only_waiting and row.state not in PENDING_STATES:
        return False
    _cancel_locked(session, actor, row, keys, database_now(session), reason)
    return True


def check_visible(
    session: Session,
    actor: Principal,
    event: rows.LocatedEvent,
    tenant_wide: TenantScope,
    *,
    verbs: tuple[ScopeAction, ...] = (ScopeAction.PUBLISH,),
) -> None:
    """Raise NotFound unless the actor may access an event of its tenant.

    The actor needs the scope `tenant_wide`. Otherwise it must have published the event itself, in a
    project for which it has one of the given scope actions.
    """
    tenant_id = session.connection().execute(
        select(inbox.c.tenant_id).where(inbox.c.recipient_id == event.recipient_id)
    )
    if tenant_id.scalar() != actor.tenant_id:
        raise NotFound
    check_producer(actor, event, tenant_wide, verbs)


def check_producer(
    actor: Principal,
    event: rows.LocatedEvent,
    tenant_wide: TenantScope,
    verbs: tuple[ScopeAction, ...],
) -> None:
    """Do the work of `check_visible` for an event that is known to be in the actor's tenant."""
    if actor.has(tenant_wide):
        return
    producer = orjson.loads(event.row.envelope)["producer"]
    covered = {project.id for verb in verbs for project in actor.allowed_projects(verb)}
    if producer["id"] != actor.public_id or event.project_id not in covered:
        raise NotFound


def _cancel(session: Session, actor: str, event: rows.LocatedEvent, reason: str) -> str:
    if event.table == "scheduled_event" and _cancel_scheduled(
        session, actor, event.event_id, reason
    ):
        return Status.CANCELLED
    if event.sequence_number is None:  # It has just become due, or was already cancelled.
        event = rows.find_event(session, event.event_id)
    if event.table != "agent_inbox":
        raise EventFinal.with_status(STATUS_BY_STATE[event.state])
    return _cancel_in_inbox(session, actor, event, reason) or Status.CANCELLED


def _cancel_scheduled(session: Session, actor: str, event_id: bytes, reason: str) -> bool:
    connection = session.connection()
    row = connection.execute(
        select(scheduled_event).where(scheduled_event.c.event_id == event_id).with_for_update()
    ).first()
    if row is None or row.state != State.SCHEDULED:
        return False
    now = database_now(session)
    connection.execute(
        update(scheduled_event)
        .where(scheduled_event.c.event_id == event_id)
        .values(state=State.CANCELLED, due_at=None, finished_at=now)
    )
    _add_timeline_entry(session, actor, event_id, TimelineKind.CANCELLED, now, reason, generation=0)
    reports.send_report_with_content(session, row, row, State.CANCELLED, now, reason=reason)
    return True


def _cancel_in_inbox(
    session: Session,
    actor: str,
    event: rows.LocatedEvent,
    reason: str,
    *,
    only_unclaimed: bool = False,
) -> str | None:
    """Lock the ordering key, then the event, then read the clock and cancel the event."""
    row, keys = transitions.lock_event(session, event)
    if row is None:
        raise EventFinal.with_status(STATUS_BY_STATE[event.state])
    now = database_now(session)
    state = State(row.state)
    if state in FINAL_STATES:
        raise EventFinal.with_status(STATUS_BY_STATE[state])
    generation = row.claim_generation
    if only_unclaimed and row.first_claimed_at is not None:
        return None
    if state is State.CLAIMED and row.claim_expires_at > now:  # type: ignore[operator]  # set while claimed
        rows.update_event(session, row, {"cancel_requested": True})
        _add_timeline_entry(
            session, actor, row.event_id, TimelineKind.CANCEL_REQUESTED, now, reason, generation
        )
        return CANCEL_REQUESTED
    _cancel_locked(session, actor, row, keys, now, reason)
    return Status.CANCELLED


def _cancel_locked(
    session: Session,
    actor: str,
    row: rows.LockedEventRow,
    keys: transitions.LockedKeys,
    now: datetime,
    reason: str,
) -> None:
    if row.state == State.QUARANTINED:
        failures.leave_quarantine(session, row.event_id)
    _add_timeline_entry(
        session, actor, row.event_id, TimelineKind.CANCELLED, now, reason, row.claim_generation
    )
    transitions.cancel_or_expire(session, row, State.CANCELLED, now, keys, reason=reason)


def _add_timeline_entry(
    session: Session,
    actor: str,
    event_id: bytes,
    kind: TimelineKind,
    now: datetime,
    reason: str,
    generation: int,
) -> None:
    failures.add_timeline_entry(
        session,
        event_id,
        kind,
        now,
        generation=generation,
        reason=reason,
        actor=actor,
    )
