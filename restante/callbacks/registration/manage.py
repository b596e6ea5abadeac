"""Register, change and remove callbacks, within the caller's transaction.

An operation that needs a challenge counts it against the host's limit and returns it. The caller
commits before posting the challenge, and `restante.callbacks.registration.approval` records the result.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import datetime

from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.accounts.caps import lock_tenant_row
from restante.audit.chain import record
from restante.audit.entries import Action, AuditContext
from restante.callbacks import callbacks
from restante.callbacks.callbacks import status_after
from restante.callbacks.challenge import Challenge, ChallengeResult, new_challenge
from restante.callbacks.headers import check_headers
from restante.callbacks.registration import approval
from restante.callbacks.registration.host_limit import count_challenge
from restante.callbacks.registration.refusals import explain_refused_url
from restante.callbacks.secrets import (
    CallbackSecrets,
    check_secret,
    contains_secret,
    delete_secrets,
)
from restante.egress.errors import EgressRefused
from restante.egress.policy import Policy, check_url
from restante.egress.url import Target
from restante.errors import CallbackConflict, CallbackRefused, NotFound
from restante.ids import new_id
from restante.models.callbacks import Callback, CallbackAttempt, CallbackMode, CallbackStatus
from restante.permissions.principal import Principal
from restante.storage.clock import database_now
from restante.storage.loading import count_rows
from restante.storage.prune import prune_by_id, retention_cutoff
from restante.storage.tenant_status import not_suspended

MAX_CALLBACKS = 20
MAX_IN_FLIGHT = 1_000
DEFAULT_IN_FLIGHT = 10
MAX_TIMEOUT_SECONDS = 600
DEFAULT_TIMEOUT_SECONDS = 60


@dataclass(frozen=True, slots=True)
class CallbackConfig:
    """A callback's requested configuration.

    Attributes:
        projects: None means all projects in which the agent has a `callback` grant.
        max_in_flight, timeout_seconds: None keeps the current value, or else the default.
        headers: None keeps the current headers, unless the URL changes.
        keeps_mode, keeps_projects: A registration has omitted that field, so its value here
            applies only to a new callback.
    """

    target: Target
    mode: CallbackMode
    projects: tuple[str, ...] | None
    max_in_flight: int | None
    timeout_seconds: int | None = None
    headers: Mapping[str, str] | None = field(default=None, repr=False)
    keeps_mode: bool = False
    keeps_projects: bool = False

    def fill_from(self, hook: Callback) -> CallbackConfig:
        """Return a copy in which an omitted mode and omitted projects are those of a callback."""
        return replace(
            self,
            mode=hook.mode if self.keeps_mode else self.mode,
            projects=hook.projects if self.keeps_projects else self.projects,
        )

    def matches(self, hook: Callback) -> bool:
        """Return whether a callback has the same URL, mode and projects, which need approval."""
        has_same_projects = set(hook.projects or ()) == set(self.projects or ())
        return has_same_projects and (hook.url, hook.mode) == (self.target.url, self.mode)


@dataclass(frozen=True, slots=True)
class Registration:
    """A registration whose challenge is running. `previous` describes the callback at its start."""

    challenge: Challenge
    config: CallbackConfig
    previous: CallbackConfig
    secret: str = field(repr=False)


def check_callback_url(url: str, policy: Policy) -> Target:
    """Parse and normalise a callback URL without resolving it, or raise CallbackRefused."""
    try:
        return check_url(url, policy)
    except EgressRefused as error:
        raise CallbackRefused(explain_refused_url(url, policy)) from error


def register(
    session: Session,
    agent: Principal,
    secrets: CallbackSecrets,
    config: CallbackConfig,
    *,
    secret: str,
    audit: AuditContext,
) -> Registration:
    """Find or create the agent's callback for a URL. An existing one is not changed yet.

    Raises:
        CallbackConflict: The agent has `MAX_CALLBACKS` other callbacks, or the registration would
            end a suspension or a rejection.
        RateLimited, HostBusy: See `count_challenge`.
        ValidationFailed: The secret or a header is invalid.
    """
    check_secret(secret)
    check_headers(config.headers or {})
    lock_tenant_row(session, agent.tenant_id)  # The insert locks it anyway, and it must come first.
    if (hook := _lock_by_url(session, agent, config)) is None:
        hook = _create(session, agent, secrets, config, secret=secret, audit=audit)
        return Registration(start_challenge(session, hook, secrets), config, config, secret)
    config = config.fill_from(hook)
    _check_not_stopped(hook, config)
    now = database_now(session)
    live = secrets.load_readable(session, hook.id, now)
    accepted = live if contains_secret(live, secret) else [secret]
    headers = secrets.read_headers(hook) if config.headers is None else config.headers
    challenge = new_challenge(hook.id, url=hook.url, secrets=accepted, now=now, headers=headers)
    count_challenge(session, hook, challenge)
    if not hook.has_ever_passed:
        hook.challenge_ends_at = challenge.ends_at  # `_remove_unverified` must leave it alone.
        session.flush()
    previous = CallbackConfig(config.target, hook.mode, hook.projects, None)
    return Registration(challenge, config, previous, secret)


def finish_registration(
    session: Session,
    agent: Principal,
    secrets: CallbackSecrets,
    pending: Registration,
    result: ChallengeResult,
    *,
    audit: AuditContext,
) -> tuple[Callback, str | None]:
    """Apply a registration, and return the callback and the reason why its challenge failed, if any.

    A failure changes neither the settings nor the status of a callback that has ever passed. It
    pauses an approved one, as any failed challenge does. Raises NotFound or CallbackConflict.
    """
    challenge, config = pending.challenge, pending.config
    hook = callbacks.lock_callback(session, agent.tenant_id, challenge.callback_id)
    if not (config.matches(hook) or pending.previous.matches(hook)):
        raise CallbackConflict(approval.CHANGED_MESSAGE)
    _check_not_stopped(hook, config)
    now = database_now(session)
    result = approval.check_deadline(challenge, result, now)
    if result.reason is not None and hook.has_ever_passed:
        if hook.is_approved:
            approval.apply_challenge(hook, result, now)
            session.flush()
        approval.audit_challenge(session, hook, result, audit=audit)
        return hook, result.reason.value
    if hook.challenge_id != challenge.id:  # Otherwise this registration has just created it.
        hook.challenge_id = challenge.id
        session.flush()
        update(session, hook, secrets, config, audit=audit)
        if not contains_secret(secrets.load_readable(session, hook.id, now), pending.secret):
            if not hook.has_ever_passed:
                delete_secrets(session, hook.id)
            change_secret(session, agent, hook.id, secrets, secret=pending.secret, audit=audit)
    hook = approval.record_challenge(session, agent.tenant_id, challenge, result, audit=audit)
    return hook, hook.challenge_reason


def _lock_by_url(session: Session, agent: Principal, config: CallbackConfig) -> Callback | None:
    """Lock the agent's callback for a URL. Of several, prefer an unchanged and then an active one."""

    def rank(hook: Callback) -> tuple[bool, bool, bool, bytes]:
        is_unchanged = config.fill_from(hook).matches(hook)
        return is_unchanged, hook.status is CallbackStatus.ACTIVE, hook.is_approved, hook.id

    query = select(Callback).filter_by(agent_id=agent.id, url=config.target.url, removed_at=None)
    for hook in sorted(session.scalars(query), key=rank, reverse=True):
        with suppress(NotFound):  # The agent has just removed it.
            locked = callbacks.lock_callback(session, agent.tenant_id, hook.id)
            if locked.url == config.target.url:
                return locked
    return None


def _check_not_stopped(hook: Callback, config: CallbackConfig) -> None:
    ends_suspension = hook.status is CallbackStatus.SUSPENDED and not config.matches(hook)
    if ends_suspension or hook.status is CallbackStatus.REJECTED:
        raise CallbackConflict(
            f"The callback {hook.public_id} for this URL is {hook.status}. To request a new "
            "approval, delete it and register again.",
            callback_id=hook.public_id,
            callback_status=hook.status,
        )


def _create(
    session: Session,
    agent: Principal,
    secrets: CallbackSecrets,
    config: CallbackConfig,
    *,
    secret: str,
    audit: AuditContext,
) -> Callback:
    """Create a callback. It replaces the agent's callbacks that have never passed a challenge."""
    now = database_now(session)
    replaced = _remove_unverified(session, agent, now)
    own = select(Callback.callback_id).where(Callback.agent_id == agent.id)
    if count_rows(session, own.where(Callback.status != CallbackStatus.REMOVED)) >= MAX_CALLBACKS:
        raise CallbackConflict(
            f"The agent already has the maximum of {MAX_CALLBACKS} callbacks. Delete one first."
        )
    hook = Callback(
        callback_id=new_id(),
        tenant_id=agent.tenant_id,
        agent_id=agent.id,
        status=CallbackStatus.CHALLENGE_FAILED,
        created_at=now,
    )
    _configure(hook, config, secrets, now)
    session.add(hook)
    session.flush()
    secrets.add(session, hook.id, secret, now=now)
    for old in replaced:
        reason = f"replaced by {hook.public_id}"
        record(
            session, agent.tenant_id, audit, Action.CALLBACK_REMOVE, old.public_id, reason=reason
        )
    reason = _describe_config(config)
    record(session, agent.tenant_id, audit, Action.CALLBACK_REGISTER, hook.public_id, reason=reason)
    return hook


def _remove_unverified(session: Session, agent: Principal, now: datetime) -> list[Callback]:
    """Remove and return the callbacks that never passed a challenge, unless one is still running."""
    failed = select(Callback.callback_id).where(
        Callback.agent_id == agent.id, Callback.status == CallbackStatus.CHALLENGE_FAILED
    )
    removed = []
    for callback_id in sorted(session.scalars(failed)):
        with suppress(NotFound):  # The agent has just removed it.
            hook = callbacks.lock_callback(session, agent.tenant_id, callback_id)
            if not hook.has_ever_passed and (hook.challenge_ends_at or now) <= now:
                _mark_removed(session, hook)
                removed.append(hook)
    return removed


def update(
    session: Session,
    hook: Callback,
    secrets: CallbackSecrets,
    config: CallbackConfig,
    *,
    audit: AuditContext,
) -> None:
    """Configure a locked callback. A new URL, mode or list of projects ends its approval."""
    if (
        config.matches(hook)
        and config.max_in_flight in (None, hook.max_in_flight)
        and config.timeout_seconds in (None, hook.timeout_seconds)
        and config.headers is None
    ):
        return
    now = database_now(session)
    if not config.matches(hook):
        callbacks.change_status(session, hook, callbacks.CallbackTransition.CHANGE, now)
        hook.status_reason = hook.approved_at = hook.notified_cursor = None
        hook.challenged_at = hook.challenge_address_class = hook.challenge_cause = None
        hook.challenge_reason = hook.challenge_detail = None
        hook.reset_health()
    _configure(hook, config, secrets, now)
    session.flush()
    reason = _describe_config(config)
    record(session, hook.tenant_id, audit, Action.CALLBACK_UPDATE, hook.public_id, reason=reason)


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
    callbacks.change_status(session, hook, callbacks.CallbackTransition.REMOVE, now)
    hook.removed_at, hook.challenge_id = now, None
    hook.header_names, hook.headers_encrypted = (), None
    hook.lease_generation += 1
    session.flush()
    delete_secrets(session, hook.id)


def describe_url_error(error: CallbackRefused) -> str:
    """Return the rule that rejected a URL, for the audit log. The client must not see it."""
    detail = f" ({error.__cause__.reason})" if isinstance(error.__cause__, EgressRefused) else ""
    return f"the URL is not allowed{detail}"


def start_challenge(session: Session, hook: Callback, secrets: CallbackSecrets) -> Challenge:
    """Start a locked callback's only valid challenge. Raises CallbackConflict, RateLimited or HostBusy."""
    status_after(hook, callbacks.CallbackTransition.CHALLENGE_PASSED)
    now, headers = database_now(session), secrets.read_headers(hook)
    live = secrets.load_live(session, hook.id, now)
    challenge = new_challenge(hook.id, url=hook.url, secrets=live, now=now, headers=headers)
    count_challenge(session, hook, challenge)
    hook.challenge_id, hook.challenge_ends_at = challenge.id, challenge.ends_at
    session.flush()
    return challenge


def _configure(
    hook: Callback, config: CallbackConfig, secrets: CallbackSecrets, now: datetime
) -> None:
    if config.headers is not None:
        check_headers(config.headers)
        secrets.set_headers(hook, config.headers)
    elif hook.url != config.target.url:
        secrets.set_headers(hook, {})  # The new endpoint must not get the old one's credentials.
    if hook.url != config.target.url:
        hook.sends_outcome_header = False
    hook.url, hook.mode, hook.projects = config.target.url, config.mode, config.projects
    hook.max_in_flight = config.max_in_flight or hook.max_in_flight or DEFAULT_IN_FLIGHT
    hook.timeout_seconds = config.timeout_seconds or hook.timeout_seconds or DEFAULT_TIMEOUT_SECONDS
    hook.changed_at = now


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
    return prune_by_id(session, ids.order_by(Callback.removed_at).limit(100), Callback)


def _describe_config(config: CallbackConfig) -> str:
    """Describe the callback for the audit log. The URL's path is left out, as it may hold a secret."""
    text = f"mode {config.mode}, host {config.target.authority}"
    return f"{text}, gateway headers: {len(config.headers)}" if config.headers else text
