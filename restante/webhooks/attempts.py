"""Record and list delivery attempts.

Recording an attempt settles its event and updates the callback's circuit breaker. The event's rows
are locked before the callback's row.

Listed attempts never include response bodies. All network failures look the same and have no
duration. Otherwise anyone who controls a DNS name could use callbacks to scan the network.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, Protocol

from sqlalchemy import insert, select, update
from sqlalchemy.orm import Session

from restante.accounts.operators import Administrator
from restante.audit.chain import record
from restante.audit.entries import SERVER, Action, AuditEntry
from restante.errors import NotFound, StaleClaim
from restante.inbox.failures import Failure
from restante.inbox.failures import FailureOutcome as EventOutcome
from restante.inbox.leasing.settle import Ack, Release, Settlement, settle_one
from restante.instrumentation import EngineMetric, record_metric
from restante.permissions.principal import Principal
from restante.permissions.roles import Permission
from restante.storage import pagination
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id, new_id
from restante.storage.tables.webhooks import callback, callback_attempt
from restante.webhooks.callbacks import Callback, Status, find_callback
from restante.webhooks.circuit_breaker import CIRCUIT_TRANSITIONS, Circuit, CircuitEvent
from restante.webhooks.delivery import (
    MAX_DELIVERY_FAILURES,
    MAX_FAILING_TIME,
    TOLERATED_OUTAGE,
    Delivery,
    DeliveryOutcome,
    DeliveryResult,
    compute_backoff,
)
from restante.webhooks.registration import prepare_suspension
from restante.webhooks.scheduler import IDLE_DELAY, CallbackLease

RELEASE_DELAY = timedelta(seconds=1)
"""The delay of a release. Repeated releases without a delay would quarantine a harmless event."""


class CallbackHealthRow(Protocol):
    """The failure count, circuit and lease of a locked callback."""

    circuit: str
    failures: int
    failing_since: datetime | None
    lease_generation: int


class DeliveryAttemptRow(Protocol):
    """A stored delivery attempt."""

    at: datetime
    event_id: bytes | None
    outcome: str
    status: int | None
    duration_ms: int
    attempt: int
    next_at: datetime | None


def record_attempt(
    session: Session,
    lease: CallbackLease,
    delivery: Delivery,
    result: DeliveryResult,
    *,
    final_concurrency: int | None = None,
) -> bool:
    """Record a delivery's result, settle its event, and return whether the lease continues.

    The first failure ends the lease. Other deliveries in flight are still settled, but no longer
    count against the callback. So an outage during eight parallel deliveries is one failure.

    Args:
        final_concurrency: If given, end the lease and start the next one with this concurrency.
    """
    _try_settle(session, delivery, _build_settlement(delivery, result))
    connection = session.connection()
    row = connection.execute(
        select(callback).where(callback.c.callback_id == lease.callback.id).with_for_update()
    ).one()
    now = database_now(session)
    is_lease_current = (
        row.lease_generation == lease.generation and row.status == Status.ACTIVE.value
    )
    values = _apply_result_to_callback(session, row, lease, result, now) if is_lease_current else {}
    connection.execute(
        insert(callback_attempt).values(
            attempt_id=new_id(),
            callback_id=lease.callback.id,
            event_id=delivery.event_id,
            at=now,
            outcome=result.outcome.value,
            status=result.status,
            duration_ms=round(result.seconds * 1000),
            attempt=delivery.attempt,
            next_at=values.get("due_at"),
        )
    )
    record_metric(session, EngineMetric.CALLBACK_TRIED, result.outcome.value)
    if not is_lease_current:
        return False
    continues = "due_at" not in values
    if continues and delivery.event_id is None:
        values["notified_cursor"] = delivery.cursor
    if continues and final_concurrency is not None:
        continues, values["due_at"], values["concurrency"] = (
            False,
            now + IDLE_DELAY,
            final_concurrency,
        )
    connection.execute(
        update(callback).where(callback.c.callback_id == lease.callback.id).values(values)
    )
    return continues


def release_unsent(session: Session, delivery: Delivery) -> None:
    """Release the event of a delivery that was not sent."""
    _try_settle(session, delivery, _build_release(delivery))


def end_lease(session: Session, lease: CallbackLease, *, concurrency: int, idle: bool) -> None:
    """End a lease. The callback is due again immediately, or after one second if it was idle."""
    now = database_now(session)
    session.connection().execute(
        update(callback)
        .where(
            callback.c.callback_id == lease.callback.id,
            callback.c.lease_generation == lease.generation,
            callback.c.status == Status.ACTIVE.value,
        )
        .values(due_at=now + IDLE_DELAY if idle else now, concurrency=concurrency)
    )


def _try_settle(session: Session, delivery: Delivery, settlement: Settlement | None) -> None:
    if settlement is None:
        return
    try:
        settle_one(session, delivery.agent, settlement)
    except (StaleClaim, NotFound):
        return  # The receiver or an operator settled it first, or the lease expired.


def _build_settlement(delivery: Delivery, result: DeliveryResult) -> Settlement | None:
    """Return the event's settlement, or None if there is no event or the receiver settles it."""
    if delivery.event_id is None:
        return None
    match result.outcome:
        case DeliveryOutcome.DELIVERED:
            return Ack(delivery.event_id, delivery.generation)
        case DeliveryOutcome.ACCEPTED:
            return None
        case DeliveryOutcome.REFUSED:
            failure = Failure(
                f"callback_{result.status}",
                f"The webhook endpoint returned HTTP {result.status}.",
                EventOutcome.FAILED,
            )
            return Release(delivery.event_id, delivery.generation, error=failure)
        case _:
            return _build_release(delivery)


def _build_release(delivery: Delivery) -> Settlement | None:
    if delivery.event_id is None:
        return None
    delay = RELEASE_DELAY.total_seconds()
    return Release(delivery.event_id, delivery.generation, delay_seconds=delay)


def _apply_result_to_callback(
    session: Session,
    row: CallbackHealthRow,
    lease: CallbackLease,
    result: DeliveryResult,
    now: datetime,
) -> dict[str, Any]:
    """Return the callback's new column values. They include `due_at` if the lease ends."""
    duration = {"last_duration_ms": round(result.seconds * 1000)}
    circuit = Circuit(row.circuit)
    if result.outcome is DeliveryOutcome.GONE:
        return duration | _suspend_and_audit(session, lease, "the endpoint returned 410 Gone", now)
    if result.outcome in (DeliveryOutcome.FAILED, DeliveryOutcome.BLOCKED):
        failures, since = row.failures + 1, row.failing_since or now
        values: dict[str, Any] = {
            "failures": failures,
            "failing_since": since,
            "circuit": CIRCUIT_TRANSITIONS[circuit, CircuitEvent.FAILED].value,
            "concurrency": 1,
            **duration,
        }
        if failures >= MAX_DELIVERY_FAILURES:
            reason = f"{failures} consecutive deliveries failed"
            return values | _suspend_and_audit(session, lease, reason, now)
        if since <= now - MAX_FAILING_TIME:
            reason = "no delivery has succeeded for 24 hours"
            return values | _suspend_and_audit(session, lease, reason, now)
        # Wait until the released event is claimable again, so that it is sent first.
        delay = max(compute_backoff(failures, result.retry_after), RELEASE_DELAY)
        if failures == MAX_DELIVERY_FAILURES - 1:
            delay = max(delay, since + TOLERATED_OUTAGE - now)
        return values | {"due_at": now + delay, "lease_generation": row.lease_generation + 1}
    values = {"failures": 0, "failing_since": None, **duration}
    values["circuit"] = CIRCUIT_TRANSITIONS[circuit, CircuitEvent.ANSWERED].value
    if result.outcome is not DeliveryOutcome.REFUSED:
        values["delivered_at"] = now
    return values


def _suspend_and_audit(
    session: Session, lease: CallbackLease, reason: str, now: datetime
) -> dict[str, Any]:
    hook = lease.callback
    entry = AuditEntry(
        hook.tenant_id, SERVER, Action.CALLBACK_SUSPEND, hook.public_id, reason=reason
    )
    record(session, entry)
    return prepare_suspension(session, hook, reason, now)


@dataclass(frozen=True, slots=True)
class DeliveryAttempt:
    """A recorded delivery attempt.

    Attributes:
        event_id: The delivered event, or None for a notification.
        status: The HTTP status, or None if there was no response.
        duration_ms: The duration, or None if there was no response.
        next_at: When the callback was scheduled to be retried.
    """

    at: datetime
    event_id: str | None
    outcome: DeliveryOutcome
    status: int | None
    duration_ms: int | None
    attempt: int
    next_at: datetime | None


def list_attempts(
    session: Session,
    admin: Administrator,
    public_id: str,
    *,
    limit: int,
    token: str | None = None,
) -> tuple[list[DeliveryAttempt], str | None]:
    """Return a page of a callback's retained attempts, newest first, and the next page token.

    Raises NotFound or PageTokenInvalid.
    """
    admin.require(Permission.CALLBACKS_READ)
    hook = find_callback(session, admin.tenant_id, public_id)
    return _load_page(session, hook, limit=limit, token=token)


def list_own_attempts(
    session: Session, agent: Principal, public_id: str, *, limit: int, token: str | None = None
) -> tuple[list[DeliveryAttempt], str | None]:
    """Return a page like `list_attempts`, for one of the agent's own callbacks."""
    hook = find_callback(session, agent.tenant_id, public_id, agent_id=agent.id)
    return _load_page(session, hook, limit=limit, token=token)


def _load_page(
    session: Session, hook: Callback, *, limit: int, token: str | None
) -> tuple[list[DeliveryAttempt], str | None]:
    query_key = ("attempts", hook.tenant_id.hex(), hook.public_id)
    before = pagination.decode(session, query_key, token)
    query = select(callback_attempt).where(callback_attempt.c.callback_id == hook.id)
    if before is not None:
        query = query.where(callback_attempt.c.attempt_id < bytes.fromhex(before))
    newest_first = query.order_by(callback_attempt.c.attempt_id.desc()).limit(limit + 1)
    rows = session.connection().execute(newest_first).all()
    page, next_token = pagination.paginate(
        session, query_key, rows, limit, lambda row: row.attempt_id.hex()
    )
    return list(map(_attempt_from_row, page)), next_token


def _attempt_from_row(row: DeliveryAttemptRow) -> DeliveryAttempt:
    outcome = DeliveryOutcome(row.outcome)
    return DeliveryAttempt(
        at=row.at,
        event_id=None if row.event_id is None else encode_id(Prefix.EVENT, row.event_id),
        outcome=DeliveryOutcome.FAILED if outcome is DeliveryOutcome.BLOCKED else outcome,
        status=row.status,
        duration_ms=None if row.status is None else row.duration_ms,
        attempt=row.attempt,
        next_at=row.next_at,
    )
