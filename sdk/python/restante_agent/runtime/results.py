"""Results that cannot be stored. Their event is rejected, so that it never looks like a success."""

from __future__ import annotations

import logging
from typing import Any

from restante_agent import jsontext
from restante_agent.errors import (
    REFUSED,
    ApiError,
    PayloadTooLarge,
    RestanteError,
    ValidationFailed,
)
from restante_agent.json_value import to_json_value
from restante_agent.model.settle import Ack, Acked, Reject
from restante_agent.runtime.script import Script
from restante_agent.wire import settle_calls
from restante_agent.wire.core import Core

log = logging.getLogger("restante_agent")

REASON_LIMIT = 2_000
TRUNCATED = "[truncated]"


def make_reject(reason: str) -> Reject:
    """Return a Reject that the server accepts. A reason that is too long is cut, and says so."""
    reason = reason.encode(errors="replace").decode()
    if len(reason) > REASON_LIMIT:
        reason = reason[: REASON_LIMIT - len(TRUNCATED)] + TRUNCATED
    return Reject(reason)


def make_ack(event_id: str, result: Any) -> Ack | Reject:
    """Return an Ack with `result` as plain JSON, or a Reject if it cannot be serialised."""
    try:
        return Ack(to_json_value(result, "result"))
    except ValueError as error:
        return reject_result(event_id, "result_invalid", error)


def reject_result(event_id: str, code: str, cause: object) -> Reject:
    """Log why a result cannot be stored, and return a Reject whose reason starts with `code`."""
    reject = make_reject(f"{code}: {cause}")
    log.warning("result-rejected event_id=%s reason=%s", event_id, reject.reason)
    return reject


def reject_refused_result(event_id: str, result: Any, error: ApiError) -> Reject:
    """Return the Reject for a result that the server refused with `error`."""
    code = "result_too_large" if isinstance(error, PayloadTooLarge) else "result_invalid"
    if error.member("limit_bytes") is None or error.member("pointer") is not None:
        return reject_result(event_id, code, error)
    # The server refused the body unparsed, and named a limit that is not the result's.
    cause = (
        f"The result has {len(jsontext.dumps(result))} bytes, which exceeds the server's payload"
        " limit (256 KiB by default). Send a smaller result, or store it elsewhere and send its URL."
    )
    return reject_result(event_id, code, cause)


def is_ack_result_at_fault(result: Any, error: RestanteError) -> bool:
    """Return whether the server refused an ack because of its result."""
    if isinstance(error, ValidationFailed):
        return any(str(detail.get("pointer")).startswith("/result") for detail in error.errors)
    return result is not None and isinstance(error, REFUSED)


def is_turn_result_at_fault(result: Any, error: ApiError) -> bool:
    """Return whether the server refused a turn because of its result, not another part."""
    if result is None:
        return False
    details = error.errors if isinstance(error, ValidationFailed) else [error.problem.members]
    if any(str(detail.get("pointer")).startswith("/ack/0/result") for detail in details):
        return True
    limit = error.member("limit_bytes")  # A body that is too large is refused unparsed.
    return isinstance(limit, int) and len(jsontext.dumps(result)) > limit


def ack_or_reject(
    core: Core, event_id: str, generation: int, result: Any
) -> Script[Acked | Reject]:
    """Acknowledge an event with `result`, or reject the event if the result cannot be stored.

    Returns:
        The response to the ack, or the Reject that was sent instead.

    """
    verb = make_ack(event_id, result)
    if isinstance(verb, Ack):
        try:
            acked: Acked = yield settle_calls.ack(core, event_id, generation, result=verb.result)
        except REFUSED as error:
            if not is_ack_result_at_fault(verb.result, error):
                raise
            verb = reject_refused_result(event_id, verb.result, error)
        else:
            return acked
    yield settle_calls.reject(core, event_id, generation, reason=verb.reason)
    return verb
