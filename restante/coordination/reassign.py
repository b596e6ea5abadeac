"""Let an administrator move an open assignment to another agent, or cancel it.

The administrator names the agent, or the assignment's policy chooses one. The current event ends in
the same transaction. A quarantined event stays in quarantine and is marked as superseded.

Lock order: the inbox, its event, the assignment, then the new event.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from restante.accounts.operators import Administrator
from restante.audit.entries import Action
from restante.coordination.assignments import (
    Assignment,
    AssignmentState,
    cancel_unchecked,
    get_assignment,
)
from restante.coordination.rerouting import (
    choose_next_candidate,
    get_project_slug,
    lock_assignment,
    send_to_candidate,
)
from restante.coordination.routing import Candidate, find_candidates, record_decision
from restante.errors import EventFinal, NotFound, ValidationFailed
from restante.inbox import cancel, failures, rows
from restante.inbox.envelope import reset_hops
from restante.inbox.publishing.append import lock_inboxes
from restante.inbox.publishing.hops import LOOP_REASON
from restante.lifecycle import CANCEL_REQUESTED, STATUS_BY_STATE, Status, effective_state
from restante.permissions.roles import Permission
from restante.quarantine import redrive
from restante.session import Session
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id
from restante.storage.transaction import RetryTransaction

OPEN_STATES = (AssignmentState.ASSIGNED, AssignmentState.UNROUTABLE)
MANUAL_REASON = "chosen manually"
_LIVE_STATUSES = (Status.SCHEDULED, Status.PENDING, Status.CLAIMED)


@dataclass(frozen=True, slots=True)
class ReassignmentPlan:
    """What reassigning would do now.

    Attributes:
        to: The new agent, or None if no agent can take the work.
        reason: Why that agent, or no agent, was chosen.
        loser: The agent that has the assignment, or had it last.
        status: The status of the current event, or None if no event is stored.
    """

    candidates: Sequence[Candidate]
    to: Candidate | None
    reason: str
    loser: bytes | None
    status: Status | None

    @property
    def loses(self) -> bool:
        """Whether an agent currently has the work and would lose it."""
        return self.status in _LIVE_STATUSES

    @property
    def claimed(self) -> bool:
        """Whether the event is claimed. Its holder is asked to stop, but may still finish."""
        return self.status is Status.CLAIMED


def preview_reassignment(
    session: Session,
    administrator: Administrator,
    assignment_id: bytes | None,
    *,
    agent_id: bytes | None = None,
) -> ReassignmentPlan:
    """Return what `reassign` would do, without changing anything.

    `agent_id` is the new agent, or None to let the policy choose.

    Raises:
        NotFound: The tenant has no such assignment.
        EventFinal: The assignment has ended.
        ValidationFailed: The assignment's deadline has passed.
    """
    _require_permissions(administrator)
    return _plan(session, _find_open_assignment(session, administrator, assignment_id), agent_id)


def reassign(
    session: Session,
    administrator: Administrator,
    assignment_id: bytes | None,
    *,
    reason: str,
    agent_id: bytes | None = None,
    force: bool = False,
) -> bytes:
    """Move the assignment to another agent, reset its failure count, and return the new event's id.

    An assignment that the loop limit stopped continues with 0 hops, as after a redrive.

    Raises:
        NotFound: The tenant has no such assignment.
        EventFinal: The assignment has ended.
        ValidationFailed: The deadline has passed, the payload is gone, no agent can take the work,
            the named agent already has it, or the event is claimed and `force` is false.
    """
    _require_permissions(administrator)
    row = _find_open_assignment(session, administrator, assignment_id)
    plan = _plan(session, row, agent_id)
    if plan.to is None:
        if agent_id is None:
            raise ValidationFailed.at("", f"The assignment cannot be reassigned: {plan.reason}.")
        raise ValidationFailed.at(
            "/agent_id", f"The agent {plan.reason}. Choose a different agent."
        )
    if plan.claimed and not force:
        raise _force_required_error()
    payload = _load_payload(session, row)
    actor = administrator.audit.actor
    is_quarantined = _withdraw_event(session, row, by=actor.label, reason=reason, force=force)
    locked = lock_assignment(session, row.assignment_id)
    if locked is None or (locked.event_id, locked.state) != (row.event_id, row.state):
        raise RetryTransaction  # The assignment changed concurrently.
    record_decision(
        session, row.assignment_id, plan.candidates, plan.to, f"reassigned: {plan.reason}"
    )
    event_id = send_to_candidate(
        session,
        locked,
        plan.to,
        envelope=reset_hops(row.envelope) if row.reason == LOOP_REASON else row.envelope,
        payload=payload,
        state=AssignmentState.ASSIGNED,
        failed=0,
        reason=None,
        ended_at=None,
    )
    if is_quarantined:
        failures.mark_superseded(session, row.event_id, event_id)  # type: ignore[arg-type]  # it has an event
    administrator.record(
        session,
        Action.ASSIGNMENT_REASSIGN,
        encode_id(Prefix.ASSIGNMENT, row.assignment_id),
        reason=f"to {encode_id(Prefix.AGENT, plan.to.agent_id)}: {reason}",
    )
    return event_id


def cancel_assignment(
    session: Session, administrator: Administrator, assignment_id: bytes | None, reason: str
) -> bool:
    """Cancel an assignment and audit it.

    Returns:
        True if the assignment has ended. False if its holder was asked to stop, in which case an
        ack still completes it.

    Raises:
        NotFound: The tenant has no such assignment.
        EventFinal: The assignment has already ended.
    """
    administrator.require(Permission.EVENTS_CANCEL)
    row = get_assignment(session, administrator.tenant_id, assignment_id)
    actor = administrator.audit.actor
    has_ended = cancel_unchecked(session, row, by=actor.label, reason=reason)
    target = encode_id(Prefix.ASSIGNMENT, row.assignment_id)
    administrator.record(session, Action.EVENT_CANCEL, target, reason=reason)
    return has_ended


def _require_permissions(administrator: Administrator) -> None:
    """Require both permissions, because reassigning cancels one event and publishes another."""
    administrator.require(Permission.ASSIGNMENTS_REASSIGN)
    administrator.require(Permission.EVENTS_CANCEL)


def _find_open_assignment(
    session: Session, administrator: Administrator, assignment_id: bytes | None
) -> Assignment:
    """Return the tenant's assignment if it can still be reassigned."""
    row = get_assignment(session, administrator.tenant_id, assignment_id)
    if row.state not in OPEN_STATES:
        raise EventFinal(
            f"The assignment cannot be reassigned, because its state is already {row.state}. "
            "Create a new assignment.",
            event_status=row.state,
        )
    if row.deadline_at is not None and row.deadline_at <= database_now(session):
        raise ValidationFailed.at(
            "", "The assignment's deadline has passed. Create a new assignment."
        )
    return row


def _plan(session: Session, row: Assignment, agent_id: bytes | None) -> ReassignmentPlan:
    event = _find_current_event(session, row)
    status = None
    if event is not None:
        status = STATUS_BY_STATE[effective_state(event.row, database_now(session))]
    candidates, chosen, reason = choose_next_candidate(session, row)
    if agent_id is not None:
        matches = [candidate for candidate in candidates if candidate.agent_id == agent_id]
        if not matches:
            slug = get_project_slug(session, row.project_id)
            matches = find_candidates(
                session,
                row.tenant_id,
                slug,
                project_id=row.project_id,
                capability=row.capability,
                named=[agent_id],
                tried=(),
            )
            candidates = [*candidates, *matches]
        chosen, reason = matches[0], MANUAL_REASON
        if row.agent_id == agent_id and status in _LIVE_STATUSES:
            chosen, reason = None, "already has this assignment"
        elif not matches[0].able:
            chosen, reason = None, matches[0].why or "is not eligible"
    return ReassignmentPlan(candidates, chosen, reason, row.agent_id, status)


def _withdraw_event(
    session: Session, row: Assignment, *, by: str, reason: str, force: bool
) -> bool:
    """Cancel the current event. Return True if it is quarantined and so stays as it is."""
    event = _find_current_event(session, row)
    if event is None:
        return False
    lock_inboxes(session, [event.recipient_id])
    with suppress(redrive.NotQuarantined):
        found = redrive.find_quarantined(session, row.tenant_id, row.event_id)  # type: ignore[arg-type]  # it has an event
        redrive.lock_quarantined(session, found)
        return True
    with suppress(EventFinal):
        outcome = cancel.withdraw(session, row.event_id, actor=by, reason=reason)  # type: ignore[arg-type]  # it has an event
        if outcome == CANCEL_REQUESTED and not force:
            raise _force_required_error()
    return False


def _load_payload(session: Session, row: Assignment) -> bytes:
    """Return the assignment's payload, falling back to that of its last event."""
    payload: bytes = row.payload
    if not payload and (event := _find_current_event(session, row)) is not None:
        payload = event.row.payload or b""
    if not payload:
        raise ValidationFailed.at(
            "", "The assignment's payload has been deleted. Create a new assignment."
        )
    return payload


def _find_current_event(session: Session, row: Assignment) -> rows.LocatedEvent | None:
    if row.event_id is None:
        return None
    with suppress(NotFound):
        return rows.find_event(session, row.event_id)
    return None


def _force_required_error() -> ValidationFailed:
    return ValidationFailed.at(
        "/force",
        "An agent is working on this assignment, so reassigning it could run the work twice. Set "
        "force to true to reassign it anyway.",
    )
