"""Correct the times that were stored while the database's clock was ahead.

Work that waits for such a time would stop until the clock reaches it. These functions trust the
current time. While the clock is behind, they would end valid leases and delete valid history.
"""

from __future__ import annotations

from typing import Any

from sqlalchemy import Column, case, delete, exists, func, select, update

from restante.accounts.throttle import HOUR
from restante.inbox import indexes, locks, transitions
from restante.lifecycle import State, Trigger
from restante.member_notifications.notifier import MAX_BACKOFF
from restante.session import Session
from restante.storage.clock import CLOCK_TOLERANCE, clock_offset, database_now, utc_now_plus
from restante.storage.tables.accounts import (
    failed_attempt,
    member_channel,
    operator_session,
    principal,
)
from restante.storage.tables.auth import device_authorization
from restante.storage.tables.coordination import assignment
from restante.storage.tables.inbox import (
    agent_inbox,
    inbox_outage,
    lease_entry,
    presence,
    queue_entry,
)
from restante.storage.tables.notifications import node
from restante.storage.tables.quarantine import event_history, triage_job
from restante.storage.tables.stats import commit_mark, sample, tenant_history
from restante.storage.tables.webhooks import callback, callback_challenge
from restante.webhooks import delivery
from restante.webhooks.approval import RECHALLENGE_INTERVAL

BATCH_SIZE = 200

MAX_LEAD_SECONDS: dict[Column[Any], Any] = {
    assignment.c.due_at: func.coalesce(assignment.c.unread_ms, 0) / 1000,
    callback.c.challenge_due_at: RECHALLENGE_INTERVAL.total_seconds(),
    callback.c.due_at: case(
        (callback.c.failures > 0, delivery.MAX_BACKOFF.total_seconds()), else_=0
    ),
    callback.c.manual_limit_resets_at: HOUR.total_seconds(),
    callback_challenge.c.sent_at: 0,
    commit_mark.c.marked_at: 0,
    device_authorization.c.polled_at: 0,
    failed_attempt.c.window_started_at: 0,
    inbox_outage.c.reported_at: 0,
    inbox_outage.c.started_at: 0,
    member_channel.c.due_at: MAX_BACKOFF.total_seconds(),
    node.c.seen_at: 0,
    operator_session.c.seen_at: 0,
    operator_session.c.sudo_at: 0,
    presence.c.last_seen_at: 0,
    presence.c.polled_at: 0,
    presence.c.requested_at: 0,
    presence.c.woke_at: 0,
    principal.c.claim_hour_ends_at: HOUR.total_seconds(),
    triage_job.c.created_at: 0,
    triage_job.c.resumed_at: 0,
    triage_job.c.due_at: triage_job.c.stagger_ms / 1000 * triage_job.c.total,
}
"""How far in the future each time can be with a correct clock, as a number or an SQL expression."""


def delete_future_samples(session: Session) -> int:
    """Delete the samples that would hide all newer ones from metrics and alerts. Return their number."""
    horizon = database_now(session) + CLOCK_TOLERANCE
    if not session.scalar(select(exists().where(sample.c.sampled_at > horizon))):
        return 0
    session.execute(delete(tenant_history).where(tenant_history.c.slot_at > horizon))
    return session.execute(delete(sample).where(sample.c.sampled_at > horizon)).rowcount


def reset_column(session: Session, column: Column[Any]) -> int:
    """Set a batch of the times that exceed `MAX_LEAD_SECONDS` to now, and return how many."""
    margin = (clock_offset(session) + CLOCK_TOLERANCE).total_seconds()
    is_ahead = column > utc_now_plus((MAX_LEAD_SECONDS[column] + margin) * 1_000_000)
    is_ahead &= column > database_now(session)  # This comparison can use an index.
    if column.table is triage_job:
        is_ahead &= triage_job.c.due_at.is_not(None)  # Do not scan the finished jobs.
    (key,) = column.table.primary_key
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
    event, horizon = agent_inbox.c, database_now(session) + CLOCK_TOLERANCE
    if trigger is Trigger.REVOKE:
        query = indexes.select_events(lease_entry).where(
            lease_entry.c.due_at > horizon, event.claimed_at.between(horizon, event.due_at)
        )
    else:
        was_released_ahead = exists().where(
            event_history.c.event_id == event.event_id,
            event_history.c.generation == event.claim_generation,
            event_history.c.at.between(horizon, event.due_at),
        )
        query = indexes.select_in_states(State.DELAYED).prefix_with(
            "STRAIGHT_JOIN", dialect="mysql"
        )
        query = query.join(agent_inbox, indexes.is_event_of(queue_entry))
        query = query.where(event.due_at > horizon, was_released_ahead)
    query = query.with_only_columns(*locks.LOCATION_COLUMNS, event.due_at)
    if not (rows := session.execute(query.limit(BATCH_SIZE)).all()):
        return 0
    seen = {row.event_id: row.due_at for row in rows}
    locked = locks.lock_events(session, rows).where(lambda row: row.due_at == seen[row.event_id])
    return len(transitions.apply_trigger(session, locked, trigger, note="The clock was ahead."))
