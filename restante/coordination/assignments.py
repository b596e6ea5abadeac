"""Create, cancel and prune assignments. An assignment is work that is routed to one agent.

Lock order: inbox rows, event rows, then the assignment row. Creating an assignment locks the
inboxes of its candidates, so that concurrent assignments see each other's effect on the load.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import Select, Update, insert, or_, select, update
from sqlalchemy.orm import Session, defer, joinedload

from restante.accounts.admin import AdminCaller
from restante.audit.entries import Action
from restante.coordination.routing import (
    choose_candidate,
    find_sticky_agent,
    list_candidates,
    record_decision,
    set_sticky_agent,
)
from restante.errors import EventFinal, NotFound
from restante.ids import Prefix, encode_id, new_id
from restante.inbox.events.failures import LOOP_REASON
from restante.inbox.events.lookup import (
    StoredRow,
    get_event,
)
from restante.inbox.events.publication import Publication, hash_key
from restante.inbox.publishing.hops import check_hops, load_parents
from restante.inbox.publishing.provenance import WORK_ASSIGNMENT, check_payload_type
from restante.inbox.publishing.publish import publish, write_events
from restante.inbox.publishing.recipients import authorize_project, check_recipients
from restante.inbox.state import awaited_events, reports
from restante.inbox.state.cancel import withdraw
from restante.lifecycle import CANCEL_REQUESTED, State
from restante.models.coordination import (
    Assignment,
    AssignmentEvent,
    AssignmentRouting,
    AssignmentState,
    RoutingPolicy,
)
from restante.models.types import not_null
from restante.notifications.notify import notify_outcome
from restante.permissions.principal import Principal
from restante.permissions.roles import Permission
from restante.permissions.scopes import ScopeAction, TenantScope
from restante.storage.clock import database_now
from restante.storage.loading import change_rows, load_detached
from restante.storage.prune import prune_by_id, retention_cutoff
from restante.storage.tenant_status import not_suspended
from restante.storage.transaction import RetryTransaction

OPEN_STATES = (AssignmentState.ASSIGNED, AssignmentState.UNROUTABLE)
"""The states in which an assignment can still be completed or cancelled."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AssignmentRequest:
    """The work to assign and how to choose an agent. `payload` is a JSON object."""

    project: str
    payload: bytes
    capability: str | None = None
    candidates: tuple[bytes, ...] | None = None
    policy: RoutingPolicy = RoutingPolicy.LEAST_LOADED
    sticky_key: str | None = None
    deadline_seconds: float | None = None
    unread_timeout_seconds: float | None = None
    max_candidates: int = 2
    report: frozenset[str] = frozenset()
    causation_id: str | None = None


def assign(session: Session, producer: Principal, work: AssignmentRequest) -> bytes:
    """Create an assignment, publish the work to the chosen candidate, and return its id.

    If there is no eligible candidate, the assignment is created as unroutable. So is an assignment
    beyond the project's `max_hops`, whose event starts in quarantine.

    Raises:
        InsufficientScope: The producer may not publish in the project.
        ValidationFailed: The project or the payload is invalid.
        RecipientRefused: A named candidate is unknown, removed, in another tenant or not in the
            project.
        InboxFull: The chosen agent's inbox is full.
    """
    message = _build_publication(work, work.candidates or ())
    project = authorize_project(producer, message, "")
    # Validate the payload even if there is no candidate now.
    check_payload_type(work.payload, "", server_type=WORK_ASSIGNMENT)
    if work.candidates:
        check_recipients(session, producer, [message])
    candidates = list_candidates(
        session,
        producer.tenant_id,
        work.project,
        project_id=project.id,
        capability=work.capability,
        named=work.candidates,
        tried=(),
        # The other policies compare the candidates' loads.
        locking=work.policy is not RoutingPolicy.IN_ORDER,
    )
    sticky = None if work.sticky_key is None else hash_key(work.sticky_key)
    previous_agent = find_sticky_agent(session, project.id, sticky)
    chosen, reason = choose_candidate(work.policy, candidates, previous_agent=previous_agent)
    assignment_id, event_id = new_id(), None
    now = database_now(session)
    publication = _build_publication(
        work, (), correlation_id=encode_id(Prefix.ASSIGNMENT, assignment_id)
    )
    hops, _ = load_parents(session, producer, [publication]).count_hops(publication)
    is_loop = check_hops(hops, project) is not None
    if chosen is not None:
        publication.recipients = (chosen.agent_id,)
        (event,) = publish(session, producer, [publication], server_type=WORK_ASSIGNMENT)
        event_id, is_loop = event.event_id, event.state is State.QUARANTINED
        write_events(session)  # Lock order: inbox rows first.
    is_routed = chosen is not None and not is_loop
    row: dict[str, Any] = {
        "assignment_id": assignment_id,
        "tenant_id": producer.tenant_id,
        "project_id": project.id,
        "state": AssignmentState.ASSIGNED if is_routed else AssignmentState.UNROUTABLE,
        "policy": work.policy,
        "capability": work.capability,
        "candidates": work.candidates and tuple(agent.hex() for agent in work.candidates),
        "sticky_hash": sticky,
        "max_candidates": work.max_candidates,
        "unread_ms": _milliseconds(work.unread_timeout_seconds),
        "report": " ".join(sorted(work.report)) or None,
        "created_by": producer.public_id,
        "envelope": publication.envelope(producer, now, hops),
        "payload": work.payload if is_routed else b"",
        "agent_id": None if chosen is None else chosen.agent_id,
        "event_id": event_id,
        "reason": LOOP_REASON if is_loop else None,
        "created_at": now,
        "deadline_at": _after(now, work.deadline_seconds),
        "ended_at": None if is_routed else now,
        "due_at": _after(now, work.unread_timeout_seconds) if is_routed else None,
    }
    session.execute(insert(Assignment), row)
    if chosen is not None and event_id is not None:
        link_event(session, assignment_id, event_id, chosen.agent_id)
        if sticky is not None and is_routed:
            set_sticky_agent(session, project.id, sticky, chosen.agent_id)
    record_decision(session, assignment_id, candidates, chosen, reason)
    return assignment_id


def _get_in_tenant(session: Session, tenant_id: bytes, assignment_id: bytes | None) -> Assignment:
    """Return one of a tenant's assignments without checking access, or raise NotFound."""
    query = select(Assignment).where(Assignment.tenant_id == tenant_id)
    found = load_detached(session, query.where(Assignment.assignment_id == assignment_id))
    if not found:
        raise NotFound
    return found[0]


def get_assignment(session: Session, caller: Principal, assignment_id: bytes | None) -> Assignment:
    """Return the assignment if the caller may read or cancel it. Raises NotFound otherwise."""
    row = _get_in_tenant(session, caller.tenant_id, assignment_id)
    if not caller.has(TenantScope.EVENTS_CANCEL) and not may_read(caller, row):
        raise NotFound
    return row


def watch_assignment(
    session: Session, caller: Principal, assignment_id: bytes | None
) -> awaited_events.NoOutcome | None:
    """Return None if an assignment has left the state `assigned`. Raises NotFound.

    Otherwise, arrange that its end sends a notification with its id and `OUTCOME`. Subscribe to
    that before the call, and commit before waiting.
    """
    row = get_assignment(session, caller, assignment_id)
    if row.state != AssignmentState.ASSIGNED:
        return None
    event = get_event(session, not_null(row.event_id), StoredRow)
    now = database_now(session)
    if recheck := awaited_events.run_timer_if_due(session, event, now):
        return recheck
    # This waits for a transaction that is ending the assignment, and then matches no row.
    if not row.awaited and not change_rows(session, _update_unchanged(row).values(awaited=True)):
        return awaited_events.NoOutcome(0)
    return awaited_events.recheck_at_timer(event, now)


def _update_unchanged(row: Assignment) -> Update:
    return update(Assignment).filter_by(assignment_id=row.id, state=row.state)


def may_read(caller: Principal, row: Assignment) -> bool:
    """Return whether the caller created or holds the assignment, or has `tenant:events:read`."""
    if caller.has(TenantScope.EVENTS_READ):
        return True
    actions = (ScopeAction.READ, ScopeAction.PUBLISH)
    covered = {project.id for action in actions for project in caller.allowed_projects(action)}
    return row.project_id in covered and caller.public_id in (row.created_by, row.agent_public_id)


def cancel(session: Session, caller: Principal, assignment_id: bytes | None, reason: str) -> bool:
    """Cancel an assignment.

    The caller must have created it and be allowed to publish in its project, or must have
    `tenant:events:cancel`.

    Returns:
        True if the assignment has ended. False if its holder was asked to stop, in which case an
        ack still completes it.

    Raises:
        NotFound: There is no such assignment, or the caller may not cancel it.
        EventFinal: The assignment has already ended.
    """
    row = get_assignment(session, caller, assignment_id)
    if not caller.has(TenantScope.EVENTS_CANCEL) and not _may_cancel(caller, row):
        raise NotFound
    return _cancel_unchecked(session, row, by=caller.public_id, reason=reason)


def cancel_assignment(
    session: Session, admin: AdminCaller, assignment_id: bytes | None, reason: str
) -> None:
    """Cancel an assignment like `cancel`, on behalf of an administrator, and audit it.

    Raises:
        NotFound: The tenant has no such assignment.
        EventFinal: The assignment has already ended.
    """
    admin.require(Permission.EVENTS_CANCEL)
    row = _get_in_tenant(session, admin.tenant_id, assignment_id)
    _cancel_unchecked(session, row, by=admin.audit.actor.label, reason=reason)
    target = row.public_id
    admin.record(session, Action.EVENT_CANCEL, target, reason=reason)


def _cancel_unchecked(session: Session, row: Assignment, *, by: str, reason: str) -> bool:
    """Cancel an assignment without checking permissions. See `cancel` for the result."""
    if row.state not in OPEN_STATES:
        raise EventFinal(
            f"The assignment cannot be cancelled, because its state is already {row.state}.",
            event_status=row.state,
        )
    has_ended = True
    if row.state == AssignmentState.ASSIGNED:
        has_ended = _withdraw_event(session, row, by=by, reason=reason) != CANCEL_REQUESTED
    elif row.event_id is not None:
        # Its last event is in quarantine, or was redriven from there.
        with suppress(EventFinal):
            withdraw(session, row.event_id, actor=by, reason=reason)
    values: dict[str, Any] = {"reason": reason}
    if has_ended:
        values |= build_end_values(session, AssignmentState.CANCELLED)
        notify_outcome(session, row.assignment_id)  # `row.awaited` was read without a lock.
        send_end_report(session, row, AssignmentState.CANCELLED, reason=reason)
    has_same_event = or_(Assignment.event_id == row.event_id, Assignment.event_id.is_(None))
    if not change_rows(session, _update_unchanged(row).where(has_same_event).values(values)):
        raise RetryTransaction  # The assignment changed concurrently.
    return has_ended


def _withdraw_event(session: Session, row: Assignment, *, by: str, reason: str) -> str:
    """Withdraw an assignment's event. Retry if a reroute has ended it since `row` was read."""
    try:
        return withdraw(session, not_null(row.event_id), actor=by, reason=reason)
    except EventFinal:
        current = select(Assignment.event_id).filter_by(assignment_id=row.id, state=row.state)
        if session.scalar(current) != row.event_id:
            raise RetryTransaction from None
        raise


def select_assignments() -> Select[Assignment]:
    """Select assignments for a list: with their project, and without their large columns."""
    content = (Assignment.envelope, Assignment.payload, Assignment.result, Assignment.candidates)
    without_content = (defer(column, raiseload=True) for column in content)
    return select(Assignment).options(joinedload(Assignment.project), *without_content)


def list_open_assignments(session: Session, agent: Principal) -> list[Assignment]:
    """Return up to 1,000 assignments that the agent currently holds, oldest first."""
    projects = [project.id for project in agent.allowed_projects(ScopeAction.READ)]
    query = select_assignments().where(
        Assignment.agent_id == agent.id,
        Assignment.state == AssignmentState.ASSIGNED,
        Assignment.project_id.in_(projects),
    )
    return list(session.scalars(query.order_by(Assignment.assignment_id).limit(1_000)))


def build_end_values(session: Session, state: AssignmentState) -> dict[str, Any]:
    """Return the column values that end an assignment."""
    return {"state": state, "ended_at": database_now(session), "due_at": None, "payload": b""}


def send_end_report(
    session: Session,
    row: Assignment,
    state: AssignmentState,
    *,
    reason: str | None = None,
    result: bytes | None = None,
) -> None:
    """Send a delivery report to an assignment's creator, if it asked for one for this state."""
    if state not in (row.report or "").split() or row.event_id is None:
        return
    reports.queue_report(
        session,
        reports.ReportedEvent(row.event_id, not_null(row.agent_id), row.project_id),
        row.envelope,
        state,
        database_now(session),
        reason=reason,
        result=result,
        assignment_id=row.public_id,
    )


def link_event(session: Session, assignment_id: bytes, event_id: bytes, agent_id: bytes) -> None:
    """Link an event to an assignment, so that the event's outcome updates the assignment."""
    row = {"event_id": event_id, "assignment_id": assignment_id, "agent_id": agent_id}
    session.execute(insert(AssignmentEvent), row)


def _build_publication(
    work: AssignmentRequest, recipients: Sequence[bytes], *, correlation_id: str | None = None
) -> Publication:
    return Publication(
        recipients=tuple(recipients),
        project=work.project,
        type=WORK_ASSIGNMENT,
        payload=work.payload,
        correlation_id=correlation_id,
        causation_id=work.causation_id,
        expires_in_seconds=work.deadline_seconds,
    )


def _may_cancel(caller: Principal, row: Assignment) -> bool:
    publishes = {project.id for project in caller.allowed_projects(ScopeAction.PUBLISH)}
    return row.created_by == caller.public_id and row.project_id in publishes


def _after(now: datetime, seconds: float | None) -> datetime | None:
    return None if seconds is None else now + timedelta(seconds=seconds)


def _milliseconds(seconds: float | None) -> int | None:
    return None if seconds is None else round(seconds * 1000)


PRUNE_BATCH_SIZE = 200
"""The number of assignments deleted at once. Each has two more rows per candidate tried."""


def prune_assignments(session: Session) -> int:
    """Delete a batch of assignments that ended before the retention period, and return the count.

    Redriving an event of a deleted assignment no longer completes that assignment.
    """
    is_old = Assignment.ended_at < retention_cutoff(session)
    ids = select(Assignment.assignment_id).where(is_old, not_suspended(Assignment))
    batch = ids.order_by(Assignment.ended_at).limit(PRUNE_BATCH_SIZE)
    return prune_by_id(session, batch, Assignment, AssignmentEvent, AssignmentRouting)
