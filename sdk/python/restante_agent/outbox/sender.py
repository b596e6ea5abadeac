"""Publish outbox rows over HTTP, and decide whether an error is about the rows."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from restante_agent.auth.signing import KEYS_PATH
from restante_agent.auth.tokens import TOKEN_PATH
from restante_agent.client import Client
from restante_agent.errors import (
    ApiError,
    InboxFull,
    IntermediaryError,
    QuotaExceeded,
    RestanteError,
    UnexpectedResponse,
)
from restante_agent.messages import NO_RETRY, Request, Response, parse_json_body
from restante_agent.outbox.rows import Row
from restante_agent.protocol.calls.base import Call
from restante_agent.protocol.calls.publishing import EVENTS_PATH

READ_SECONDS = 30.0
_REFUSAL_STATUSES = (400, 403, 413, 422)
# Damage in transit, or a token that is older than a grant, can cause these refusals.
_WORTH_ONE_RETRY = ("bad-request", "digest-mismatch", "insufficient-scope")


def send_rows(client: Client, rows: Sequence[Row]) -> None:
    """Publish all of the rows in order, or none. Raises RestanteError unless the answer is 201."""
    content = b",".join([row.body for row in rows])
    if len(rows) > 1:  # A single row stays as it is, so that errors point into its publication.
        content = b'{"events":[%b]}' % content
    request = Request(method="POST", path=EVENTS_PATH, content=content, scope="granted")
    call = Call(request, partial(_check_response, sum(row.event_count for row in rows)))
    client = client.with_options(retry=NO_RETRY, read_seconds=READ_SECONDS)
    try:
        client.perform(call)
    except ApiError as error:
        if len(rows) > 1 or error.slug not in _WORTH_ONE_RETRY:
            raise
        client.forget_tokens()
        client.perform(call)


def is_refusal(error: ApiError) -> bool:
    """Return whether Restante itself has refused a publish request."""
    # Publishing may first request a token or a signing key. Their errors say nothing about rows.
    is_about_credentials = error.problem.instance.endswith((TOKEN_PATH, KEYS_PATH))
    return error.status in _REFUSAL_STATUSES and not is_about_credentials


def may_accept_fewer(error: RestanteError) -> bool:
    """Return whether a part of the rows may succeed where all of them together have failed."""
    if isinstance(error, IntermediaryError):
        return error.status == 413
    if isinstance(error, QuotaExceeded):
        return error.quota in ("pending_events", "stored_bytes")
    return isinstance(error, InboxFull) or (isinstance(error, ApiError) and is_refusal(error))


def _check_response(event_count: int, response: Response) -> None:
    events = parse_json_body(response).get("events")
    if not (
        response.status == 201
        and isinstance(events, list)
        and len(events) == event_count
        and all(isinstance(event, dict) and "event_id" in event for event in events)
    ):
        raise UnexpectedResponse(
            f"The response (HTTP {response.status}) does not list the {event_count} published "
            "events. Check that the URL is a Restante server."
        )
