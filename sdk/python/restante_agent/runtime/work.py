"""The order in which one claimed event is worked, written once for both runners.

recall → (known: ack without work) → handler → remember, if it succeeded → settle

A turn is not remembered: an event that comes again has had none of it, so all of it is done anew.
"""

from __future__ import annotations

import logging
from collections.abc import Generator
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum
from random import Random
from typing import Any

from restante_agent.errors import (
    ACCESS,
    PASSING,
    REFUSED,
    ApiError,
    IdempotencyInFlight,
    InsufficientScope,
    InvalidScope,
    NotFound,
    RestanteError,
    StaleClaim,
)
from restante_agent.memory_errors import TurnConflict
from restante_agent.model.memory import MemoryWrite, Turn, Turned
from restante_agent.model.settle import Ack, Reject, Release, Settlement
from restante_agent.problem import PROXY_LIMIT
from restante_agent.runtime.delivery import Delivery, StopReason
from restante_agent.runtime.outcome import Verb, refused, settled_by
from restante_agent.runtime.record import Finished
from restante_agent.runtime.results import (
    is_ack_result_at_fault,
    is_turn_result_at_fault,
    reject_refused_result,
)
from restante_agent.runtime.script import Script
from restante_agent.wire import settle_calls, turn_calls
from restante_agent.wire.call import Call
from restante_agent.wire.core import Core

log = logging.getLogger("restante_agent")

PAUSE_CEILING_SECONDS = 5.0
WAITED_OUT = (*PASSING, *ACCESS, IdempotencyInFlight)


class End(StrEnum):
    """How a delivery ended; names a count of the summary."""

    ACKED = "acked"
    KNOWN = "known"  # acked without work: the record had it
    RELEASED = "released"
    FAILED = "failed"  # released with an error
    REJECTED = "rejected"
    STALE = "stale"  # the claim was over before the settle
    STOPPED = "stopped"  # given up when told to, nothing left to settle
    UNSETTLED = "unsettled"  # no settle got through; the lease will end


@dataclass(frozen=True, slots=True)
class Recall:
    """Effect: look the event up; reply Finished or None."""


@dataclass(frozen=True, slots=True)
class Handle:
    """Effect: run the handler; reply the verb it comes to, or None."""


@dataclass(frozen=True, slots=True)
class Remember:
    """Effect: write the record, durably."""

    result: Any


@dataclass(frozen=True, slots=True)
class Forget:
    """Effect: remove the event from the record, so that a redrive runs the handler."""


@dataclass(frozen=True, slots=True)
class SendProgress:
    """Effect: renew the lease with the progress that no renewal has carried yet."""


@dataclass(frozen=True, slots=True)
class Settle:
    """Effect: tell the server; raise its refusal into the generator."""

    verb: Verb


@dataclass(frozen=True, slots=True)
class Pause:
    """Effect: wait so long, or until the lease is lost."""

    seconds: float


Effect = Recall | Handle | Remember | Forget | SendProgress | Settle | Pause
Work = Generator[Effect, Any, End]


def settle_call(core: Core, delivery: Delivery, verb: Verb) -> Call[Any]:
    """The call that tells the server."""
    event_id, generation = delivery.event.event_id, delivery.generation
    match verb:
        case Ack():
            return settle_calls.ack(core, event_id, generation, result=verb.result)
        case Release():
            return settle_calls.release(
                core, event_id, generation, delay_seconds=verb.delay_seconds, error=verb.error
            )
        case Reject():
            return settle_calls.reject(core, event_id, generation, reason=verb.reason)
        case Turn():
            return turn_calls.turn(
                core,
                [Settlement(event_id, generation, settled_by(verb))],
                memory=[write for write in verb.memory if isinstance(write, MemoryWrite)],
                publish=verb.publish,
                projects=[delivery.event.project],
                # this claim's turn: tried again it is done once
                idempotency_key=f"turn-{event_id}-{generation}",
            )


def tell_quarantine(delivery: Delivery, answer: object) -> None:
    """Have the log say so where the event's failure was its last: nothing tries it again by itself."""
    ends = [*answer.release, *answer.reject] if isinstance(answer, Turned) else [answer]
    if any(getattr(end, "status", None) == "quarantined" for end in ends):
        event = delivery.event
        log.warning(
            "quarantined event_id=%s attempts=%d: it is not tried again until an operator puts it back",
            event.event_id,
            event.attempts,
        )


def work(delivery: Delivery, random: Random) -> Work:
    known = yield Recall()
    verb: Verb | None
    if isinstance(known, Finished):
        verb, end = Ack(known.result), End.KNOWN
    else:
        verb = yield Handle()
        if verb is None:
            return End.STOPPED
        end = _end_of(verb)
        if isinstance(verb, Ack):
            yield Remember(verb.result)
    return (yield from _settle(delivery, verb, random)) or end


def settle_once(core: Core, delivery: Delivery, verb: Verb) -> Script[None]:
    """Settle an event without a runner. Refusals are handled alike, but outages are raised."""
    steps = _say(delivery, verb)
    with suppress(StopIteration):
        effect = next(steps)
        while True:
            try:
                if isinstance(effect, Settle):
                    tell_quarantine(delivery, (yield settle_call(core, delivery, effect.verb)))
            except RestanteError as error:
                effect = steps.throw(error)
            else:
                effect = next(steps)


def _settle(delivery: Delivery, verb: Verb, random: Random) -> Generator[Effect, Any, End | None]:
    """Until it is done or refused, for as long as the lease is ours; None: done as it was said."""
    try:
        return (yield from _tell(delivery, verb, random))
    except (StaleClaim, NotFound, TurnConflict):
        delivery.stop(StopReason.LEASE_LOST)
        return End.STALE
    except RestanteError as error:
        log.warning("settle-failed event_id=%s error=%s", delivery.event.event_id, error)
        return End.UNSETTLED


def _tell(delivery: Delivery, verb: Verb, random: Random) -> Generator[Effect, Any, End | None]:
    """Tell the server until it has answered; its refusal is raised.

    The work is too dear to be lost to a server that is away, or to a grant, for a while.
    """
    failures = 0
    while True:
        try:
            return (yield from _say(delivery, verb))
        except WAITED_OUT as error:
            if not failures:
                log.warning("settle-waits event_id=%s error=%s", delivery.event.event_id, error)
            named = error.retry_after_seconds if isinstance(error, ApiError) else None
            ceiling = min(PAUSE_CEILING_SECONDS, 2.0**failures)
            wait = named * random.uniform(1.0, 1.25) if named else random.uniform(0.1, ceiling)
            failures += 1
            yield Pause(wait)
            if delivery.must_stop:
                return End.UNSETTLED


def _say(delivery: Delivery, verb: Verb) -> Generator[Effect, Any, End | None]:
    """One try. A refused result rejects the event; any other refused content is a failed attempt.

    A turn that lacks a scope may lack the claim's own. Then its failure is refused as well, and the
    next try is the turn's again.
    """
    if delivery.unsent_progress is not None:
        yield SendProgress()
    try:
        yield Settle(verb)
    except (ApiError, InvalidScope) as error:
        if not _is_its_fault(verb, error):
            raise
        event_id = delivery.event.event_id
        if isinstance(error, ApiError) and _is_result_refused(verb, error):
            yield Settle(reject_refused_result(event_id, _result_of(verb), error))
            yield Forget()
            return End.REJECTED
        yield Settle(refused(verb, error))
        log.warning("settle-refused event_id=%s error=%s", event_id, error)
        return End.FAILED
    return None


def _result_of(verb: Verb) -> Any:
    end = settled_by(verb) if isinstance(verb, Turn) else verb
    return end.result if isinstance(end, Ack) else None


def _is_result_refused(verb: Verb, error: ApiError) -> bool:
    if error.slug == PROXY_LIMIT:
        return True
    if isinstance(verb, Turn) and isinstance(verb.ack, Ack):
        return is_turn_result_at_fault(verb.ack.result, error)
    return isinstance(verb, Ack)


def _is_its_fault(verb: Verb, error: ApiError | InvalidScope) -> bool:
    if isinstance(verb, Ack):
        return is_ack_result_at_fault(verb.result, error)
    if not isinstance(verb, Turn):
        return isinstance(error, REFUSED) and verb != Release()
    if isinstance(error, TurnConflict):
        return not error.is_stale
    return isinstance(error, InsufficientScope | InvalidScope) or not isinstance(error, WAITED_OUT)


def _end_of(verb: Verb) -> End:
    if isinstance(verb, Turn):
        return _end_of(settled_by(verb))
    if isinstance(verb, Ack):
        return End.ACKED
    if isinstance(verb, Release):
        return End.FAILED if verb.error else End.RELEASED
    return End.REJECTED
