"""Complete, reroute or end an assignment when its event finishes or stays unread.

This runs in the transaction that finishes the event. The next candidate's inbox row is locked just
before commit, as for all follow-up events (see `append_before_commit`).
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import timedelta
from typing import Any

import orjson
from sqlalchemy import bindparam, select, update
from sqlalchemy.orm import Session

from restante.coordination import routing
from restante.coordination.assignments import (
    OPEN_STATES,
    build_end_values,
    link_event,
    send_end_report,
)
from restante.inbox.events import failures
from restante.inbox.events.failures import LOOP_REASON, is_loop_rejection
from restante.inbox.state import locks, transitions
from restante.inbox.state.append import lock_inboxes
from restante.inbox.state.reports import append_before_commit, build_server_event
from restante.lifecycle import ENDED_STATES, RECIPIENT_REMOVED, State, Trigger, has_passed
from restante.models.accounts import Project
from restante.models.coordination import Assignment, AssignmentEvent, AssignmentState
from restante.models.types import not_null
from restante.notifications.notify import notify_outcome
from restante.storage.clock import database_now, format_timestamp
from restante.storage.loading import load_detached
from restante.storage.tenant_status import not_suspended
from restante.storage.transaction import RetryTransaction

SERVER_ACTOR = "restante"
UNREAD_REASON = "unread_timeout"
_HAS_ID = Assignment.assignment_id == bindparam("assignment")
_SELECT = select(Assignment).where(_HAS_ID)
_LOCK = _SELECT.with_for_update()
_UPDATE = update(Assignment).where(_HAS_ID)


def update_assignments(session: Session, changes: Sequence[transitions.Change]) -> None:
    """Update the assignments whose events have ended. This is one of `EngineContext.followers`."""
    ended = {c.row.event_id: c for c in changes if c.row.is_assignment and c.state in ENDED_STATES}
    if not ended:
        return
    query = select(AssignmentEvent.assignment_id, AssignmentEvent.event_id)
    links = session.execute(query.where(AssignmentEvent.event_id.in_(ended)))
    for assignment_id, event_id in sorted(links):
        row = lock_assignment(session, assignment_id)
        # Ignore an event that the assignment has moved on from.
        if row is not None and row.event_id == event_id:
            _follow_event(session, row, ended[event_id])


def _follow_event(session: Session, row: Assignment, change: transitions.Change) -> None:
    if change.state is State.COMPLETED:
        if row.state in OPEN_STATES:
            end_assignment(session, row, AssignmentState.COMPLETED, result=change.result)
    elif row.state != AssignmentState.ASSIGNED:
        return
    elif change.state is State.QUARANTINED:
        if change.is_reported_later:
            if _waits_for_holder(session, row):
                return
            transitions.report_quarantines(session, [change.row.event_id])
        _handle_quarantined(session, row, not_null(change.failure))
    elif change.state is State.EXPIRED:
        end_assignment(session, row, AssignmentState.EXPIRED, reason=change.reason)
    elif change.trigger is Trigger.REMOVE and not change.row.cancel_requested:
        _reroute(session, row, RECIPIENT_REMOVED)
    else:
        end_assignment(session, row, AssignmentState.CANCELLED, reason=row.reason or change.reason)


def _waits_for_holder(session: Session, row: Assignment) -> bool:
    """Return whether only the agent whose lease has lapsed can still do the work."""
    if has_passed(row.deadline_at, database_now(session)):
        return False
    _, chosen, _ = _choose_next_candidate(session, row)
    return chosen is None or row.failed + 1 >= row.max_candidates


def due_assignments(
    session: Session, *, limit: int, skip_tenants: Sequence[bytes] = ()
) -> dict[bytes, bytes]:
    """Return the tenant by id of each assignment whose unread timeout has passed, earliest first."""
    query = (
        select(Assignment.assignment_id, Assignment.tenant_id)
        .where(
            Assignment.due_at <= database_now(session),
            not_suspended(Assignment),
        )
        .order_by(Assignment.due_at)
        .limit(limit)
    )
    if skip_tenants:
        query = query.where(Assignment.tenant_id.not_in(skip_tenants))
    return {row.assignment_id: row.tenant_id for row in session.execute(query)}


def run_timer(session: Session, assignment_id: bytes) -> bool:
    """Reroute an assignment that was not claimed in time. Return whether its timer was due."""
    snapshot = next(iter(load_detached(session, _SELECT, {"assignment": assignment_id})), None)
    if snapshot is None or snapshot.due_at is None:
        return False
    # Lock order: the inbox, the event, then the assignment.
    lock_inboxes(session, [not_null(snapshot.agent_id)])
    if snapshot.due_at > database_now(session):
        return False
    locked = locks.lock_by_id(session, [not_null(snapshot.event_id)])
    unread = locked.where(lambda event: not event.first_claimed_at)
    withdrawn = transitions.apply_trigger(
        session, unread, Trigger.CANCEL, note=UNREAD_REASON, actor=SERVER_ACTOR
    )
    row = lock_assignment(session, assignment_id)
    if row is None or row.event_id != snapshot.event_id or row.due_at is None:
        raise RetryTransaction  # The assignment changed concurrently.
    if not withdrawn:
        # The event was claimed, so its attempt limit applies from now on.
        _update_assignment(session, row, due_at=None)
    else:
        _reroute(session, row, UNREAD_REASON)
    return True


def _handle_quarantined(session: Session, row: Assignment, failure: failures.Failure) -> None:
    failed = row.failed + 1
    _update_assignment(session, row, failed=failed)
    is_loop = is_loop_rejection(failure.code, failure.message)  # Other candidates would fail too.
    if is_loop or failed >= row.max_candidates:
        count = f"{failed} candidate{'s' if failed != 1 else ''}"
        reason = LOOP_REASON if is_loop else f"{count} failed (max_candidates reached)"
        routing.record_decision(session, row.assignment_id, (), None, reason)
        end_assignment(session, row, AssignmentState.UNROUTABLE, reason=reason)
    elif event_id := _reroute(session, row, "quarantined"):
        failures.mark_superseded(session, not_null(row.event_id), event_id)


def _reroute(session: Session, row: Assignment, cause: str) -> bytes | None:
    """Send the work to the next candidate. Return the event id, or None if the assignment ends."""
    if has_passed(row.deadline_at, database_now(session)):
        end_assignment(session, row, AssignmentState.EXPIRED, reason=cause)
        return None
    candidates, chosen, reason = _choose_next_candidate(session, row)
    routing.record_decision(session, row.assignment_id, candidates, chosen, f"{cause}: {reason}")
    if chosen is None:
        end_assignment(session, row, AssignmentState.UNROUTABLE, reason=f"{cause}: {reason}")
        return None
    return _send_to_candidate(session, row, chosen)


def _choose_next_candidate(
    session: Session, row: Assignment
) -> tuple[list[routing.Candidate], routing.Candidate | None, str]:
    """Choose among the agents not yet tried. Return the candidates, the choice and the reason."""
    tried = session.scalars(
        select(AssignmentEvent.agent_id).where(AssignmentEvent.assignment_id == row.assignment_id)
    )
    slug = select(Project.slug).where(Project.project_id == row.project_id)
    candidates = routing.list_candidates(
        session,
        row.tenant_id,
        session.execute(slug).scalar_one(),
        project_id=row.project_id,
        capability=row.capability,
        named=None if row.candidates is None else list(map(bytes.fromhex, row.candidates)),
        tried=set(tried),
    )
    previous_agent = routing.find_sticky_agent(session, row.project_id, row.sticky_hash)
    chosen, reason = routing.choose_candidate(row.policy, candidates, previous_agent=previous_agent)
    return candidates, chosen, reason


def _send_to_candidate(session: Session, row: Assignment, chosen: routing.Candidate) -> bytes:
    """Publish a locked assignment's work to a candidate, and return the new event's id."""
    now = database_now(session)
    envelope = orjson.loads(row.envelope) | {"created_at": format_timestamp(now)}
    event = build_server_event(session, chosen.agent_id, row.project_id, envelope, row.payload, now)
    event.expires_at, event.is_assignment = row.deadline_at, True
    event.original_id = row.event_id  # This link outlives the assignment.
    append_before_commit(session, event)
    event_id = event.event_id
    link_event(session, row.assignment_id, event_id, chosen.agent_id)
    if row.sticky_hash is not None:
        routing.set_sticky_agent(session, row.project_id, row.sticky_hash, chosen.agent_id)
    unread_at = None if row.unread_ms is None else now + timedelta(milliseconds=row.unread_ms)
    _update_assignment(session, row, agent_id=chosen.agent_id, event_id=event_id, due_at=unread_at)
    return event_id


def lock_assignment(session: Session, assignment_id: bytes) -> Assignment | None:
    """Lock and return the assignment row, or None if it does not exist."""
    return next(iter(load_detached(session, _LOCK, {"assignment": assignment_id})), None)


def end_assignment(
    session: Session, row: Assignment, state: AssignmentState, **values: Any
) -> None:
    """End a locked assignment, and tell its creator. `values` are its `reason` or `result`."""
    _update_assignment(session, row, **build_end_values(session, state), **values)
    send_end_report(session, row, state, **values)
    if row.awaited:
        notify_outcome(session, row.assignment_id)


def _update_assignment(session: Session, row: Assignment, **values: Any) -> None:
    session.execute(_UPDATE, values | {"assignment": row.assignment_id})
