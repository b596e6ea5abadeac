"""Record the results of challenges, and apply administrators' decisions about callbacks.

Only a callback's latest challenge counts. Every decision needs a reason, which is audited. All
functions run within the caller's transaction.
"""

from __future__ import annotations

import random
import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta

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
from restante.callbacks.challenge import Challenge, ChallengeFailure
from restante.callbacks.suspension import suspend
from restante.errors import CallbackConflict, ValidationFailed
from restante.models.callbacks import (
    Callback,
    CallbackMode,
    CallbackStatus,
    NetworkCause,
    VerifiedEndpoint,
)
from restante.permissions.roles import Permission
from restante.storage.clock import database_now
from restante.storage.lookups import lock_principal

RECHALLENGE_INTERVAL = timedelta(hours=72)
"""How long after a passed challenge an active callback is challenged again."""
CHALLENGE_RETRY_DELAY = timedelta(minutes=15)
"""How long after a failed challenge an active callback is challenged again."""
MAX_CHALLENGE_FAILURES = 3
CHALLENGE_FAILURE_WINDOW = timedelta(hours=1)
CHANGED_MESSAGE = (
    "While this challenge was running, another request changed the callback or started a new "
    "challenge. Fetch the callback to see its current status."
)


@dataclass(frozen=True, slots=True)
class ChallengeResult:
    """The result of a challenge.

    Attributes:
        reason: Why the challenge failed, or None if it passed.
        endpoint: The endpoint that responded, if the challenge passed.
        note: Details of a network failure, for platform admins only.
        cause: The kind of network failure. It is discarded unless the callback is approved.
        is_down: Whether the status is one that a proxy returns for an endpoint that is down.
        detail: The exact failure as a message, if the agent may know it.
    """

    reason: ChallengeFailure | None
    endpoint: VerifiedEndpoint | None = None
    note: str | None = None
    cause: NetworkCause | None = None
    is_down: bool = False
    detail: str | None = None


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
    reason = find_failure(challenge, result, now)
    suspension = None
    if reason is None:
        _apply_pass(hook, result.endpoint, now)
    else:
        suspension = _apply_failure(hook, reason, now, is_down=result.is_down)
    hook.challenge_reason, hook.challenge_ends_at = reason and reason.value, None
    hook.challenge_detail = result.detail
    hook.challenge_cause = result.cause if hook.is_approved else None
    session.flush()
    audit_challenge(session, hook, reason, result.note, audit=audit)
    if suspension is not None:
        suspend(session, hook, suspension, now)
        record(
            session, tenant_id, audit, Action.CALLBACK_SUSPEND, hook.public_id, reason=suspension
        )
    return hook


def find_failure(
    challenge: Challenge, result: ChallengeResult, now: datetime
) -> ChallengeFailure | None:
    """Return why a challenge failed, or None. A late result counts as no response."""
    return result.reason if now <= challenge.ends_at else ChallengeFailure.UNREACHABLE


def audit_challenge(
    session: Session, hook: Callback, reason: str | None, note: str | None, *, audit: AuditContext
) -> None:
    """Add a challenge's result to the audit log."""
    outcome = AuditOutcome.DONE if reason is None else AuditOutcome.FAILED
    action, target = Action.CALLBACK_CHALLENGE, hook.public_id
    record(session, hook.tenant_id, audit, action, target, reason=reason, outcome=outcome)
    if note is not None:
        # These details would let a tenant scan the network, so only the platform's log has them.
        record(session, None, audit, action, target, reason=note, outcome=outcome)


def _apply_pass(hook: Callback, endpoint: VerifiedEndpoint | None, now: datetime) -> None:
    hook.status = status_after(hook, CallbackTransition.CHALLENGE_PASSED)
    hook.challenged_at = now
    hook.challenge_failures, hook.challenge_failing_since = 0, None
    if hook.status is CallbackStatus.ACTIVE:
        hook.challenge_due_at = now + RECHALLENGE_INTERVAL
    if endpoint is not None:
        hook.endpoint = endpoint


def _apply_failure(
    hook: Callback, reason: ChallengeFailure, now: datetime, *, is_down: bool
) -> str | None:
    """Count a failed challenge. If the callback must be suspended, return why."""
    hook.status = status_after(hook, CallbackTransition.CHALLENGE_FAILED)
    if is_wrong := not is_down and reason is not ChallengeFailure.UNREACHABLE:
        since = hook.challenge_failing_since
        if since is None or since <= now - CHALLENGE_FAILURE_WINDOW:
            hook.challenge_failures, hook.challenge_failing_since = 0, now
        hook.challenge_failures += 1
    if hook.status is CallbackStatus.ACTIVE:
        if is_wrong and (failures := hook.challenge_failures) >= MAX_CHALLENGE_FAILURES:
            return f"{failures} challenges failed within an hour (last failure: {reason})"
        hook.challenge_due_at = now + CHALLENGE_RETRY_DELAY * random.uniform(0.8, 1.2)  # noqa: S311 - Jitter needs no secure randomness.
    return None


MAX_REASON_LENGTH = 500
ACTIONS: Mapping[CallbackTransition, Action] = {
    CallbackTransition.APPROVE: Action.CALLBACK_APPROVE,
    CallbackTransition.REJECT: Action.CALLBACK_REJECT,
    CallbackTransition.SUSPEND: Action.CALLBACK_SUSPEND,
    CallbackTransition.RESUME: Action.CALLBACK_RESUME,
}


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
    url: str = "",
) -> Callback:
    """Approve, reject, suspend or resume a callback, and return it.

    Nothing changes if the callback already has the resulting status.

    Args:
        url: The URL that the caller has just checked. Required to approve or resume.

    Raises:
        NotFound: The callback does not exist.
        CallbackConflict: The transition is not allowed, the URL has changed, or another callback
            already delivers the agent's events in one of the projects.
    """
    check_reason(reason)
    hook, _ = check_decision(session, admin, public_id, transition)
    becomes_active = transition in (CallbackTransition.APPROVE, CallbackTransition.RESUME)
    if becomes_active:
        lock_principal(session, hook.agent_id)  # Activate one of its callbacks at a time.
    hook = lock_callback(session, admin.tenant_id, hook.id)
    if not _needs_change(hook, transition):
        return hook
    if becomes_active and hook.url != url:
        raise CallbackConflict(
            "The callback's URL changed during this request. Review the new URL, then retry."
        )
    now = database_now(session)
    if becomes_active:
        _check_no_overlap(session, hook)
        hook.due_at = hook.challenge_due_at = now
        hook.challenge_failures, hook.challenge_failing_since = 0, None
        hook.reset_health()
    if transition is CallbackTransition.APPROVE:
        hook.approved_at = now
        hook.challenge_due_at = (hook.challenged_at or now) + RECHALLENGE_INTERVAL
    hook.lease_generation += 1
    if transition is CallbackTransition.SUSPEND:
        suspend(session, hook, reason, now)
    else:
        change_status(hook, transition, now)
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
