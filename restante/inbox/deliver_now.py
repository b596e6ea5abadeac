"""Make an event available before its scheduled time, or before its retry delay has ended."""

from __future__ import annotations

from sqlalchemy import select, update

from restante.accounts.operators import Administrator
from restante.audit.entries import Action
from restante.inbox import locks, rows, timeline, timers, transitions
from restante.inbox.page_size import CONTENT_COLUMNS
from restante.inbox.publishing.append import lock_inboxes
from restante.inbox.timeline import TimelineEntry, TimelineKind
from restante.lifecycle import State, Trigger, effective_state
from restante.permissions.roles import Permission
from restante.session import Session
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id
from restante.storage.tables.inbox import scheduled_event


def deliver_now(
    session: Session, administrator: Administrator, event_id: bytes | None, generation: int
) -> bool:
    """End an event's wait, and write an audit entry. Its deadline and attempts do not change.

    A scheduled event gets its sequence number now, and joins the end of its ordering key.

    Args:
        session: The open transaction.
        administrator: The caller.
        event_id: The event.
        generation: The claim generation that the caller saw. A repeated request therefore does not
            end the delay that follows a later attempt.

    Returns:
        Whether the event was waiting. If it was not, nothing is changed.

    Raises:
        NotFound: The tenant has no such event.
    """
    administrator.require(Permission.EVENTS_REDRIVE)
    tenant_id = administrator.tenant_id
    event = rows.find_tenant_event(session, tenant_id, event_id, without=CONTENT_COLUMNS)
    if event.state is State.SCHEDULED:
        was_waiting = _append_scheduled(session, event)
    else:
        was_waiting = event.state is State.DELAYED and _end_delay(session, event, generation)
    if was_waiting:
        generation = 0 if event.state is State.SCHEDULED else generation
        kind, actor = TimelineKind.DELIVERED_EARLY, administrator.audit.actor.label
        entry = TimelineEntry(event.event_id, kind, generation, actor=actor)
        timeline.add_entries(session, [entry], database_now(session))
        target = encode_id(Prefix.EVENT, event.event_id)
        administrator.record(session, Action.EVENT_DELIVER, target)
    return was_waiting


def _append_scheduled(session: Session, event: rows.LocatedEvent) -> bool:
    """Lock the inbox and then the scheduled event, as the timers do, and make the event due."""
    is_event = scheduled_event.c.event_id == event.event_id
    lock_inboxes(session, [event.recipient_id])
    due_at = session.scalar(select(scheduled_event.c.due_at).where(is_event).with_for_update())
    now = database_now(session)
    if due_at is None or due_at <= now:
        return False
    session.execute(update(scheduled_event).where(is_event).values(available_at=now, due_at=now))
    timers.run_due(session, event.recipient_id)
    return True


def _end_delay(session: Session, event: rows.LocatedEvent, generation: int) -> bool:
    locked = locks.lock_events(session, [event.row])
    seen = locked.where(lambda row: row.claim_generation == generation)
    delayed = seen.where(lambda row: effective_state(row, locked.now) is State.DELAYED)
    return bool(transitions.apply_trigger(session, delayed, Trigger.RETRY))
