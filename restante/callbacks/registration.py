"""Register, change, suspend and remove callbacks, within the caller's transaction.

An operation that needs a challenge counts it against the host's limit and returns it. The caller
commits before posting the challenge, and `restante.callbacks.approval` records the result.

A suspension drops no events: undelivered events stay in the inbox for the agent to claim.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime

import orjson
from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.accounts.caps import lock_tenant_row
from restante.audit.chain import record
from restante.audit.entries import Action, AuditContext
from restante.callbacks import callbacks
from restante.callbacks.callbacks import status_after
from restante.callbacks.challenge import Challenge, count_challenge, new_challenge
from restante.callbacks.scheduler import (
    load_active_agents,
)
from restante.callbacks.secrets import CallbackSecrets, check_secret, delete_secrets
from restante.egress.errors import EgressRefused
from restante.egress.policy import Policy, check_url
from restante.egress.url import Target, parse_url
from restante.errors import CallbackConflict, CallbackRefused, NotFound
from restante.ids import new_id
from restante.inbox.reports import SERVER_PRODUCER, append_before_commit, build_server_event
from restante.models.callbacks import (
    Callback,
    CallbackAttempt,
    CallbackFailure,
    CallbackMode,
    CallbackStatus,
)
from restante.permissions.principal import CachedProject, Principal
from restante.permissions.scopes import ScopeAction
from restante.storage.clock import database_now, format_timestamp
from restante.storage.loading import count_rows
from restante.storage.prune import prune_by_id, retention_cutoff
from restante.storage.tenant_status import not_suspended

MAX_CALLBACKS = 20
MAX_IN_FLIGHT = 1_000
DEFAULT_IN_FLIGHT = 10


@dataclass(frozen=True, slots=True)
class CallbackConfig:
    """A callback's requested configuration. `projects=None` means all with a `callback` grant."""

    target: Target
    mode: CallbackMode
    projects: tuple[str, ...] | None
    max_in_flight: int


def check_callback_url(url: str, policy: Policy) -> Target:
    """Parse and normalise a callback URL without resolving it, or raise CallbackRefused."""
    try:
        return check_url(url, policy)
    except EgressRefused as error:
        raise CallbackRefused from error


def register(
    session: Session,
    agent: Principal,
    secrets: CallbackSecrets,
    config: CallbackConfig,
    *,
    secret: str,
    audit: AuditContext,
) -> Challenge:
    """Create a callback and return its first challenge.

    Raises:
        CallbackConflict: The agent already has `MAX_CALLBACKS` callbacks.
        RateLimited: The host has reached its limit of challenges.
        ValidationFailed: The secret is invalid.
    """
    check_secret(secret)
    lock_tenant_row(session, agent.tenant_id)  # The insert locks it anyway, and it must come first.
    own = select(Callback.callback_id).where(Callback.agent_id == agent.id)
    if count_rows(session, own.where(Callback.status != CallbackStatus.REMOVED)) >= MAX_CALLBACKS:
        raise CallbackConflict(
            f"The agent already has the maximum of {MAX_CALLBACKS} callbacks. Delete one first."
        )
    now = database_now(session)
    hook = Callback(
        callback_id=new_id(),
        tenant_id=agent.tenant_id,
        agent_id=agent.id,
        status=CallbackStatus.CHALLENGE_FAILED,
        created_at=now,
    )
    _configure(hook, config, now)
    session.add(hook)
    session.flush()
    secrets.add(session, hook.id, secret, now=now)
    reason = _describe_config(config)
    record(session, agent.tenant_id, audit, Action.CALLBACK_REGISTER, hook.public_id, reason=reason)
    return _start_challenge(session, hook, secret)


def restart_challenge(
    session: Session,
    tenant_id: bytes,
    callback_id: bytes,
    secrets: CallbackSecrets,
    *,
    agent_id: bytes | None,
) -> Challenge:
    """Start a new challenge for a callback. Raises NotFound, CallbackConflict or RateLimited."""
    hook = callbacks.lock_callback(session, tenant_id, callback_id, agent_id=agent_id)
    status_after(hook, callbacks.CallbackTransition.CHALLENGE_PASSED)
    newest = secrets.load_live(session, callback_id, database_now(session))[0]
    return _start_challenge(session, hook, newest)


def change(
    session: Session,
    agent: Principal,
    callback_id: bytes,
    secrets: CallbackSecrets,
    config: CallbackConfig,
    *,
    audit: AuditContext,
) -> Challenge | None:
    """Update a callback, and return a new challenge if it must be verified and approved again.

    That is the case if its URL, mode or projects change. Raises NotFound, CallbackConflict or
    RateLimited.
    """
    hook = callbacks.lock_callback(session, agent.tenant_id, callback_id, agent_id=agent.id)
    requested = (config.target.url, config.mode, config.projects)
    needs_challenge = (hook.url, hook.mode, hook.projects) != requested
    if not needs_challenge and hook.max_in_flight == config.max_in_flight:
        return None
    now = database_now(session)
    if needs_challenge:
        callbacks.change_status(hook, callbacks.CallbackTransition.CHANGE, now)
        hook.status_reason = hook.approved_at = hook.notified_cursor = None
        hook.challenged_at = hook.challenge_address_class = hook.challenge_cause = None
        hook.reset_health()
    _configure(hook, config, now)
    session.flush()
    reason = _describe_config(config)
    record(session, agent.tenant_id, audit, Action.CALLBACK_UPDATE, hook.public_id, reason=reason)
    if not needs_challenge:
        return None
    newest = secrets.load_live(session, callback_id, now)[0]
    return _start_challenge(session, hook, newest)


def change_secret(
    session: Session,
    agent: Principal,
    callback_id: bytes,
    secrets: CallbackSecrets,
    *,
    secret: str,
    audit: AuditContext,
) -> datetime:
    """Add a secret and return the time. The previous one signs for another day. Raises NotFound."""
    check_secret(secret)
    hook = callbacks.lock_callback(session, agent.tenant_id, callback_id, agent_id=agent.id)
    now = database_now(session)
    secrets.add(session, callback_id, secret, now=now)
    record(session, agent.tenant_id, audit, Action.CALLBACK_SECRET, hook.public_id)
    return now


def remove(session: Session, agent: Principal, callback_id: bytes, *, audit: AuditContext) -> None:
    """Remove a callback permanently, or raise NotFound. No delivery starts after the commit."""
    hook = callbacks.lock_callback(session, agent.tenant_id, callback_id, agent_id=agent.id)
    _mark_removed(session, hook)
    record(session, agent.tenant_id, audit, Action.CALLBACK_REMOVE, hook.public_id)


def remove_agent_callbacks(session: Session, tenant_id: bytes, agent_id: bytes) -> None:
    """Remove all callbacks of an agent that is being removed."""
    is_live = Callback.agent_id == agent_id, Callback.removed_at.is_(None)
    for callback_id in sorted(session.scalars(select(Callback.callback_id).where(*is_live))):
        with suppress(NotFound):  # The agent has just removed it.
            _mark_removed(session, callbacks.lock_callback(session, tenant_id, callback_id))


def _mark_removed(session: Session, hook: Callback) -> None:
    now = database_now(session)
    callbacks.change_status(hook, callbacks.CallbackTransition.REMOVE, now)
    hook.removed_at, hook.challenge_id = now, None
    hook.lease_generation += 1
    session.flush()
    delete_secrets(session, hook.id)


def describe_url_error(error: CallbackRefused) -> str:
    """Return the rule that rejected a URL, for the audit log. The client must not see it."""
    detail = f" ({error.__cause__.reason})" if isinstance(error.__cause__, EgressRefused) else ""
    return f"the URL is not allowed{detail}"


def _start_challenge(session: Session, hook: Callback, secret: str) -> Challenge:
    """Count a new challenge against the host's limit, and make it the callback's only valid one."""
    challenge = new_challenge(hook.id, url=hook.url, secret=secret, now=database_now(session))
    host = parse_url(hook.url).host
    count_challenge(session, host, callback_id=hook.id, challenge_id=challenge.id)
    hook.challenge_id, hook.challenge_ends_at = challenge.id, challenge.ends_at
    session.flush()
    return challenge


def _configure(hook: Callback, config: CallbackConfig, now: datetime) -> None:
    hook.url, hook.mode, hook.projects = config.target.url, config.mode, config.projects
    hook.max_in_flight, hook.changed_at = config.max_in_flight, now


def prune_callbacks(session: Session) -> int:
    """Delete up to 100 callbacks that were removed before the retention period. Return how many."""
    cutoff = retention_cutoff(session)
    # The attempts can be many, so the callback waits until their own pruning has caught up.
    has_attempts = select(CallbackAttempt.attempt_id).where(
        CallbackAttempt.callback_id == Callback.callback_id
    )
    ids = select(Callback.callback_id).where(
        Callback.removed_at < cutoff, not_suspended(Callback), ~has_attempts.exists()
    )
    return prune_by_id(
        session, ids.order_by(Callback.removed_at).limit(100), CallbackFailure, Callback
    )


def _describe_config(config: CallbackConfig) -> str:
    """Describe the callback for the audit log. The URL's path is left out, as it may hold a secret."""
    return f"mode {config.mode}, host {config.target.authority}"


SUSPENDED_EVENT_TYPE = "callback_suspended"


def suspend(session: Session, hook: Callback, reason: str, now: datetime) -> None:
    """Suspend a locked callback, and notify its agent.

    The agent gets an event in the same transaction, if it is active and may read or claim in a
    project.
    """
    callbacks.change_status(hook, callbacks.CallbackTransition.SUSPEND, now)
    hook.status_reason, hook.suspended_at = reason, now
    session.flush()
    project = _choose_notice_project(session, hook)
    if project is not None:
        _append_suspension_event(session, hook, project, reason, now)


def _choose_notice_project(session: Session, hook: Callback) -> CachedProject | None:
    """Choose a project that the agent can read, preferring the callback's own projects."""
    agent = load_active_agents(session, [hook.agent_id]).get(hook.agent_id)
    if agent is None:
        return None
    actions = (ScopeAction.CLAIM, ScopeAction.READ)
    readable = {p.slug: p for action in actions for p in agent.allowed_projects(action)}
    slugs = sorted(readable, key=lambda slug: (slug not in (hook.projects or readable), slug))
    return readable[slugs[0]] if slugs else None


def _append_suspension_event(
    session: Session, hook: Callback, project: CachedProject, reason: str, now: datetime
) -> None:
    envelope = {
        "project": project.slug,
        "type": SUSPENDED_EVENT_TYPE,
        "priority": 0,
        "correlation_id": None,
        "causation_id": None,
        "hops": 0,
        "reply_to": None,
        "ordering_key": None,
        "producer": SERVER_PRODUCER,
        "created_at": format_timestamp(now),
        "corrects": None,
        "traceparent": None,
    }
    payload = {
        "type": SUSPENDED_EVENT_TYPE,
        "callback_id": hook.public_id,
        "mode": hook.mode,
        "reason": reason,
        "at": format_timestamp(now),
    }
    body = orjson.dumps(payload)
    event = build_server_event(session, hook.agent_id, project.id, envelope, body, now)
    append_before_commit(session, event)
