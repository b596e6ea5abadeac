"""Sign and send one request to a callback's URL, and read the response."""

from __future__ import annotations

import logging
from collections.abc import Callable
from datetime import timedelta

from restante.callbacks.delivery.outcome_header import ENVELOPE_BYTES, OUTCOME_HEADER, OutcomeReader
from restante.callbacks.delivery.reply import Reply, parse_retry_after
from restante.callbacks.delivery.signing import Message, build_signed_headers
from restante.callbacks.headers import hide_values
from restante.callbacks.registration.challenger import classify_egress_error, describe_egress_error
from restante.egress.client import Egress, LargerBody
from restante.egress.errors import CallFailed, EgressRefused
from restante.egress.url import parse_url
from restante.inbox.leasing.settle import Ack
from restante.models.callbacks import Callback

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
    keep_alive: bool = False,
) -> Reply:
    """Post a message and return the reply, also of a network failure. No transaction may be open.

    Args:
        before_send: Called after opening a connection. If it raises an error, nothing is sent.
        reader: Reads the handler's outcome. It is None if the message carries no event.
        keep_alive: Share connections with the callback's other deliveries.
    """
    started, headers = egress.clock(), dict[str, str]()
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
            keep_for=hook.id if keep_alive else None,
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
        was_sent = isinstance(error, CallFailed) and error.was_sent
        cause = classify_egress_error(error)
        return Reply(None, egress.clock() - started, cause, was_sent, request_headers=headers)
    text = hide_values(
        response.body.decode(errors="replace"),
        message.gateway_headers,
        is_cut_off=response.truncated,
    )
    reported = reader.read(response) if reader and OUTCOME_HEADER in response.headers else None
    if reported and isinstance(reported.settlement, Ack) and not response.ok:
        reported = None  # An error status never completes an event.
    answered_at = message.now + timedelta(seconds=response.seconds)
    return Reply(
        response.status,
        response.seconds,
        retry_after_seconds=parse_retry_after(response.headers.get("retry-after", ""), answered_at),
        request_headers=headers,
        body=text.encode()[:KEPT_BODY_BYTES],
        has_outcome_header=OUTCOME_HEADER in response.headers,
        reports_outage=response.headers.get(OUTCOME_HEADER) == "outage",
        reported=reported,
    )
