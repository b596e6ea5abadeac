"""Work out whether a callback is delivering, from its row and its latest delivery attempts.

Test deliveries are ignored, and so are attempts from before the current URL was approved.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from itertools import dropwhile, takewhile
from typing import Any

from sqlalchemy import select, union_all
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.callbacks.access import list_callback_projects, load_active_agents
from restante.callbacks.callbacks import IS_FAILING, list_for_alert, select_callbacks
from restante.callbacks.monitoring.attempts import DeliveryAttempt, disclose_attempts, may_see_cause
from restante.ids import Prefix, decode_id
from restante.inbox.events.rows import select_by_event_id
from restante.lifecycle import State
from restante.models.accounts import Client
from restante.models.callbacks import (
    Callback,
    CallbackAttempt,
    CallbackStatus,
    Circuit,
    DeliveryOutcome,
    NetworkCause,
)
from restante.models.inbox import InboxEvent
from restante.models.types import AnySelect, not_null
from restante.permissions.roles import Permission
from restante.storage.clock import database_now

WINDOW = 50
"""The number of latest attempts that the success rate covers."""


class Condition(StrEnum):
    """The one-word summary of a callback's health."""

    VERIFYING = "verifying"  # A challenge is in progress, and the callback is not approved.
    CHALLENGE_FAILED = "challenge_failed"  # The callback is not approved.
    PENDING_APPROVAL = "pending_approval"
    REJECTED = "rejected"
    SUSPENDED = "suspended"
    AGENT_INACTIVE = "agent_inactive"
    AGENT_PAUSED = "agent_paused"
    MISSING_SCOPES = "missing_scopes"
    FAILING = "failing"
    EVENT_FAILED = "event_failed"  # The endpoint is up, and the last event used an attempt.
    RESUMED = "resumed"  # The last attempt failed, before a pause, a suspension or a restart.
    NEVER_DELIVERED = "never_delivered"
    HEALTHY = "healthy"


_WAITING = (Condition.FAILING, Condition.EVENT_FAILED, Condition.RESUMED)


@dataclass(frozen=True, slots=True)
class Health:
    """The health of a callback, as one reader may see it.

    Attributes:
        projects: The slugs of the projects that the agent's grants let the callback receive.
        recent: Up to `WINDOW` attempts, newest first.
        failures: The latest run of unsuccessful attempts among them.
        next_retry_at: When the wait of the callback or of a failed event ends, if that time is in
            the future.
        challenge_cause: Why the last challenge got no response, if the reader may know.
    """

    callback: Callback
    condition: Condition
    projects: tuple[str, ...]
    recent: Sequence[DeliveryAttempt]
    failures: Sequence[DeliveryAttempt]
    next_retry_at: datetime | None
    challenge_cause: NetworkCause | None

    @property
    def delivered_at(self) -> datetime | None:
        """Return when a delivery last succeeded, also if the callback was suspended during it."""
        times = (attempt.at for attempt in self.recent if attempt.succeeded)
        return next(times, self.callback.delivered_at)

    @property
    def successes(self) -> int:
        """Return how many of the recent attempts ended without an error."""
        return sum(1 for attempt in self.recent if attempt.succeeded)


def load_health(session: Session, admin: AdminCaller, hooks: Sequence[Callback]) -> list[Health]:
    """Return the health of each of the tenant's callbacks, reading at most `WINDOW` attempts of each."""
    admin.require(Permission.CALLBACKS_READ)
    if not hooks:
        return []
    now, agent_ids = database_now(session), {hook.agent_id for hook in hooks}
    agents = load_active_agents(session, agent_ids)
    is_paused = Client.principal_id.in_(sorted(agent_ids)), Client.paused
    paused = set(session.scalars(select(Client.principal_id).where(*is_paused)))
    attempts, found = load_recent_attempts(session, admin, hooks), []
    rejected = {
        hook.id: event_ids_of(latest_failures(attempts[hook.id]))
        for hook in hooks
        if (hook.next_try_at or now) <= now
    }
    delays = _load_delays(session, set().union(*rejected.values()))
    failing_ids = _load_failing_ids(session, hooks)
    for hook in hooks:
        is_allowed, agent = may_see_cause(admin, hook), agents.get(hook.agent_id)
        projects = list_callback_projects(agent, hook)
        obstacles = {
            Condition.AGENT_INACTIVE: agent is None,
            Condition.MISSING_SCOPES: not projects,
            Condition.AGENT_PAUSED: hook.agent_id in paused,
        }
        recent = attempts[hook.id]
        failures = latest_failures(recent)
        obstacle = next((c for c in obstacles if obstacles[c]), None)
        condition = _classify(hook, recent, obstacle, now, may_fail=hook.id in failing_ids)
        retries = [hook.next_try_at, *map(delays.get, rejected.get(hook.id, ()))]
        next_retry = min((at for at in retries if at and at > now), default=None)
        found.append(
            Health(
                hook,
                condition,
                tuple(project.slug for project in projects),
                recent,
                failures,
                next_retry if condition in _WAITING else None,
                hook.challenge_cause if is_allowed else None,
            )
        )
    return found


def select_failing() -> AnySelect:
    """Select the callbacks that may be failing, for `list_agents_with_failing_callback`."""
    latest = _LATEST_ATTEMPTS.with_only_columns(CallbackAttempt.outcome).limit(1)
    latest = latest.where(CallbackAttempt.callback_id == Callback.callback_id)
    query = select(Callback.agent_id, Callback.circuit, latest.scalar_subquery())
    return query.where(IS_FAILING).order_by(Callback.failing_since)


def list_agents_with_failing_callback(rows: Sequence[Any]) -> list[bytes]:
    """Return the agents of those rows of `select_failing` whose endpoint is failing."""
    return list(
        dict.fromkeys(id_ for id_, circuit, outcome in rows if _is_failing(circuit, outcome))
    )


def list_failing_callbacks(
    session: Session, admin: AdminCaller, agent_ids: Sequence[bytes]
) -> list[Health]:
    """Return the health of one callback of each agent: the one that has failed for the longest time."""
    if not agent_ids:
        return []
    query = select_callbacks().where(Callback.tenant_id == admin.tenant_id, IS_FAILING)
    query = query.where(Callback.agent_id.in_(agent_ids)).order_by(Callback.failing_since.desc())
    hooks = {hook.agent_id: hook for hook in session.scalars(query)}
    return load_health(session, admin, list(hooks.values()))


def list_failed_challenges(session: Session, admin: AdminCaller, *, limit: int) -> list[Health]:
    """Return the callbacks of active agents that cannot be approved, because their challenge failed."""
    hooks = list_for_alert(session, admin, limit=limit, status=CallbackStatus.CHALLENGE_FAILED)
    found = load_health(session, admin, hooks)
    return [health for health in found if health.condition is Condition.CHALLENGE_FAILED]


_LATEST_ATTEMPTS = (
    select(CallbackAttempt.attempt_id)
    .with_hint(
        CallbackAttempt,
        "FORCE INDEX (ix_restante_callback_attempt_callback_id_attempt_id)",
        "mysql",
    )
    .where(~CallbackAttempt.is_test)
    .order_by(CallbackAttempt.attempt_id.desc())
    .limit(WINDOW)
)


def load_recent_attempts(
    session: Session, admin: AdminCaller, hooks: Sequence[Callback]
) -> dict[bytes, list[DeliveryAttempt]]:
    """Return up to `WINDOW` attempts since each callback was approved, newest first, by its id."""
    found: dict[bytes, list[DeliveryAttempt]] = {hook.id: [] for hook in hooks}
    if not (approved := {hook.id: hook for hook in hooks if hook.approved_at}):
        return found
    windows = (_LATEST_ATTEMPTS.where(CallbackAttempt.callback_id == id_) for id_ in approved)
    latest = union_all(*(window.subquery().select() for window in windows)).subquery()
    query = select(CallbackAttempt).prefix_with("STRAIGHT_JOIN", dialect="mysql")
    query = query.join_from(
        latest, CallbackAttempt, latest.c.attempt_id == CallbackAttempt.attempt_id
    )
    rows = session.scalars(query.order_by(latest.c.attempt_id.desc())).all()
    for hook in approved.values():
        own = [r for r in rows if r.callback_id == hook.id and r.at >= not_null(hook.approved_at)]
        found[hook.id] = disclose_attempts(session, own, with_cause=may_see_cause(admin, hook))
    return found


def latest_failures(attempts: Sequence[DeliveryAttempt]) -> list[DeliveryAttempt]:
    """Return the latest run of unsuccessful attempts. A parallel delivery may have succeeded after it."""
    from_failure = dropwhile(lambda attempt: attempt.succeeded, attempts)
    return list(takewhile(lambda attempt: not attempt.succeeded, from_failure))


def event_ids_of(attempts: Sequence[DeliveryAttempt]) -> set[bytes]:
    """Return the ids of the events that these attempts carried."""
    ids = (decode_id(Prefix.EVENT, attempt.event_id or "") for attempt in attempts)
    return {event_id for event_id in ids if event_id is not None}


def _classify(
    hook: Callback,
    recent: Sequence[DeliveryAttempt],
    obstacle: Condition | None,
    now: datetime,
    *,
    may_fail: bool,
) -> Condition:
    """Return a callback's condition. `obstacle` is a reason why its agent can receive nothing."""
    if hook.status is CallbackStatus.CHALLENGE_FAILED:
        if obstacle is Condition.AGENT_INACTIVE:
            return obstacle
        is_running = hook.challenge_ends_at is not None and hook.challenge_ends_at > now
        return Condition.VERIFYING if is_running else Condition.CHALLENGE_FAILED
    if hook.status is not CallbackStatus.ACTIVE:
        return Condition(hook.status.value)
    return obstacle or _classify_active(hook, next(iter(recent), None), now, may_fail=may_fail)


def _load_failing_ids(session: Session, hooks: Sequence[Callback]) -> set[bytes]:
    """Return the ids of the callbacks that meet `IS_FAILING`."""
    ids = [hook.id for hook in hooks if hook.failures]
    query = select(Callback.callback_id).where(Callback.callback_id.in_(ids), IS_FAILING)
    return set(session.scalars(query)) if ids else set()


def _is_failing(circuit: Circuit, latest: DeliveryOutcome | None) -> bool:
    """Return whether the endpoint is to blame for the wait of a callback that has `failures`."""
    has_recovered = circuit is Circuit.HALF_OPEN and (latest is None or latest.is_success)
    return circuit is Circuit.OPEN or not (latest is DeliveryOutcome.USES_ATTEMPT or has_recovered)


def _classify_active(
    hook: Callback, latest: DeliveryAttempt | None, now: datetime, *, may_fail: bool
) -> Condition:
    outcome = latest.outcome if latest else None
    if (may_fail or hook.is_paused) and _is_failing(hook.circuit, outcome):
        return Condition.FAILING
    if latest is not None and not latest.succeeded:
        return (
            Condition.EVENT_FAILED if outcome is DeliveryOutcome.USES_ATTEMPT else Condition.RESUMED
        )
    if latest is not None:
        return Condition.HEALTHY
    # The attempts may have been pruned.
    has_delivered = hook.delivered_at is not None and hook.delivered_at >= (hook.approved_at or now)
    return Condition.HEALTHY if has_delivered else Condition.NEVER_DELIVERED


def _load_delays(session: Session, event_ids: set[bytes]) -> dict[bytes, datetime]:
    query = select_by_event_id(InboxEvent.event_id, InboxEvent.not_before).where(
        InboxEvent.event_id.in_(sorted(event_ids)), InboxEvent.state == State.DELAYED
    )
    return {row.event_id: row.not_before for row in session.execute(query)} if event_ids else {}
