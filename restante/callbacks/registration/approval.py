"""Record the results of challenges, and apply administrators' decisions about callbacks.

Only a callback's latest challenge counts. Every decision needs a reason, which is audited. All
functions run within the caller's transaction.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from dataclasses import asdict, dataclass
from datetime import datetime, timedelta

from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.names import REASON_MESSAGE, REASON_PATTERN
from restante.audit.chain import record
from restante.audit.entries import Action, AuditContext, AuditOutcome
from restante.callbacks.callbacks import (
    STATUS_TRANSITIONS,
    CallbackTransition,
    change_status,
    get_callback,
    lock_callback,
    select_callbacks,
    status_after,
)
from restante.callbacks.challenge import (
    NO_SECRET,
    Challenge,
    ChallengeFailure,
    ChallengeResult,
    save_challenge,
)
from restante.callbacks.delivery import pacing, scheduler
from restante.callbacks.suspension import suspend
from restante.errors import CallbackConflict, ValidationFailed
from restante.models.callbacks import (
    Callback,
    CallbackMode,
    CallbackStatus,
)
from restante.models.types import not_null
from restante.permissions.roles import Permission
from restante.storage.clock import database_now
from restante.storage.lookups import lock_principal

RECHALLENGE_INTERVAL = timedelta(hours=72)
"""The time between the routine challenges of an active callback."""
CHANGED_MESSAGE = (
    "While this challenge was running, another request changed the callback or started a new "
    "challenge. Fetch the callback to see its current status."
)


def record_challenge(
    session: Session,
    tenant_id: bytes,
    challenge: Challenge,
    result: ChallengeResult,
    *,
    audit: AuditContext,
) -> Callback:
    """Record and audit a challenge's result, and return the updated callback.

    Raises:
        NotFound: The callback was removed in the meantime.
        CallbackConflict: A newer challenge has started.
    """
    hook = lock_callback(session, tenant_id, challenge.callback_id)
    if hook.challenge_id != challenge.id:
        raise CallbackConflict(CHANGED_MESSAGE)
    now = database_now(session)
    result = check_deadline(challenge, result, now)
    hook.challenge_ends_at = None
    apply_challenge(hook, result, now)
    session.flush()
    audit_challenge(session, hook, result, audit=audit)
    return hook


def check_deadline(challenge: Challenge, result: ChallengeResult, now: datetime) -> ChallengeResult:
    """Return the result that counts. A late result counts as no response."""
    return result if now <= challenge.ends_at else ChallengeResult(ChallengeFailure.UNREACHABLE)


def apply_challenge(hook: Callback, result: ChallengeResult, now: datetime) -> None:
    """Update a locked callback. A failure pauses an active one, and a pass ends its pause."""
    has_passed = result.reason is None
    hook.status = status_after(
        hook,
        CallbackTransition.CHALLENGE_PASSED if has_passed else CallbackTransition.CHALLENGE_FAILED,
    )
    save_challenge(hook, result, now)
    if hook.status is not CallbackStatus.ACTIVE:
        return
    hook.challenge_due_at = now + RECHALLENGE_INTERVAL
    # The lease ends, because its holder may be deciding on an older copy of the row.
    if not has_passed:
        pacing.pause(hook, now)
        scheduler.end_lease(hook, now)
    elif hook.is_paused:
        hook.clear_failures()
        scheduler.end_lease(hook, now)


def pause_without_secret(session: Session, callback_ids: Collection[bytes]) -> None:
    """Stop the deliveries of callbacks whose secrets are lost, until they are registered again."""
    has_ended = Callback.status.in_((CallbackStatus.REJECTED, CallbackStatus.REMOVED))
    query = select(Callback).where(Callback.callback_id.in_(callback_ids), ~has_ended)
    hooks, now = session.scalars(query.with_for_update()).all(), database_now(session)
    for hook in hooks:
        apply_challenge(hook, NO_SECRET, now)
    session.flush()


def audit_challenge(
    session: Session, hook: Callback, result: ChallengeResult, *, audit: AuditContext
) -> None:
    """Add a challenge's result to the audit log."""
    outcome = AuditOutcome.DONE if result.reason is None else AuditOutcome.FAILED
    action, target = Action.CALLBACK_CHALLENGE, hook.public_id
    record(session, hook.tenant_id, audit, action, target, reason=result.reason, outcome=outcome)
    if result.note is not None:
        # These details would let a tenant scan the network, so only the platform's log has them.
        record(session, None, audit, action, target, reason=result.note, outcome=outcome)


MAX_REASON_LENGTH = 500
ACTIONS: Mapping[CallbackTransition, Action] = {
    CallbackTransition.APPROVE: Action.CALLBACK_APPROVE,
    CallbackTransition.REJECT: Action.CALLBACK_REJECT,
    CallbackTransition.SUSPEND: Action.CALLBACK_SUSPEND,
    CallbackTransition.RESUME: Action.CALLBACK_RESUME,
}


@dataclass(frozen=True, slots=True)
class ApprovalTerms:
    """What an approval covers. `projects` is None for all projects that the agent is granted."""

    url: str
    mode: CallbackMode
    projects: frozenset[str] | None

    @classmethod
    def of(cls, hook: Callback) -> ApprovalTerms:
        """Return the terms that a callback has now."""
        return cls(hook.url, hook.mode, frozenset(hook.projects) if hook.projects else None)

    def check(self, hook: Callback) -> None:
        """Raise CallbackConflict if the callback has other terms."""
        current = asdict(ApprovalTerms.of(hook))
        if changed := [name for name, value in asdict(self).items() if value != current[name]]:
            raise CallbackConflict(
                f"The callback has changed since it was read ({', '.join(changed)}). "
                "Review it again, then retry."
            )


def check_reason(reason: str) -> None:
    """Raise ValidationFailed if a reason is blank, is too long or has control characters."""
    if not reason or len(reason) > MAX_REASON_LENGTH:
        raise ValidationFailed.at("/reason", f"must be 1 to {MAX_REASON_LENGTH} characters long")
    if not re.fullmatch(REASON_PATTERN, reason):
        raise ValidationFailed.at("/reason", REASON_MESSAGE)


def check_decision(
    session: Session, admin: AdminCaller, public_id: str, transition: CallbackTransition
) -> tuple[Callback, bool]:
    """Check that a decision is allowed, without applying it. Raises NotFound or CallbackConflict.

    Returns:
        The callback, and whether the decision would change its status.
    """
    stops = transition in (CallbackTransition.SUSPEND, CallbackTransition.REJECT)
    admin.require(Permission.CALLBACKS_SUSPEND if stops else Permission.CALLBACKS_WRITE)
    hook = get_callback(session, admin.tenant_id, public_id)
    return hook, _needs_change(hook, transition)


def _needs_change(hook: Callback, transition: CallbackTransition) -> bool:
    results = STATUS_TRANSITIONS[transition].values()
    return hook.status not in results and bool(status_after(hook, transition))


def apply_decision(
    session: Session,
    admin: AdminCaller,
    public_id: str,
    transition: CallbackTransition,
    *,
    reason: str,
    terms: ApprovalTerms | None = None,
) -> Callback:
    """Approve, reject, suspend or resume a callback, and return it.

    Nothing changes if the callback already has the resulting status.

    Args:
        terms: What the caller has reviewed, with a URL that it has just checked. Required
            to approve or resume.

    Raises:
        NotFound: The callback does not exist.
        CallbackConflict: The transition is not allowed, the terms have changed, or another callback
            already delivers the agent's events in one of the projects.
    """
    check_reason(reason)
    hook, _ = check_decision(session, admin, public_id, transition)
    becomes_active = transition in (CallbackTransition.APPROVE, CallbackTransition.RESUME)
    if becomes_active:
        lock_principal(session, hook.agent_id)  # Activate one of its callbacks at a time.
    hook = lock_callback(session, admin.tenant_id, hook.id)
    if becomes_active:
        not_null(terms).check(hook)
    if not _needs_change(hook, transition):
        return hook
    now = database_now(session)
    if becomes_active:
        _check_no_overlap(session, hook)
    if transition is not CallbackTransition.SUSPEND:
        change_status(session, hook, transition, now)
    if becomes_active:
        hook.due_at = now
        hook.challenge_due_at = (hook.challenged_at or now) + RECHALLENGE_INTERVAL
        hook.reset_health()
        if hook.challenge_reason is not None:
            pacing.pause(hook, now)
    if transition is CallbackTransition.APPROVE:
        hook.approved_at = now
    hook.lease_generation += 1
    if transition is CallbackTransition.SUSPEND:
        suspend(session, hook, reason, now)
    else:
        hook.status_reason, hook.suspended_at = reason, None
        session.flush()
    admin.record(session, ACTIONS[transition], hook.public_id, reason=reason.strip())
    return hook


def _check_no_overlap(session: Session, hook: Callback) -> None:
    if (other := find_overlapping_callback(session, hook)) is not None:
        raise CallbackConflict(
            f"The active callback {other.public_id} already delivers this agent's events for "
            "one of these projects. Suspend or reject that callback first.",
            callback_id=other.public_id,
        )


def find_overlapping_callback(session: Session, hook: Callback) -> Callback | None:
    """Return another active callback of the agent that delivers any of the same projects."""
    if hook.mode is not CallbackMode.DELIVER:
        return None
    others = select_callbacks().where(
        Callback.agent_id == hook.agent_id,
        Callback.status == CallbackStatus.ACTIVE,
        Callback.mode == CallbackMode.DELIVER,
        Callback.callback_id != hook.id,
    )
    for other in session.scalars(others).all():
        ours, theirs = hook.projects, other.projects
        if ours is None or theirs is None or set(ours) & set(theirs):
            return other
    return None
