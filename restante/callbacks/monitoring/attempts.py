"""Record and list delivery attempts.

Recording an attempt settles its event and updates the callback's circuit breaker. The event's rows
are locked before the callback's row.

The attempts that the APIs list never include response bodies. All network failures look the same
and have no duration. Otherwise anyone who controls a DNS name could use callbacks to scan the
network. `restante.callbacks.monitoring.diagnostics` has the details that a tenant admin may see.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import partial
from typing import Any

import orjson
from sqlalchemy import false, insert, select
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.audit.chain import record
from restante.audit.entries import SERVER, Action
from restante.callbacks import callbacks
from restante.callbacks.delivery import bad_events
from restante.callbacks.delivery.circuit_breaker import CIRCUIT_TRANSITIONS, CircuitEvent
from restante.callbacks.delivery.excerpts import store_excerpt
from restante.callbacks.delivery.messages import (
    MAX_BACKOFF,
    Delivery,
    DeliveryResult,
    compute_backoff,
    compute_pause,
)
from restante.callbacks.delivery.open_requests import renew_events
from restante.callbacks.delivery.outcomes import describe_invalid_outcome
from restante.callbacks.delivery.scheduler import IDLE_DELAY, CallbackLease
from restante.callbacks.suspension import suspend
from restante.errors import NotFound, StaleClaim, ValidationFailed
from restante.ids import Prefix, encode_id, new_id
from restante.inbox.events.failures import Failure
from restante.inbox.events.failures import FailureOutcome as EventOutcome
from restante.inbox.events.timeline import is_erased
from restante.inbox.leasing.settle import Ack, Release, Renew, Settlement, settle_one
from restante.instrumentation import EngineMetric, MetricSource, record_metric
from restante.models.callbacks import (
    Callback,
    CallbackAttempt,
    CallbackMode,
    CallbackStatus,
    Circuit,
    DeliveryOutcome,
    NetworkCause,
)
from restante.permissions.principal import Principal
from restante.permissions.roles import Permission, role_allows
from restante.storage.clock import database_now
from restante.storage.pagination import Page, fetch_page

RELEASE_DELAY = timedelta(seconds=1)
"""The delay of a release. Repeated releases without a delay would quarantine a harmless event."""
RECHECK_INTERVAL = timedelta(seconds=30)
"""How often a failing callback looks for a new event while all others are in their backoff."""

_STORED_HEADERS = frozenset(
    {"Content-Type", "Restante-Timeout", "Signature-Input", "webhook-id", "webhook-timestamp"}
)
"""The other headers are signatures or credentials, or derive from content that can be erased."""


def record_attempt(
    session: Session,
    lease: CallbackLease,
    delivery: Delivery,
    result: DeliveryResult,
) -> bool:
    """Record a delivery's result, settle its event, and return whether the lease continues.

    The first failure ends the lease. Other deliveries in flight are still settled, but no longer
    count against the callback. So an outage during eight parallel deliveries is one failure.
    """
    is_settled = _settle(session, delivery, result)
    query = select(Callback).where(Callback.callback_id == lease.callback.id)
    hook = session.scalars(query.with_for_update()).one()
    now, continues, next_at = database_now(session), False, None
    if hook.lease_generation == lease.generation and hook.status is CallbackStatus.ACTIVE:
        continues = _apply_result(session, hook, result, now)
        next_at = None if continues else hook.next_try_at
    if continues and delivery.event_id is None:
        hook.notified_cursor = delivery.cursor
    if result.outcome.is_success:
        hook.accepted_position = max(hook.accepted_position, delivery.position)
    session.flush()
    _record_evidence(session, hook, delivery, result, now)
    attempt_id, event_id = new_id(), delivery.event_id
    columns = {"event_id": event_id, "at": now, "attempt": delivery.attempt, "next_at": next_at}
    insert_attempt(session, attempt_id, hook.id, result, **columns)
    # An event that was erased during the request must not come back in the response.
    if not result.outcome.is_success and (
        event_id is None or (is_settled and not is_erased(session, event_id))
    ):
        store_excerpt(session, attempt_id, hook.id, result.response_body, event_id=event_id)
    source = None
    if delivery.project_id and not result.outcome.is_success:
        source = MetricSource(delivery.agent.id, delivery.project_id, now)
    record_metric(session, EngineMetric.CALLBACK_TRIED, result.outcome.value, source=source)
    return continues


def insert_attempt(
    session: Session, attempt_id: bytes, callback_id: bytes, result: DeliveryResult, **columns: Any
) -> None:
    """Store an attempt. `columns` has `at`, `attempt` and any other values that are not in `result`."""
    headers = {
        name: value if name in _STORED_HEADERS else None
        for name, value in result.request_headers.items()
    }
    session.execute(
        insert(CallbackAttempt).values(
            attempt_id=attempt_id,
            callback_id=callback_id,
            outcome=result.outcome.value,
            status=result.status,
            duration_ms=round(result.seconds * 1000),
            cause=result.cause,
            request_headers=orjson.dumps(headers).decode(),
            **columns,
        )
    )


def release_event(session: Session, delivery: Delivery) -> None:
    """Release the event of a delivery that was not sent or was abandoned. It uses no attempt."""
    if delivery.event_id is not None:
        release = Release(delivery.event_id, delivery.generation, RELEASE_DELAY.total_seconds())
        _try_settle(session, delivery, release)


def record_shutdown(session: Session, lease: CallbackLease, delivery: Delivery) -> None:
    """Record a request that a stopping relay abandons. The circuit stays as it is."""
    release_event(session, delivery)
    now = database_now(session)
    seconds = max(0.0, (now - delivery.now).total_seconds())
    result = DeliveryResult(DeliveryOutcome.FAILED, None, seconds, cause=NetworkCause.SHUTDOWN)
    columns = {"event_id": delivery.event_id, "at": now, "attempt": delivery.attempt}
    insert_attempt(session, new_id(), lease.callback.id, result, **columns)


def end_lease(session: Session, lease: CallbackLease, *, concurrency: int, idle: bool) -> None:
    """End a lease. The callback is due again immediately, or after a pause if it was idle."""
    query = select(Callback).where(Callback.callback_id == lease.callback.id)
    hook = session.scalars(query.with_for_update()).one()
    if hook.lease_generation != lease.generation or hook.status is not CallbackStatus.ACTIVE:
        return
    now = database_now(session)
    hook.due_at = now + IDLE_DELAY if idle else now
    hook.concurrency = concurrency
    hook.lease_generation += 1  # An abandoned request no longer counts.
    hook.circuit = CIRCUIT_TRANSITIONS[hook.circuit, CircuitEvent.IDLE]
    if hook.circuit is Circuit.OPEN and hook.retry_at is not None and hook.retry_at > now:
        # Every event is in its backoff, but a new one must not wait for that.
        hook.due_at = min(hook.retry_at, now + RECHECK_INTERVAL)
    session.flush()


def _settle(session: Session, delivery: Delivery, result: DeliveryResult) -> bool:
    """Settle a delivery's event as its result demands, and return whether that took effect."""
    if delivery.event_id is None:
        return False
    if result.outcome is DeliveryOutcome.ACCEPTED:
        renew_events(session, [delivery])  # The receiver gets a whole lease to settle it.
        return False
    claim = delivery.event_id, delivery.generation
    if result.reported is not None and result.reported.progress is not None:
        _try_settle(session, delivery, Renew(*claim, progress=result.reported.progress))
    try:
        return _try_settle(
            session, delivery, _build_settlement(delivery.event_id, delivery, result)
        )
    except ValidationFailed as error:  # The requested delay is too long.
        failure = describe_invalid_outcome(f"delay_seconds {error.members['errors'][0]['detail']}")
        return _try_settle(session, delivery, Release(*claim, error=failure))


def _try_settle(session: Session, delivery: Delivery, settlement: Settlement) -> bool:
    """Apply a settlement, and return whether it took effect. The event is then locked."""
    try:
        settle_one(session, delivery.agent, settlement)
    except (StaleClaim, NotFound):
        return False  # The receiver or a member settled it first, or the lease expired.
    return True


def _build_settlement(event_id: bytes, delivery: Delivery, result: DeliveryResult) -> Settlement:
    if result.reported is not None:
        settlement = result.reported.settlement
        if isinstance(settlement, Release) and settlement.outage:
            return replace(settlement, delay_seconds=_compute_delay(delivery, result))
        return settlement
    match result.outcome:
        case DeliveryOutcome.DELIVERED:
            return Ack(event_id, delivery.generation)
        case DeliveryOutcome.REFUSED:
            return Release(event_id, delivery.generation, error=_describe_failure(delivery, result))
        case _:
            return Release(event_id, delivery.generation, _compute_delay(delivery, result))


def _compute_delay(delivery: Delivery, result: DeliveryResult) -> float:
    """Return the seconds that an event waits after a failure that uses no attempt."""
    if result.outcome is not DeliveryOutcome.FAILED or not delivery.evidence.is_overtaken:
        return RELEASE_DELAY.total_seconds()
    # The event is first in the queue, so it would fail again after each success.
    pause = max(result.retry_after or timedelta(0), compute_pause(1))
    delay = pause + compute_backoff(delivery.evidence.failures, pause)
    return min(delay, _compute_max_backoff(result)).total_seconds()


def _compute_max_backoff(result: DeliveryResult) -> timedelta:
    """Return the longest backoff. The endpoint may have returned while the request hung."""
    return max(MAX_BACKOFF - timedelta(seconds=int(result.seconds)), RELEASE_DELAY)


def _describe_failure(delivery: Delivery, result: DeliveryResult) -> Failure:
    if result.status is not None:
        message = f"The callback endpoint returned HTTP {result.status}."
        outcome = EventOutcome.FAILED if result.is_rejection else EventOutcome.UNKNOWN
        return Failure(f"callback_{result.status}", message, outcome)
    if result.is_timeout:
        return Failure(
            "callback_timeout",
            f"The callback endpoint did not respond within {delivery.timeout_seconds} seconds. If "
            "the work takes longer, raise the timeout with `restante-agent callback update`.",
        )
    return Failure("callback_no_response", "The callback endpoint sent no valid response.")


def _record_evidence(
    session: Session, hook: Callback, delivery: Delivery, result: DeliveryResult, now: datetime
) -> None:
    if delivery.event_id is None or result.is_rejection:
        return
    if not result.outcome.is_success:
        bad_events.record_failure(
            session,
            hook,
            delivery.event_id,
            position=delivery.position,
            retry_at=hook.next_try_at or now,
            is_unanswered=result.is_unanswered,
            stops_endpoint=result.stopped_endpoint,
        )
    elif delivery.evidence.failures:
        bad_events.forget_failures(session, hook, delivery.event_id)


def _apply_result(session: Session, hook: Callback, result: DeliveryResult, now: datetime) -> bool:
    """Update a locked callback's health, and return whether its lease continues."""
    hook.last_duration_ms = round(result.seconds * 1000)
    if result.outcome is DeliveryOutcome.GONE:
        reason = "the endpoint returned 410 Gone"
        suspend(session, hook, reason, now)
        record(
            session, hook.tenant_id, SERVER, Action.CALLBACK_SUSPEND, hook.public_id, reason=reason
        )
        return False
    if result.outcome in (DeliveryOutcome.FAILED, DeliveryOutcome.BLOCKED):
        hook.failures += 1
        hook.failing_since = hook.failing_since or now
        hook.circuit, hook.concurrency = CIRCUIT_TRANSITIONS[hook.circuit, CircuitEvent.FAILED], 1
        _schedule_retry(hook, result, now)
        hook.lease_generation += 1
        return False
    hook.failures, hook.failing_since = 0, None
    hook.circuit = CIRCUIT_TRANSITIONS[hook.circuit, CircuitEvent.ANSWERED]
    if result.outcome is DeliveryOutcome.REFUSED:
        hook.rejections += 1
        # If this was the start of an outage after all, a probe finds out before more attempts are used.
        hook.retry_at = None if result.is_rejection else now
    else:
        hook.rejections, hook.delivered_at, hook.retry_at = 0, now, None
    return True


def _schedule_retry(hook: Callback, result: DeliveryResult, now: datetime) -> None:
    """Set when a failing callback may try another event, and when it may repeat this request."""
    pause = compute_pause(hook.failures)
    if result.is_rate_limited:
        pause = max(pause, result.retry_after or pause)
    backoff = min(compute_backoff(hook.failures, result.retry_after), _compute_max_backoff(result))
    hook.retry_at = now + max(pause, backoff)
    hook.due_at = now + pause if hook.mode is CallbackMode.DELIVER else hook.retry_at
    if result.is_rate_limited and hook.failures == 1:
        hook.retry_at = None  # The event keeps its turn, or later ones would use up the rate.


@dataclass(frozen=True, slots=True)
class DeliveryAttempt:
    """The part of a `CallbackAttempt` that one reader may see.

    Attributes:
        event_id: The delivered event, or None for a notification.
        status: The HTTP status, or None if there was no response.
        duration_ms: The duration, or None if there was no response and the cause is hidden.
        next_at: When the callback was scheduled to be retried.
        cause: Why there was no response, or None if the reader may not know.
    """

    attempt_id: str
    at: datetime
    event_id: str | None
    outcome: DeliveryOutcome
    status: int | None
    duration_ms: int | None
    attempt: int
    next_at: datetime | None
    is_test: bool
    cause: NetworkCause | None

    @property
    def succeeded(self) -> bool:
        """Return whether the receiver handled the request without an error."""
        return self.outcome.is_success


def list_attempts(
    session: Session,
    admin: AdminCaller,
    public_id: str,
    *,
    limit: int,
    token: str | None = None,
    with_tests: bool = False,
) -> Page[DeliveryAttempt]:
    """Return a page of a callback's retained attempts, newest first.

    Raises NotFound or PageTokenInvalid.
    """
    admin.require(Permission.CALLBACKS_READ)
    hook = callbacks.get_callback(session, admin.tenant_id, public_id)
    page = _load_page(session, hook, limit=limit, token=token, with_tests=with_tests)
    return page.map(partial(disclose_attempt, with_cause=may_diagnose(admin, hook)))


def list_own_attempts(
    session: Session, agent: Principal, public_id: str, *, limit: int, token: str | None = None
) -> Page[DeliveryAttempt]:
    """Return a page like `list_attempts`, for one of the agent's own callbacks."""
    hook = callbacks.get_callback(session, agent.tenant_id, public_id, agent_id=agent.id)
    page = _load_page(session, hook, limit=limit, token=token, with_tests=False)
    return page.map(partial(disclose_attempt, with_cause=False))


def _load_page(
    session: Session, hook: Callback, *, limit: int, token: str | None, with_tests: bool
) -> Page[CallbackAttempt]:
    list_key = ("attempts", hook.tenant_id.hex(), hook.public_id)
    query = select(CallbackAttempt).where(CallbackAttempt.callback_id == hook.id)
    if not with_tests:
        query = query.where(CallbackAttempt.is_test == false())
    attempt_id = CallbackAttempt.attempt_id
    return fetch_page(
        session, query, list_key, by=attempt_id, limit=limit, token=token, descending=True
    ).map(lambda row: row[0])


def may_diagnose(admin: AdminCaller, hook: Callback) -> bool:
    """Return whether the caller may see a callback's network errors and response excerpts."""
    is_admin = admin.role is not None and role_allows(admin.role, Permission.CALLBACKS_DEBUG)
    return is_admin and hook.is_approved


def disclose_attempt(attempt: CallbackAttempt, *, with_cause: bool) -> DeliveryAttempt:
    """Return what a reader may see of an attempt. Without `with_cause`, network failures look alike."""
    is_blocked = attempt.outcome is DeliveryOutcome.BLOCKED
    return DeliveryAttempt(
        attempt_id=attempt.public_id,
        at=attempt.at,
        event_id=encode_id(Prefix.EVENT, attempt.event_id) if attempt.event_id else None,
        outcome=DeliveryOutcome.FAILED if is_blocked else attempt.outcome,
        status=attempt.status,
        duration_ms=attempt.duration_ms if with_cause or attempt.status is not None else None,
        attempt=attempt.attempt,
        next_at=attempt.next_at,
        is_test=attempt.is_test,
        cause=attempt.cause if with_cause else None,
    )
