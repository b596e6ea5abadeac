"""Move an event to its next state: requeue it, quarantine it or finish it.

The caller must hold the locks of the event's row and of its ordering key.

The inbox does not depend on the code for work assignments. That code registers
`EngineContext.on_finished`, which is called before the commit with the assignments that have ended.
A2A tasks follow their events in the same way (see `task_events`).
"""

from __future__ import annotations

import random
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.context import context
from restante.inbox import failures, ordering, reports
from restante.inbox.envelope import EventOptions
from restante.inbox.failures import Failure, TimelineKind
from restante.inbox.ordering import OrderingKey, OrderingKeyId
from restante.inbox.publishing.hops import LOOP_REASON, is_loop_rejection
from restante.inbox.rows import (
    WHERE_PK,
    EndingEvent,
    LocatedEvent,
    LockedEvent,
    LockedEventRow,
    load_envelope,
    primary_key,
    select_by_pk,
    update_event,
)
from restante.inbox.search_index import store_state
from restante.inbox.task_events import emit_task_event
from restante.instrumentation import EngineMetric, MetricSource, record_metric
from restante.lifecycle import ClaimEnd, State, backoff_ceiling
from restante.notifications.notify import notify
from restante.storage.tables.accounts import project
from restante.storage.tables.inbox import agent_inbox
from restante.storage.transaction import TransactionLocal, before_commit
from restante.storage.types import not_null

_FINISHED: TransactionLocal[list[FinishedEvent]] = TransactionLocal()


@dataclass(frozen=True, slots=True)
class FinishedEvent:
    """An event that was completed, cancelled, expired or quarantined. `result` is its ack's JSON."""

    event_id: bytes
    state: State
    result: bytes | None = None
    reason: str | None = None


def emit_finished(
    session: Session,
    row: EndingEvent,
    state: State,
    *,
    result: bytes | None = None,
    reason: str | None = None,
) -> None:
    """Pass the end of an event on to its work assignment or A2A task, if it has one."""
    if row.has_task:
        emit_task_event(session, row.event_id, state, result=result, reason=reason)
    if row.claim_only and context(session).on_finished is not None:
        _FINISHED.setdefault(session, []).append(FinishedEvent(row.event_id, state, result, reason))
        before_commit(session, _call_on_finished)


def _call_on_finished(session: Session) -> None:
    if (listener := context(session).on_finished) is not None:
        listener(session, _FINISHED.pop(session) or [])


LockedKeys = Mapping[OrderingKeyId, OrderingKey]


class TransitionResult(NamedTuple):
    """An event's new state, and the end of its delay if it has one."""

    state: State
    not_before: datetime | None = None


TRANSITION_COLUMNS = (
    agent_inbox.c.recipient_id,
    agent_inbox.c.sequence_number,
    agent_inbox.c.event_id,
    agent_inbox.c.project_id,
    agent_inbox.c.state,
    agent_inbox.c.rank,
    agent_inbox.c.attempts,
    agent_inbox.c.max_attempts,
    agent_inbox.c.releases,
    agent_inbox.c.claim_generation,
    agent_inbox.c.claim_expires_at,
    agent_inbox.c.claimed_at,
    agent_inbox.c.claim_ended_by,
    agent_inbox.c.consumer,
    agent_inbox.c.key_hash,
    agent_inbox.c.fence_base,
    agent_inbox.c.available_at,
    agent_inbox.c.first_claimed_at,
    agent_inbox.c.not_before,
    agent_inbox.c.expires_at,
    agent_inbox.c.due_at,
    agent_inbox.c.finished_at,
    agent_inbox.c.cancel_requested,
    agent_inbox.c.redriven,
    agent_inbox.c.claim_only,
    agent_inbox.c.has_task,
)
"""The columns that a transition needs."""


def ordering_key_id(row: EndingEvent) -> OrderingKeyId:
    """Return the id of an event's ordering key. The event must have one."""
    return (row.recipient_id, row.project_id, not_null(row.key_hash))


def lock_event(session: Session, event: LocatedEvent) -> tuple[LockedEventRow | None, LockedKeys]:
    """Lock an event's ordering key and then its row. The row is None if it was just archived."""
    key_id = (event.recipient_id, event.project_id, event.row.key_hash)
    keys = ordering.lock_keys(session, [key_id]) if event.row.key_hash is not None else {}
    query = select_by_pk(*TRANSITION_COLUMNS).where(*WHERE_PK).with_for_update()
    row = session.connection().execute(query, primary_key(event.row)).first()
    return None if row is None else LockedEventRow._make(row), keys


def leave_ordering_keys(session: Session, rows: Iterable[EndingEvent], keys: LockedKeys) -> None:
    """Remove events from their ordering keys, if they have any, so that the next ones can proceed."""
    departures = [
        (
            keys[ordering_key_id(row)],
            row.sequence_number,
            None if row.fence_base is None else row.fence_base + row.claim_generation,
        )
        for row in rows
        if row.key_hash is not None
    ]
    if departures:
        ordering.leave(session, departures)


def cancel_or_expire(
    session: Session,
    row: LockedEvent,
    state: State,
    now: datetime,
    keys: LockedKeys,
    *,
    reason: str,
) -> TransitionResult:
    """Cancel or expire an event, and send a delivery report if the producer asked for one."""
    _end_lease(session, row, state=state, finished_at=now)
    store_state(session, row.event_id, state)
    leave_ordering_keys(session, [row], keys)
    reports.send_report(session, row, state, now, reason=reason)
    emit_finished(session, row, state, reason=reason)
    return TransitionResult(state)


def cancel(session: Session, row: LockedEvent, now: datetime, keys: LockedKeys) -> TransitionResult:
    """Carry out a requested cancellation, after the claim has ended without an ack."""
    return cancel_or_expire(session, row, State.CANCELLED, now, keys, reason="cancel_requested")


def end_if_unwanted(
    session: Session, row: LockedEvent, now: datetime, keys: LockedKeys
) -> TransitionResult | None:
    """Cancel or expire an event whose claim is being released, or return None if it should run."""
    if row.cancel_requested:
        return cancel(session, row, now, keys)
    if row.expires_at is not None and row.expires_at <= now:
        return cancel_or_expire(session, row, State.EXPIRED, now, keys, reason="expires_at")
    return None


def quarantine(
    session: Session,
    row: LockedEvent,
    failure: Failure,
    now: datetime,
    keys: LockedKeys,
    *,
    reason: str,
) -> TransitionResult:
    """Move an event to quarantine (the dead-letter queue) and record why.

    The next event of its ordering key proceeds, unless the project's `on_quarantine` is `hold`.
    """
    source = MetricSource(row.recipient_id, row.project_id, now)
    record_metric(session, EngineMetric.QUARANTINED, reason, source=source)
    _end_lease(session, row, state=State.QUARANTINED, claim_ended_by=_ended_by(failure))
    store_state(session, row.event_id, State.QUARANTINED)
    failures.record_failure(session, row, failure, now, quarantine_reason=reason)
    failures.add_timeline_entry(
        session,
        row.event_id,
        TimelineKind.QUARANTINED,
        now,
        generation=row.claim_generation,
        consumer=row.consumer,
        reason=reason,
    )
    if row.key_hash is not None and not _holds_key_on_quarantine(session, row.project_id):
        leave_ordering_keys(session, [row], keys)
    reports.send_report(session, row, State.QUARANTINED, now, reason=reason)
    is_loop = is_loop_rejection(failure.code, failure.message)
    emit_finished(session, row, State.QUARANTINED, reason=LOOP_REASON if is_loop else reason)
    return TransitionResult(State.QUARANTINED)


def fail(
    session: Session,
    row: LockedEvent,
    failure: Failure,
    now: datetime,
    keys: LockedKeys,
    *,
    delay: timedelta | None = None,
    since: datetime | None = None,
) -> TransitionResult:
    """Handle a failed attempt: retry the event later, or cancel, quarantine or expire it.

    `delay` defaults to exponential backoff with full jitter. It counts from `since`, or else from
    `now`.
    """
    cause = "lease_expired" if failure is failures.LEASE_EXPIRED else "released"
    source = MetricSource(row.recipient_id, row.project_id, now)
    record_metric(session, EngineMetric.ATTEMPT_FAILED, cause, source=source)
    if row.cancel_requested:
        return cancel(session, row, now, keys)
    if row.attempts >= row.max_attempts:
        return quarantine(session, row, failure, now, keys, reason="attempts_exhausted")
    failures.record_failure(session, row, failure, now)
    if row.expires_at is not None and row.expires_at <= now:
        return cancel_or_expire(session, row, State.EXPIRED, now, keys, reason="expires_at")
    if delay is None:
        options = EventOptions.load(load_envelope(session, row).options)
        ceiling = backoff_ceiling(row.attempts, options.backoff_base, options.backoff_max)
        delay = ceiling * random.random()  # noqa: S311 - This is jitter, not a secret.
    return requeue(
        session,
        row,
        now,
        until=(since or now) + delay,
        releases=0,
        claim_ended_by=_ended_by(failure),
    )


def requeue(
    session: Session, row: LockedEvent, now: datetime, *, until: datetime | None, **columns: Any
) -> TransitionResult:
    """Make an event pending again, at once or at `until`. A delayed event still blocks its key."""
    delayed = until is not None and until > now
    state = State.DELAYED if delayed else State.CLAIMABLE
    timers = [t for t in (until if delayed else None, row.expires_at) if t is not None]
    _end_lease(
        session,
        row,
        state=state,
        not_before=until if delayed else None,
        due_at=min(timers, default=None),
        **columns,
    )
    if row.has_task:
        emit_task_event(session, row.event_id, state)
    if state is State.CLAIMABLE:
        notify(session, row.recipient_id, row.project_id)
    return TransitionResult(state, until if delayed else None)


def _ended_by(failure: Failure) -> ClaimEnd:
    return ClaimEnd.LEASE_EXPIRED if failure is failures.LEASE_EXPIRED else ClaimEnd.RELEASED


def _end_lease(session: Session, row: LockedEvent, **columns: Any) -> None:
    """Update an event and clear its lease and timer, unless `columns` sets them."""
    values = {"claim_expires_at": None, "consumer": None, "due_at": None, **columns}
    update_event(session, row, values)


def _holds_key_on_quarantine(session: Session, project_id: bytes) -> bool:
    result = session.connection().execute(
        select(project.c.on_quarantine).where(project.c.project_id == project_id)
    )
    return result.scalar() == "hold"
