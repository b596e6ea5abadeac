"""Settle: ack, release, reject, renew, one or many, each standing or falling alone.

Every one passes the fence (fencing.py, lifecycle.fence) on a locked row. One that does not pass
changes nothing and says why.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, NamedTuple, cast

from sqlalchemy import Row, bindparam, select, update
from sqlalchemy.orm import Session

from restante.context import MAX_CLAIM_SECONDS, context
from restante.errors import PayloadTooLarge, RestanteError, StaleClaim
from restante.inbox import failures, transitions
from restante.inbox.delays import delay_error
from restante.inbox.envelope import instant
from restante.inbox.failures import Failure, Kind, Outcome
from restante.inbox.leasing.claim_id import held_by
from restante.inbox.leasing.fence import Held, HeldRow, archived, hold, refusal
from restante.inbox.rows import LockedEvent, SettleRow, update_by_place
from restante.inbox.transitions import Landed, tell_end
from restante.instrumentation import What, observe, observe_refusal
from restante.lifecycle import STATUS_OF, ClaimEnd, Gate
from restante.permissions.principal import Principal
from restante.permissions.scopes import Verb
from restante.storage.ids import Prefix, encode_id
from restante.storage.mysql.statements import Statement, not_null, stretch
from restante.storage.tables.inbox import agent_inbox, event_content

# MERGED restante/inbox/orders
# What a holder may ask for an event: the four orders of settle.

Answer = dict[str, Any]
"""What is answered to one order, as JSON has it."""


# a dataclass that is frozen takes three times as long to make, and there may be a thousand
class Ack(NamedTuple):
    """The work is done. `result` is the text of any JSON value, or None for no result."""

    event_id: bytes
    claim_generation: int
    result: bytes | None = None


@dataclass(frozen=True, slots=True)
class Release:
    """Give it back: with an error a failed attempt, without one none."""

    event_id: bytes
    claim_generation: int
    delay_seconds: float | None = None
    error: Failure | None = None


@dataclass(frozen=True, slots=True)
class Reject:
    """It can never be done: quarantine now."""

    event_id: bytes
    claim_generation: int
    reason: str


@dataclass(frozen=True, slots=True)
class Renew:
    """More time. `progress`: a JSON object's text."""

    event_id: bytes
    claim_generation: int
    lease_seconds: int | None = None
    progress: bytes | None = None


Order = Ack | Release | Reject | Renew


# MERGED restante/inbox/ack
# Ack: rows that passed the fence are completed, their payloads go, their keys go on.

_COMPLETED = STATUS_OF[Gate.COMPLETED]


def answer(row: HeldRow | Row[*tuple[Any, ...]], completed_at: datetime) -> Answer:
    """What an ack is answered."""
    told: Answer = {
        "event_id": encode_id(Prefix.EVENT, row.event_id),
        "status": _COMPLETED,
        "completed_at": instant(completed_at),
    }
    if row.cancel_requested:
        told["cancel_requested"] = True
    return told


def oversized(session: Session, order: Ack, pointer: str = "/result") -> PayloadTooLarge | None:
    """Return the error for a result that exceeds the payload limit, or None if it fits."""
    if order.result is None or len(order.result) <= (
        limit := context(session).limits.max_payload_bytes
    ):
        return None
    return PayloadTooLarge(
        f"The result has {len(order.result)} bytes, and the limit is {limit}. The event was not "
        "acknowledged. Send a smaller result, or store it elsewhere and send its URL.",
        pointer=pointer,
        limit_bytes=limit,
    )


def repeated(session: Session, agent: Principal, held: Held, order: Ack) -> Answer | None:
    """The first outcome again, where this generation completed the event; archived or not."""
    row = held.rows.get(order.event_id) or archived(session, agent, order.event_id)
    if row is None or Gate(row.state) is not Gate.COMPLETED:
        return None
    # a commit through a cursor completes what was never claimed: no generation did that
    if order.claim_generation < 1 or row.claim_generation != order.claim_generation:
        return None
    return answer(row, not_null(row.finished_at))


def complete(
    session: Session, agent: Principal, held: Held, acked: Sequence[tuple[Ack, HeldRow]]
) -> None:
    """Complete rows that passed the fence, all in one statement."""
    numbers = stretch([row.sequence_number for _, row in acked])
    COMPLETE.later(session, {"recipient": agent.id, "numbers": numbers, "completed": held.now})
    plain = [row.sequence_number for order, row in acked if order.result is None]
    if plain:
        DROP_PAYLOADS.later(session, {"recipient": agent.id, "numbers": stretch(plain)})
    with_result = [
        {"recipient": agent.id, "number": row.sequence_number, "answered": order.result}
        for order, row in acked
        if order.result is not None
    ]
    if with_result:
        session.connection().execute(_KEEP_RESULT, with_result)
    delivered = _since([row.available_at for _, row in acked], held.now, timedelta(milliseconds=1))
    observe(session, What.DELIVERED_MS, lengths=delivered, recipient_id=agent.id)
    worked = _since([row.first_claimed_at for _, row in acked], held.now, timedelta(seconds=1))
    observe(session, What.COMPLETED_SECONDS, lengths=worked, recipient_id=agent.id)
    for order, row in acked:
        if row.claim_only:
            tell_end(session, row, Gate.COMPLETED, result=order.result)
    keyed = [row for _, row in acked if row.key_hash is not None]
    for row in sorted(keyed, key=lambda row: row.sequence_number):
        transitions.leave_key(session, row, held.keys)


def _since(instants: Sequence[datetime | None], now: datetime, unit: timedelta) -> list[float]:
    """How long ago each was; most of a call are the same."""
    lengths = {instant: (now - not_null(instant)) / unit for instant in set(instants)}
    return [lengths[instant] for instant in instants]


COMPLETE = Statement(
    update_by_place()
    .where(
        agent_inbox.c.recipient_id == bindparam("recipient"),
        agent_inbox.c.sequence_number.in_(bindparam("numbers", expanding=True)),
    )
    .values(
        state=Gate.COMPLETED.value,
        finished_at=bindparam("completed"),
        claim_expires_at=None,
        consumer=None,
        due_at=None,
        not_before=None,
    )
)
DROP_PAYLOADS = Statement(
    update(event_content)
    .where(
        event_content.c.recipient_id == bindparam("recipient"),
        event_content.c.sequence_number.in_(bindparam("numbers", expanding=True)),
    )
    .values(payload=None)
)
_KEEP_RESULT = (
    update(event_content)
    .where(
        event_content.c.recipient_id == bindparam("recipient"),
        event_content.c.sequence_number == bindparam("number"),
    )
    .values(payload=None, result=bindparam("answered"))
)


# MERGED restante/inbox/release
# Release and reject: an event that its holder gives back, or gives up. Behind the fence.


def release(session: Session, held: Held, order: Release, row: LockedEvent) -> Answer:
    """Give it back: with an error a failed attempt; without one the attempt is given back too."""
    failures.note(
        session,
        row.event_id,
        Kind.RELEASED,
        held.now,
        generation=row.claim_generation,
        consumer=row.consumer,
        reason=None if order.error is None else order.error.code,
    )
    delay = None if order.delay_seconds is None else timedelta(seconds=order.delay_seconds)
    if order.error is not None:
        return _told(
            row, transitions.fail(session, row, order.error, held.now, held.keys, delay=delay)
        )
    return _told(row, _give_back(session, held, row, delay))


def reject(
    session: Session, agent: Principal, held: Held, order: Reject, row: LockedEvent
) -> Answer:
    """Quarantine now, whatever attempts are left; cancelled where that was asked for."""
    failures.note(
        session,
        row.event_id,
        Kind.REJECTED,
        held.now,
        generation=row.claim_generation,
        consumer=row.consumer,
        reason=order.reason,
        actor=agent.public_id,
    )
    if row.cancel_requested:
        return _told(row, transitions.cancel(session, row, held.now, held.keys))
    observe(session, What.ATTEMPT_FAILED, "rejected")
    failure = Failure("rejected", order.reason, Outcome.FAILED)
    return _told(
        row, transitions.quarantine(session, row, failure, held.now, held.keys, reason="rejected")
    )


def _give_back(session: Session, held: Held, row: LockedEvent, delay: timedelta | None) -> Landed:
    """More than `max_releases` immediate ones in a row are a loop."""
    now, most = held.now, context(session).limits.max_releases
    if row.cancel_requested:
        return transitions.cancel(session, row, now, held.keys)
    if row.expires_at is not None and row.expires_at <= now:
        return transitions.finish(session, row, Gate.EXPIRED, now, held.keys, reason="expires_at")
    releases = 0 if delay else row.releases + 1
    if releases > most:
        failure = Failure(
            "release_loop", f"It was released {releases} times in a row.", Outcome.NONE
        )
        return transitions.quarantine(session, row, failure, now, held.keys, reason="release_loop")
    return transitions.wait(
        session,
        row,
        now,
        until=now + delay if delay else None,
        attempts=row.attempts - 1,
        releases=releases,
        claim_ended_by=ClaimEnd.GIVEN_BACK,
    )


def _told(row: LockedEvent, landed: Landed) -> Answer:
    return {
        "event_id": encode_id(Prefix.EVENT, row.event_id),
        "status": STATUS_OF[landed.state],
        "not_before": instant(landed.not_before),
    }


# MERGED restante/inbox/renew
# Renew: more time, and what the holder should know. Behind the fence.


def renew(session: Session, held: Held, order: Renew, row: LockedEvent) -> Answer:
    """Set the lease's end anew (it may come nearer); a claim lasts a day at most in all."""
    now = held.now
    length = order.lease_seconds or context(session).limits.lease_seconds
    last = not_null(row.claimed_at) + timedelta(seconds=MAX_CLAIM_SECONDS)
    ends = min(now + timedelta(seconds=length), last)
    connection = session.connection()
    connection.execute(
        _RENEW, {"recipient": row.recipient_id, "number": row.sequence_number, "ends": ends}
    )
    if order.progress is not None:
        connection.execute(
            _PROGRESS,
            {
                "recipient": row.recipient_id,
                "number": row.sequence_number,
                "reported": order.progress,
            },
        )
    return {
        "event_id": encode_id(Prefix.EVENT, row.event_id),
        "status": STATUS_OF[Gate.CLAIMED],
        "claim_expires_at": instant(ends),
        "lease_remaining_ms": max(0, int((ends - now).total_seconds() * 1000)),
        "cancel_requested": bool(row.cancel_requested),
        "deadline_passed": row.expires_at is not None and row.expires_at <= now,
    }


_RENEW = (
    update_by_place()
    .where(
        agent_inbox.c.recipient_id == bindparam("recipient"),
        agent_inbox.c.sequence_number == bindparam("number"),
    )
    .values(claim_expires_at=bindparam("ends"), due_at=bindparam("ends"))
)
_PROGRESS = (
    update(event_content)
    .where(
        event_content.c.recipient_id == bindparam("recipient"),
        event_content.c.sequence_number == bindparam("number"),
    )
    .values(progress=bindparam("reported"))
)


# MERGED restante/inbox/settle


def settle_one(session: Session, agent: Principal, order: Order) -> Answer:
    """Carry out one order. An order that is refused raises its error and changes nothing."""
    (outcome,) = settle_many(session, agent, [order])
    if isinstance(outcome, RestanteError):
        raise outcome
    return outcome


def settle_many(
    session: Session, agent: Principal, orders: Sequence[Order], *, answers_repeats: bool = True
) -> list[Answer | RestanteError]:
    """Carry out orders for different events → an answer or an error for each, in their order.

    The caller has made sure that no event is named twice. `answers_repeats`: an ack that this
    generation has made before is answered again; else it is a stale one like another.
    """
    held = hold(
        session,
        agent,
        [order.event_id for order in orders],
        to_ack=all(isinstance(order, Ack) for order in orders),
    )
    outcomes: list[Answer | RestanteError] = []
    acked: list[tuple[Ack, HeldRow]] = []
    for order in orders:
        refused = refusal(session, agent, held, order.event_id, order.claim_generation)
        if refused is not None:
            repeated_result = (
                repeated(session, agent, held, order)
                if isinstance(order, Ack) and answers_repeats
                else None
            )
            if repeated_result is None and isinstance(refused, StaleClaim):
                reason = refused.members["reason"]
                observe_refusal(session, What.STALE_SETTLE, type(order).__name__.lower(), reason)
            outcomes.append(repeated_result or refused)
            continue
        row = held.rows[order.event_id]
        # The rows are `AckRow`s only if every order is an ack.
        match order:
            case Ack() if too_large := oversized(session, order):
                outcomes.append(too_large)
            case Ack():
                acked.append((order, row))
                outcomes.append(answer(row, held.now))
            case Release():
                too_long = delay_error(session, order.delay_seconds, "/delay_seconds")
                outcomes.append(too_long or release(session, held, order, cast("SettleRow", row)))
            case Reject():
                outcomes.append(reject(session, agent, held, order, cast("SettleRow", row)))
            case Renew():
                outcomes.append(renew(session, held, order, cast("SettleRow", row)))
    if acked:
        complete(session, agent, held, acked)
    return outcomes


def release_consumer(session: Session, agent: Principal, consumer: str) -> int:
    """Give back, without an error, all that one consumer of the agent holds → how many."""
    projects = [p.id for p in agent.require_any(Verb.CLAIM)]
    rows = session.connection().execute(
        select(agent_inbox.c.event_id, agent_inbox.c.claim_generation).where(
            agent_inbox.c.recipient_id == agent.id,
            agent_inbox.c.project_id.in_(projects),
            agent_inbox.c.state == Gate.CLAIMED.value,
            held_by(consumer),
        )
    )
    orders = [Release(row.event_id, row.claim_generation) for row in rows]
    if not orders:
        return 0
    outcomes = settle_many(session, agent, orders)
    return sum(not isinstance(outcome, RestanteError) for outcome in outcomes)
