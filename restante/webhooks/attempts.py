"""What came of a delivery, written down: its event settled, the attempt kept, the circuit moved on.

Lock order: the event's rows, then the callback's.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import insert, select, update
from sqlalchemy.orm import Session

from restante.accounts.operators import Administrator
from restante.audit.chain import record
from restante.audit.entries import SERVER, Action, Entry
from restante.errors import NotFound, StaleClaim
from restante.inbox.failures import Failure
from restante.inbox.failures import Outcome as EventOutcome
from restante.inbox.leasing.settle import Ack, Order, Release, settle_one
from restante.instrumentation import What, observe
from restante.permissions.principal import Principal
from restante.permissions.roles import Right
from restante.storage import pagination
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id, new_id
from restante.storage.tables.webhooks import callback, callback_attempt
from restante.webhooks.callbacks import Callback, Status, find_callback
from restante.webhooks.circuit_breaker import STEPS, Circuit, Sign
from restante.webhooks.delivery import (
    FAILING,
    MOST_FAILURES,
    SURVIVED_OUTAGE,
    Outcome,
    Parcel,
    Result,
    pause,
)
from restante.webhooks.registration import suspended
from restante.webhooks.scheduler import IDLE, Turn

# MERGED restante/webhooks/settling

GIVEN_BACK = timedelta(seconds=1)
"""Not at once: so many immediate releases in a row would quarantine an event that did nothing."""


def settle(
    session: Session, turn: Turn, parcel: Parcel, result: Result, *, ends_with: int | None = None
) -> bool:
    """Write down what came of it → whether to go on with this turn.

    `ends_with`: it is the turn's last, and the next one begins with so many at once.

    The first failure of a turn ends it: what was on its way besides is settled, and counts no more. So a
    receiver that goes away with eight deliveries on their way has failed once.
    """
    _try(session, parcel, _order(parcel, result))
    connection = session.connection()
    row = connection.execute(
        select(callback).where(callback.c.callback_id == turn.callback.id).with_for_update()
    ).one()
    now = database_now(session)
    current = row.lease_generation == turn.number and row.status == Status.ACTIVE.value
    values = _values(session, row, turn, result, now) if current else {}
    connection.execute(
        insert(callback_attempt).values(
            attempt_id=new_id(),
            callback_id=turn.callback.id,
            event_id=parcel.event_id,
            at=now,
            outcome=result.outcome.value,
            status=result.status,
            duration_ms=round(result.seconds * 1000),
            attempt=parcel.attempt,
            next_at=values.get("due_at"),
        )
    )
    observe(session, What.CALLBACK_TRIED, result.outcome.value)
    if not current:
        return False
    goes_on = "due_at" not in values
    if goes_on and parcel.event_id is None:
        values["notified_cursor"] = parcel.cursor
    if goes_on and ends_with is not None:
        goes_on, values["due_at"], values["concurrency"] = False, now + IDLE, ends_with
    connection.execute(
        update(callback).where(callback.c.callback_id == turn.callback.id).values(values)
    )
    return goes_on


def give_back(session: Session, parcel: Parcel) -> None:
    """It was not sent after all."""
    _try(session, parcel, _given_back(parcel))


def end_turn(session: Session, turn: Turn, *, concurrency: int, idle: bool) -> None:
    """Let another relay have the callback, at once or where there was nothing in a second."""
    now = database_now(session)
    session.connection().execute(
        update(callback)
        .where(
            callback.c.callback_id == turn.callback.id,
            callback.c.lease_generation == turn.number,
            callback.c.status == Status.ACTIVE.value,
        )
        .values(due_at=now + IDLE if idle else now, concurrency=concurrency)
    )


def _try(session: Session, parcel: Parcel, order: Order | None) -> None:
    if order is None:
        return
    try:
        settle_one(session, parcel.agent, order)
    except (StaleClaim, NotFound):
        return  # its receiver, an operator or the clock was first


def _order(parcel: Parcel, result: Result) -> Order | None:
    """What becomes of the event; None: its receiver settles it, or there is none."""
    if parcel.event_id is None:
        return None
    match result.outcome:
        case Outcome.DELIVERED:
            return Ack(parcel.event_id, parcel.generation)
        case Outcome.ACCEPTED:
            return None
        case Outcome.REFUSED:
            failure = Failure(
                f"callback_{result.status}",
                f"The receiver answered {result.status}.",
                EventOutcome.FAILED,
            )
            return Release(parcel.event_id, parcel.generation, error=failure)
        case _:
            return _given_back(parcel)


def _given_back(parcel: Parcel) -> Order | None:
    if parcel.event_id is None:
        return None
    delay = GIVEN_BACK.total_seconds()
    return Release(parcel.event_id, parcel.generation, delay_seconds=delay)


def _values(
    session: Session, row: Any, turn: Turn, result: Result, now: datetime
) -> dict[str, Any]:
    """Of the callback. `due_at` stands in it where its turn is over."""
    took = {"last_duration_ms": round(result.seconds * 1000)}
    circuit = Circuit(row.circuit)
    if result.outcome is Outcome.GONE:
        return took | _suspended(session, turn, "the receiver answered 410: it is gone", now)
    if result.outcome in (Outcome.FAILED, Outcome.BLOCKED):
        failures, since = row.failures + 1, row.failing_since or now
        values: dict[str, Any] = {
            "failures": failures,
            "failing_since": since,
            "circuit": STEPS[circuit, Sign.FAILED].value,
            "concurrency": 1,
            **took,
        }
        if failures >= MOST_FAILURES:
            why = f"{failures} deliveries in a row failed"
            return values | _suspended(session, turn, why, now)
        if since <= now - FAILING:
            why = "no delivery has succeeded for 24 hours"
            return values | _suspended(session, turn, why, now)
        # not before what was given back may be claimed again: it is the first to go out
        waits = max(pause(failures, result.asked), GIVEN_BACK)
        if failures == MOST_FAILURES - 1:
            waits = max(waits, since + SURVIVED_OUTAGE - now)
        return values | {"due_at": now + waits, "lease_generation": row.lease_generation + 1}
    values = {"failures": 0, "failing_since": None, **took}
    values["circuit"] = STEPS[circuit, Sign.ANSWERED].value
    if result.outcome is not Outcome.REFUSED:
        values["delivered_at"] = now
    return values


def _suspended(session: Session, turn: Turn, reason: str, now: datetime) -> dict[str, Any]:
    one = turn.callback
    entry = Entry(one.tenant_id, SERVER, Action.CALLBACK_SUSPEND, one.public_id, reason=reason)
    record(session, entry)
    return suspended(session, one, reason, now)


# MERGED restante/webhooks/attempts_list
# What was tried to deliver through a callback, newest first: outcomes by category, never an answer.
#
# What the network did is one outcome without a time, whether it was refused, hung, or led to where nobody
# is called: whoever may point a name somewhere else would have a scanner.


@dataclass(frozen=True, slots=True)
class Attempt:
    """`event_id` None: it said only that something is there. `status`: of HTTP.

    `status`, `duration_ms` None: there was no answer. `next_at`: when the callback was to be tried again.
    """

    at: datetime
    event_id: str | None
    outcome: Outcome
    status: int | None
    duration_ms: int | None
    attempt: int
    next_at: datetime | None


def list_attempts(
    session: Session,
    who: Administrator,
    public_id: str,
    *,
    limit: int,
    token: str | None = None,
) -> tuple[list[Attempt], str | None]:
    """Those that retention has left → (attempts, next page token).

    Raises NotFound, PageTokenInvalid and what `Administrator.require` does.
    """
    who.require(Right.CALLBACKS_READ)
    found = find_callback(session, who.tenant_id, public_id)
    return _page(session, found, limit=limit, token=token)


def list_own_attempts(
    session: Session, agent: Principal, public_id: str, *, limit: int, token: str | None = None
) -> tuple[list[Attempt], str | None]:
    """The same, of a callback of the agent's own. Raises NotFound and PageTokenInvalid."""
    found = find_callback(session, agent.tenant_id, public_id, agent_id=agent.id)
    return _page(session, found, limit=limit, token=token)


def _page(
    session: Session, found: Callback, *, limit: int, token: str | None
) -> tuple[list[Attempt], str | None]:
    of = ("attempts", found.tenant_id.hex(), found.public_id)
    before = pagination.take(session, of, token)
    query = select(callback_attempt).where(callback_attempt.c.callback_id == found.id)
    if before is not None:
        query = query.where(callback_attempt.c.attempt_id < bytes.fromhex(before))
    newest_first = query.order_by(callback_attempt.c.attempt_id.desc()).limit(limit + 1)
    rows = session.connection().execute(newest_first).all()
    shown, more = pagination.cut(session, of, rows, limit, lambda row: row.attempt_id.hex())
    return list(map(_told, shown)), more


def _told(row: Any) -> Attempt:
    outcome = Outcome(row.outcome)
    return Attempt(
        at=row.at,
        event_id=None if row.event_id is None else encode_id(Prefix.EVENT, row.event_id),
        outcome=Outcome.FAILED if outcome is Outcome.BLOCKED else outcome,
        status=row.status,
        duration_ms=None if row.status is None else row.duration_ms,
        attempt=row.attempt,
        next_at=row.next_at,
    )
