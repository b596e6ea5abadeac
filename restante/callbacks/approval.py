"""Record the results of challenges, and apply administrators' decisions about callbacks.

Only a callback's latest challenge counts. Every decision needs a reason, which is audited. All
functions run within the caller's transaction.
"""

from __future__ import annotations

import json
import random
import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy.orm import Session

from restante import models
from restante.accounts.admin import AdminCaller
from restante.accounts.names import REASON_MESSAGE, REASON_PATTERN
from restante.audit.chain import record
from restante.audit.entries import Action, AuditContext, AuditOutcome
from restante.callbacks.callbacks import (
    CALLBACKS,
    STATUS_TRANSITIONS,
    Callback,
    CallbackMode,
    CallbackTransition,
    NetworkCause,
    Status,
    VerifiedEndpoint,
    find_callback,
    lock_callback,
    select_callbacks,
    update_callback,
)
from restante.callbacks.challenge import HOST_LIMIT_WINDOW, Challenge, ChallengeFailure
from restante.callbacks.registration import RESET_COLUMNS, UNSCHEDULED_COLUMNS, prepare_suspension
from restante.errors import CallbackConflict, ValidationFailed
from restante.permissions.roles import Permission
from restante.storage.clock import database_now
from restante.storage.lookups import lock_principal

RECHALLENGE_INTERVAL = timedelta(hours=72)
"""How long after a passed challenge an active callback is challenged again."""
CHALLENGE_RETRY_DELAY = timedelta(minutes=15)
"""How long after a failed challenge an active callback is challenged again."""
MAX_CHALLENGE_FAILURES = 3
CHALLENGE_FAILURE_WINDOW = timedelta(hours=1)


@dataclass(frozen=True, slots=True)
class ChallengeResult:
    """The result of a challenge.

    Attributes:
        reason: Why the challenge failed, or None if it passed.
        endpoint: The endpoint that responded, if the challenge passed.
        note: Details of a network failure, for platform members only.
        cause: The kind of network failure. It is discarded unless the callback is approved.
        is_down: Whether the status is one that a proxy returns for an endpoint that is down.
    """

    reason: ChallengeFailure | None
    endpoint: VerifiedEndpoint | None = None
    note: str | None = None
    cause: NetworkCause | None = None
    is_down: bool = False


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
    before = lock_callback(session, tenant_id, challenge.callback_id)
    if before.challenge_id != challenge.id:
        raise CallbackConflict(
            "While this challenge was running, another request changed the webhook or started a "
            "new challenge. Fetch the webhook to see its current status."
        )
    now = database_now(session)
    reason = result.reason if now <= challenge.ends_at else ChallengeFailure.UNREACHABLE
    row = (
        _values_after_pass(before, result, now)
        if reason is None
        else _values_after_failure(session, before, reason, now, is_down=result.is_down)
    )
    cause = result.cause if before.is_approved else None
    update_callback(session, before.id, challenge_ends_at=None, challenge_cause=cause, **row)
    outcome = AuditOutcome.DONE if reason is None else AuditOutcome.FAILED
    action, target = Action.CALLBACK_CHALLENGE, before.public_id
    record(session, tenant_id, audit, action, target, reason=reason, outcome=outcome)
    if result.note is not None:
        # These details would let a tenant scan the network, so only the platform's log has them.
        record(session, None, audit, action, target, reason=result.note, outcome=outcome)
    if "status_reason" in row:
        record(
            session, tenant_id, audit, Action.CALLBACK_SUSPEND, target, reason=row["status_reason"]
        )
    return lock_callback(session, tenant_id, challenge.callback_id)


def _values_after_pass(before: Callback, result: ChallengeResult, now: datetime) -> dict[str, Any]:
    status, endpoint = before.status_after(CallbackTransition.CHALLENGE_PASSED), result.endpoint
    row: dict[str, Any] = {
        "status": status.value,
        "challenge_reason": None,
        "challenged_at": now,
        "challenge_failures": 0,
        "challenge_failing_since": None,
    }
    if status is Status.ACTIVE:
        row["challenge_due_at"] = now + RECHALLENGE_INTERVAL
    if endpoint is not None:
        row |= {
            "challenge_address_class": endpoint.address.value,
            "challenge_certificate_names": json.dumps(endpoint.certificate_names),
            "challenge_certificate_expires_at": endpoint.certificate_expires_at,
            "challenge_latency_ms": endpoint.latency_ms,
        }
    return row


def _values_after_failure(
    session: Session, before: Callback, reason: ChallengeFailure, now: datetime, *, is_down: bool
) -> dict[str, Any]:
    status = before.status_after(CallbackTransition.CHALLENGE_FAILED)
    since = before.challenge_failing_since
    is_first = since is None or since <= now - CHALLENGE_FAILURE_WINDOW
    failures = 1 if is_first else before.challenge_failures + 1
    row: dict[str, Any] = {"status": status.value, "challenge_reason": reason.value}
    if is_wrong := not is_down and reason is not ChallengeFailure.UNREACHABLE:
        row.update(challenge_failures=failures, challenge_failing_since=now if is_first else since)
    if status is Status.ACTIVE and is_wrong and failures >= MAX_CHALLENGE_FAILURES:
        explanation = f"{failures} challenges failed within an hour (last failure: {reason})"
        row |= prepare_suspension(session, before, explanation, now)
    elif status is Status.ACTIVE:
        row["challenge_due_at"] = now + CHALLENGE_RETRY_DELAY * random.uniform(0.8, 1.2)  # noqa: S311 - Jitter needs no secure randomness.
    return row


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
    hook = find_callback(session, admin.tenant_id, public_id)
    results = {status for (_, each), status in STATUS_TRANSITIONS.items() if each is transition}
    return hook, hook.status not in results and bool(hook.status_after(transition))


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
    hook, needs_change = check_decision(session, admin, public_id, transition)
    if not needs_change:
        return hook
    becomes_active = transition in (CallbackTransition.APPROVE, CallbackTransition.RESUME)
    if becomes_active:
        lock_principal(session, hook.agent_id)  # Activate one of its callbacks at a time.
    hook = lock_callback(session, admin.tenant_id, hook.id)
    status = hook.status_after(transition)
    if becomes_active and hook.url != url:
        raise CallbackConflict(
            "The webhook's URL changed during this request. Review the new URL, then retry."
        )
    now = database_now(session)
    row: dict[str, Any] = {"status": status.value, "status_reason": reason, "changed_at": now}
    if becomes_active:
        _check_no_overlap(session, hook)
        row |= {
            "due_at": now,
            "challenge_due_at": _next_challenge_time(hook, transition, now),
            "challenge_failures": 0,
            "challenge_failing_since": None,
            **RESET_COLUMNS,
        }
    elif transition is CallbackTransition.SUSPEND:
        row |= prepare_suspension(session, hook, reason, now)
    else:
        row |= {"suspended_at": None, **UNSCHEDULED_COLUMNS}
    if transition is CallbackTransition.APPROVE:
        row["approved_at"] = now
    update_callback(
        session, hook.id, lease_generation=models.callbacks.Callback.lease_generation + 1, **row
    )
    admin.record(session, ACTIONS[transition], hook.public_id, reason=reason.strip())
    return lock_callback(session, admin.tenant_id, hook.id)


def _next_challenge_time(hook: Callback, transition: CallbackTransition, now: datetime) -> datetime:
    """Return when to challenge a newly activated callback.

    A resumed callback is challenged immediately, unless it passed a challenge within the last hour.
    Otherwise repeated suspending and resuming would use up the host's hourly limit.
    """
    passed_at = hook.challenged_at or now
    passed_recently = hook.challenge_reason is None and passed_at > now - HOST_LIMIT_WINDOW
    return (
        now
        if transition is CallbackTransition.RESUME and not passed_recently
        else passed_at + RECHALLENGE_INTERVAL
    )


def _check_no_overlap(session: Session, hook: Callback) -> None:
    """Raise CallbackConflict if another active callback delivers any of the same projects."""
    if hook.mode is not CallbackMode.DELIVER:
        return
    others = select_callbacks().where(
        models.callbacks.Callback.agent_id == hook.agent_id,
        models.callbacks.Callback.status == Status.ACTIVE.value,
        models.callbacks.Callback.mode == CallbackMode.DELIVER.value,
        models.callbacks.Callback.callback_id != hook.id,
    )
    for other in CALLBACKS.all(session, others):
        if (
            other.projects is None
            or hook.projects is None
            or not set(other.projects).isdisjoint(hook.projects)
        ):
            raise CallbackConflict(
                f"The active webhook {other.public_id} already delivers this agent's events for "
                "one of these projects. Suspend or reject that webhook first.",
                callback_id=other.public_id,
            )
