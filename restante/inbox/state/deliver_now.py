"""Make an event available before its scheduled time, or before its retry delay has ended."""

from __future__ import annotations

from collections.abc import Collection
from datetime import datetime
from typing import NamedTuple

from sqlalchemy import select, update
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.audit.entries import Action
from restante.ids import Prefix, decode_id, encode_id
from restante.inbox.events import lookup, rows, timeline
from restante.inbox.events.indexes import without_index
from restante.inbox.events.lookup import LocatedEvent, StoredRow
from restante.inbox.events.timeline import TimelineEntry, TimelineKind
from restante.inbox.state import locks, timers, transitions
from restante.inbox.state.append import lock_inboxes
from restante.lifecycle import State, Trigger, effective_state
from restante.models.accounts import Client
from restante.models.inbox import EventFailure, InboxEvent, ScheduledEvent
from restante.permissions.roles import Permission
from restante.storage.clock import database_now


class FailedClaim(NamedTuple):
    """The error with which an event's latest claim ended."""

    event_id: bytes
    generation: int
    code: str
    message: str
    failed_at: datetime


def deliver_now(
    session: Session, admin: AdminCaller, event_id: bytes | None, generation: int
) -> bool:
    """End an event's wait, and write an audit entry. Its deadline and attempts do not change.

    A scheduled event gets its sequence number now, and joins the end of its ordering key.

    Args:
        session: The open transaction.
        admin: The caller.
        event_id: The event.
        generation: The claim generation that the caller saw. A repeated request therefore does not
            end the delay that follows a later attempt.

    Returns:
        Whether the event was waiting. If it was not, nothing is changed.

    Raises:
        NotFound: The tenant has no such event.
    """
    admin.require(Permission.EVENTS_REDRIVE)
    tenant_id = admin.tenant_id
    event = lookup.get_tenant_event(session, tenant_id, event_id, StoredRow)
    if event.state is State.SCHEDULED:
        was_waiting = _append_scheduled(session, event)
    else:
        was_waiting = event.state is State.DELAYED and bool(
            _end_delays(session, {event.event_id: generation})
        )
    if was_waiting:
        generation = 0 if event.state is State.SCHEDULED else generation
        _write_timelines(session, admin, {event.event_id: generation})
        target = encode_id(Prefix.EVENT, event.event_id)
        admin.record(session, Action.EVENT_DELIVER, target)
    return was_waiting


def load_failed_claims(
    session: Session, agent: Client, event_ids: Collection[str]
) -> dict[str, FailedClaim]:
    """Return, by public id, the errors of those of an agent's events whose latest claim failed."""
    event, failure = InboxEvent, EventFailure
    columns = (
        event.event_id,
        event.claim_generation,
        failure.code,
        failure.message,
        failure.failed_at,
    )
    found = session.execute(
        rows.select_by_event_id(*columns)
        .join_from(InboxEvent, EventFailure, failure.event_id == event.event_id)
        .where(
            event.event_id.in_([decode_id(Prefix.EVENT, public_id) for public_id in event_ids]),
            without_index(failure.recipient_id) == agent.id,
            failure.failed_at >= event.claimed_at,
        )
    )
    return {encode_id(Prefix.EVENT, row.event_id): FailedClaim(*row) for row in found}


def retry_failed(
    session: Session,
    admin: AdminCaller,
    agent: Client,
    event_ids: Collection[str],
    *,
    failed_by: datetime,
) -> int:
    """End the delays that follow failed attempts, write one audit entry, and return how many ended.

    An event that its sender scheduled, or that its agent postponed without an error, keeps waiting.

    Args:
        session: The open transaction.
        admin: The caller.
        agent: The owner of the inbox, which the caller has loaded for its tenant.
        event_ids: The public ids of up to a few hundred events.
        failed_by: Later failures are skipped, so that a repeated request uses no further attempt.
    """
    admin.require(Permission.EVENTS_REDRIVE)
    claims = load_failed_claims(session, agent, event_ids).values()
    generations = {c.event_id: c.generation for c in claims if c.failed_at <= failed_by}
    if ended := _end_delays(session, generations):
        _write_timelines(session, admin, ended)
        reason = f"events retried: {len(ended)}"
        admin.record(session, Action.EVENT_DELIVER, agent.public_id, reason=reason)
    return len(ended)


def deliver_scheduled(session: Session, recipient_ids: tuple[bytes, ...], until: datetime) -> None:
    """Move the events that are scheduled for exactly `until` to their inboxes."""
    for recipient_id in lock_inboxes(session, recipient_ids):
        due_at = min(until, database_now(session))
        delayed = update(ScheduledEvent).filter_by(recipient_id=recipient_id, due_at=until)
        session.execute(delayed.values(available_at=due_at, due_at=due_at))
        timers.run_due(session, recipient_id)


def _append_scheduled(session: Session, event: LocatedEvent[StoredRow]) -> bool:
    """Lock the inbox and then the scheduled event, as the timers do, and make the event due."""
    is_event = ScheduledEvent.event_id == event.event_id
    lock_inboxes(session, [event.recipient_id])
    due_at = session.scalar(select(ScheduledEvent.due_at).where(is_event).with_for_update())
    now = database_now(session)
    if due_at is None or due_at <= now:
        return False
    session.execute(update(ScheduledEvent).where(is_event).values(available_at=now, due_at=now))
    timers.run_due(session, event.recipient_id)
    return True


def _end_delays(session: Session, generations: dict[bytes, int]) -> dict[bytes, int]:
    """End the delays that follow these claim generations, and return the entries that had one."""
    locked = locks.lock_events(session, locks.locate_events(session, generations))
    seen = locked.where(lambda row: row.claim_generation == generations[row.event_id])
    delayed = seen.where(lambda row: effective_state(row, locked.now) is State.DELAYED)
    changes = transitions.apply_trigger(session, delayed, Trigger.RETRY)
    return {change.row.event_id: change.row.claim_generation for change in changes}


def _write_timelines(session: Session, admin: AdminCaller, generations: dict[bytes, int]) -> None:
    kind, actor = TimelineKind.DELIVERED_EARLY, admin.audit.actor.label
    entries = [TimelineEntry(id_, kind, number, actor=actor) for id_, number in generations.items()]
    timeline.add_entries(session, entries, database_now(session))
