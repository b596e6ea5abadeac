"""Leases without a handler: those of a killed process, and those that were presumed lost."""

from __future__ import annotations

import logging

from restante_agent.errors import PASSING, NotFound, RestanteError, StaleClaim
from restante_agent.model.inbox import Held
from restante_agent.model.settle import FailureOutcome, Reject
from restante_agent.runtime.board import Board
from restante_agent.runtime.outcome import failed
from restante_agent.runtime.record import Record
from restante_agent.runtime.results import ack_or_reject
from restante_agent.runtime.script import Script
from restante_agent.wire import inbox_calls, settle_calls
from restante_agent.wire.core import Core

log = logging.getLogger("restante_agent")


def settle_leftovers(core: Core, record: Record, consumer: str) -> Script[None]:
    """Ack what the record knows as finished, give the rest back.

    It may have been begun, so the attempt counts: an event that kills its worker must end in
    quarantine, not come for ever.
    """
    held: Held = yield inbox_calls.claims(core, consumer=consumer)
    for event in held.events:
        known = record.find(event.event_id)
        try:
            if known is not None:
                end = yield from ack_or_reject(
                    core, event.event_id, event.claim_generation, known.result
                )
                if isinstance(end, Reject):
                    record.forget(event.event_id)
            else:
                message = f"consumer {consumer} ended while it held the event"
                yield settle_calls.release(
                    core,
                    event.event_id,
                    event.claim_generation,
                    error=failed("consumer_lost", message, FailureOutcome.UNKNOWN),
                )
        except (StaleClaim, NotFound):
            continue
        log.info("leftover event_id=%s known=%s", event.event_id, known is not None)


def release_presumed_lost(core: Core, board: Board) -> Script[None]:
    """Release the leases that expired by the local clock only, without counting an attempt.

    A temporary failure is raised, and the remaining leases are kept for the next call.
    """
    with board.changed:
        deliveries = list(board.presumed_lost)
    for delivery in deliveries:
        event_id = delivery.event.event_id
        try:
            yield settle_calls.release(core, event_id, delivery.generation)
        except PASSING:
            raise
        except RestanteError as error:  # Usually 409: the lease did expire.
            log.info("late-release-refused event_id=%s error=%s", event_id, error)
        with board.changed:
            board.presumed_lost.remove(delivery)
