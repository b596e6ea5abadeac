"""Sign and send one request to a callback's URL, and classify the response."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable

from restante.callbacks import delivery
from restante.callbacks.challenger import classify_egress_error, describe_egress_error
from restante.callbacks.signing import Message, build_signed_headers
from restante.egress.client import Egress
from restante.egress.errors import CallFailed, EgressRefused
from restante.egress.url import parse_url
from restante.models.callbacks import Callback, DeliveryOutcome, NetworkCause

log = logging.getLogger("restante.callbacks")

DELIVERY_TIMEOUT_SECONDS = 10.0


def send_signed(
    egress: Egress,
    hook: Callback,
    message: Message,
    *,
    before_send: Callable[[], None],
    carries_event: bool = False,
    traceparent: str | None = None,
    clock: Callable[[], float] = time.monotonic,
) -> delivery.DeliveryResult:
    """Post a message and return the result, also of a network failure. No transaction may be open.

    Args:
        before_send: Called after connecting. If it raises an error, nothing is sent.
        carries_event: Whether the receiver can reject the message as an invalid event.
    """
    started, headers = clock(), dict[str, str]()
    try:
        headers = build_signed_headers(
            parse_url(hook.url),
            message.body,
            message_id=message.message_id,
            signer=message.signer,
            now=message.now,
        )
        if traceparent is not None:
            headers["traceparent"] = traceparent
        response = egress.send(
            "POST",
            hook.url,
            headers=headers,
            body=message.body,
            total_seconds=DELIVERY_TIMEOUT_SECONDS,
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
    return delivery.DeliveryResult(
        delivery.classify_status(response.status, carried_event=carries_event),
        response.status,
        response.seconds,
        delivery.parse_retry_after(response, message.now),
        request_headers=headers,
        response_body=response.body,
        reports_outage=response.headers.get("restante-outcome") == "outage",
    )
