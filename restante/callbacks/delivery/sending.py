"""Sign and send one request to a callback's URL, and classify the response."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from dataclasses import replace

from restante.callbacks.delivery import messages as delivery
from restante.callbacks.delivery.outcomes import ENVELOPE_BYTES, OUTCOME_HEADER, OutcomeReader
from restante.callbacks.delivery.signing import Message, build_signed_headers
from restante.callbacks.headers import hide_values
from restante.callbacks.registration.challenger import classify_egress_error, describe_egress_error
from restante.egress.client import Egress, EgressResponse, LargerBody
from restante.egress.errors import CallFailed, EgressRefused
from restante.egress.url import parse_url
from restante.inbox.leasing.settle import Ack, Release
from restante.models.callbacks import Callback, DeliveryOutcome, NetworkCause

log = logging.getLogger("restante.callbacks")

KEPT_BODY_BYTES = 4 * 1024


def send_signed(
    egress: Egress,
    hook: Callback,
    message: Message,
    *,
    before_send: Callable[[], None],
    reader: OutcomeReader | None = None,
    traceparent: str | None = None,
    clock: Callable[[], float] = time.monotonic,
) -> delivery.DeliveryResult:
    """Post a message and return the result, also of a network failure. No transaction may be open.

    Args:
        before_send: Called after connecting. If it raises an error, nothing is sent.
        reader: Reads the handler's outcome. It is None if the message carries no event.
    """
    started, headers = clock(), dict[str, str]()
    larger_body = None
    if reader is not None:
        larger_body = LargerBody(OUTCOME_HEADER, reader.max_result_bytes + ENVELOPE_BYTES)
    try:
        headers = build_signed_headers(
            parse_url(hook.url),
            message.body,
            message_id=message.message_id,
            signer=message.signer,
            now=message.now,
        )
        headers |= {"Restante-Timeout": str(message.timeout_seconds), **message.gateway_headers}
        if traceparent is not None:
            headers["traceparent"] = traceparent
        response = egress.send(
            "POST",
            hook.url,
            headers=headers,
            body=message.body,
            response_seconds=message.timeout_seconds,
            group=message.group,
            larger_body=larger_body,
            before_send=before_send,
            tenant_id=hook.tenant_id,
        )
    except (EgressRefused, CallFailed) as error:
        log.info(
            "A callback delivery failed.",
            extra={
                "tag": "callback_failed",
                "callback": hook.public_id,
                "detail": describe_egress_error(error),
            },
        )
        cause = classify_egress_error(error)
        is_blocked = cause is NetworkCause.BLOCKED
        outcome = DeliveryOutcome.BLOCKED if is_blocked else DeliveryOutcome.FAILED
        return delivery.DeliveryResult(
            outcome, None, clock() - started, cause=cause, request_headers=headers
        )
    text = hide_values(
        response.body.decode(errors="replace"),
        message.gateway_headers,
        is_cut_off=response.truncated,
    )
    result = delivery.DeliveryResult(
        delivery.classify_status(response.status, carried_event=reader is not None),
        response.status,
        response.seconds,
        delivery.parse_retry_after(response, message.now),
        request_headers=headers,
        response_body=text.encode()[:KEPT_BODY_BYTES],
        reports_outage=response.headers.get(OUTCOME_HEADER) == "outage",
    )
    if not result.is_unanswered:
        message.group.answered_at = egress.clock()
    return result if reader is None else _add_handler_outcome(result, response, reader)


def _add_handler_outcome(
    result: delivery.DeliveryResult, response: EgressResponse, reader: OutcomeReader
) -> delivery.DeliveryResult:
    """Add the outcome that the response reports. An error status never completes an event."""
    if OUTCOME_HEADER not in response.headers:
        return result
    if result.outcome in (DeliveryOutcome.ACCEPTED, DeliveryOutcome.GONE):
        return result
    reported = reader.read(response)
    match reported.settlement:
        case Release(outage=str()):
            outcome = DeliveryOutcome.FAILED
        case _ if result.reports_outage:  # An outage needs no valid body.
            return replace(result, outcome=DeliveryOutcome.FAILED)
        case Ack() if not response.ok:
            return result
        case Ack():
            outcome = DeliveryOutcome.DELIVERED
        case Release(error=None):
            outcome = DeliveryOutcome.RELEASED
        case _:
            outcome = DeliveryOutcome.REFUSED
    return replace(result, outcome=outcome, reported=reported)
