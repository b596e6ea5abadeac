"""Correct the times that were stored while the database's clock was ahead.

Work that waits for such a time would stop until the clock reaches it. These functions trust the
current time. While the clock is behind, they would end valid leases and delete valid history.
"""

from __future__ import annotations

from typing import Any

from sqlalchemy import case, delete, exists, func, select, update
from sqlalchemy.orm import QueryableAttribute, Session

from restante.callbacks.delivery.reply import MAX_DELAY_SECONDS
from restante.callbacks.registration.approval import RECHALLENGE_INTERVAL
from restante.inbox.events import indexes
from restante.inbox.state import locks, transitions
from restante.lifecycle import State, Trigger
from restante.member_notifications.notifier import MAX_BACKOFF
from restante.models.accounts import HOUR, Client
from restante.models.auth import DeviceAuthorization, FailedAttempt
from restante.models.bulk import BulkJob
from restante.models.callbacks import Callback, CallbackChallenge
from restante.models.coordination import Assignment
from restante.models.database import CommitMark
from restante.models.inbox import (
    AgentRefusal,
    EventHistory,
    InboxEvent,
    InboxOutage,
    LeaseEntry,
    Presence,
    QueueEntry,
)
from restante.models.members import MemberChannel, MemberSession
from restante.models.notifications import Node
from restante.models.outboxes import OutboxReport
from restante.models.stats import InboxProgress, Sample, TenantHistory
from restante.reporting.stats.samples import delete_samples_after
from restante.storage.clock import CLOCK_TOLERANCE, clock_offset, database_now, utc_now_plus

BATCH_SIZE = 200

MAX_LEAD_SECONDS: dict[QueryableAttribute[Any], Any] = {
    Assignment.due_at: func.coalesce(Assignment.unread_ms, 0) / 1000,
    Callback.challenge_due_at: RECHALLENGE_INTERVAL.total_seconds(),
    Callback.due_at: case((Callback.failures > 0, MAX_DELAY_SECONDS), else_=0),
    Callback.manual_limit_resets_at: HOUR.total_seconds(),
    Callback.retry_at: MAX_DELAY_SECONDS,
    Callback.timed_out_at: 0,
    CallbackChallenge.sent_at: 60,
    CommitMark.marked_at: 0,
    DeviceAuthorization.polled_at: 0,
    FailedAttempt.window_started_at: 0,
    InboxOutage.reported_at: 0,
    InboxOutage.started_at: 0,
    InboxProgress.handled_at: 0,
    InboxProgress.missed_at: 0,
    MemberChannel.due_at: MAX_BACKOFF.total_seconds(),
    Node.seen_at: 0,
    MemberSession.seen_at: 0,
    MemberSession.sudo_at: 0,
    OutboxReport.running_at: 0,
    AgentRefusal.ended_at: 0,
    AgentRefusal.refused_at: 0,
    Presence.last_seen_at: 0,
    Presence.polled_at: 0,
    Presence.refused_at: 0,
    Presence.requested_at: 0,
    Presence.woke_at: 0,
    Client.claim_hour_ends_at: HOUR.total_seconds(),
    BulkJob.created_at: 0,
    BulkJob.resumed_at: 0,
    BulkJob.due_at: 0,
}
"""How far in the future each time can be with a correct clock, as a number or an SQL expression."""


def delete_future_samples(session: Session) -> int:
    """Delete the samples that would hide all newer ones from metrics and alerts. Return their number."""
    horizon = database_now(session) + CLOCK_TOLERANCE
    if not session.scalar(select(exists().where(Sample.sampled_at > horizon))):
        return 0
    session.execute(delete(TenantHistory).where(TenantHistory.slot_at > horizon))
    return delete_samples_after(session, horizon)


def reset_column(session: Session, column: QueryableAttribute[Any]) -> int:
    """Set a batch of the times that exceed `MAX_LEAD_SECONDS` to now, and return how many."""
    margin = (clock_offset(session) + CLOCK_TOLERANCE).total_seconds()
    is_ahead = column > utc_now_plus((MAX_LEAD_SECONDS[column] + margin) * 1_000_000)
    is_ahead &= column > database_now(session)  # This comparison can use an index.
    if column.table is BulkJob.__table__:
        is_ahead &= BulkJob.due_at.is_not(None)  # Do not scan the finished jobs.
    key, *_ = column.table.primary_key
    # Read first, so that a correct table is never locked.
    if ids := session.scalars(select(key).where(is_ahead).limit(BATCH_SIZE)).all():
        statement = update(column.table).where(key.in_(ids), is_ahead)
        session.execute(statement.values({column: database_now(session)}))
    return len(ids)


def end_future_waits(session: Session, trigger: Trigger) -> int:
    """End a batch of the leases (`REVOKE`) or retry delays (`RETRY`) that start in the future.

    Returns:
        The number of events that changed. None of them loses an attempt.
    """
    event, horizon = InboxEvent, database_now(session) + CLOCK_TOLERANCE
    if trigger is Trigger.REVOKE:
        query = indexes.select_events(LeaseEntry.__table__).where(
            LeaseEntry.due_at > horizon, event.claimed_at.between(horizon, event.due_at)
        )
    else:
        was_released_ahead = exists().where(
            EventHistory.event_id == event.event_id,
            EventHistory.generation == event.claim_generation,
            EventHistory.at.between(horizon, event.due_at),
        )
        query = indexes.select_in_states(State.DELAYED).prefix_with(
            "STRAIGHT_JOIN", dialect="mysql"
        )
        query = query.join(InboxEvent, indexes.is_event_of(QueueEntry.__table__))
        query = query.where(event.due_at > horizon, was_released_ahead)
    query = query.with_only_columns(*locks.LOCATION_COLUMNS, event.due_at)
    if not (rows := session.execute(query.limit(BATCH_SIZE)).all()):
        return 0
    seen = {row.event_id: row.due_at for row in rows}
    locked = locks.lock_events(session, rows).where(lambda row: row.due_at == seen[row.event_id])
    return len(transitions.apply_trigger(session, locked, trigger, note="The clock was ahead."))
