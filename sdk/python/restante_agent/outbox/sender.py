"""Publish outbox rows over HTTP, and decide whether an error is about the rows."""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from functools import partial
from typing import Protocol, Self

from restante_agent._internal.http import Request, Response, parse_json_body
from restante_agent.auth.signing import KEYS_PATH
from restante_agent.auth.tokens import TOKEN_PATH
from restante_agent.errors import (
    ApiError,
    InboxFull,
    InsufficientScope,
    IntermediaryError,
    RestanteError,
    ServerError,
    TimedOut,
    UnexpectedResponse,
    Unreachable,
    ValidationFailed,
)
from restante_agent.outbox.rows import Row
from restante_agent.resources.base import Call
from restante_agent.resources.publishing import EVENTS_PATH

READ_SECONDS = 30.0
_REFUSAL_STATUSES = (400, 403, 413, 422)
_AMBIGUOUS_ERRORS = (UnexpectedResponse, ServerError, Unreachable)
"""Either an outage or a row's content can cause these errors."""
_EMPTY_PUBLICATION = (
    b'{"idempotency_key":"probe","project":"probe","recipients":["probe"],"type":"probe",'
    b'"payload":{}}'
)
_EMPTY_PROBE_COUNTS = (3, 4, 5)
"""Several probes rule out a flaky route. Their number varies, because a load balancer that takes
turns could otherwise send every attempt of a row to the same dead backend."""


class Publisher(Protocol):
    """The part of `Client` that a relay uses. The leak test wraps it to inject faults."""

    def with_options(self, *, max_retries: int, timeout: float) -> Self: ...
    def perform(self, call: Call[None]) -> None: ...
    def forget_tokens(self) -> None: ...


def send_rows(client: Publisher, rows: Sequence[Row]) -> None:
    """Publish all of the rows in order, or none. Raises RestanteError unless the answer is 201."""
    content = b",".join([row.body for row in rows])
    if len(rows) > 1:  # A single row stays as it is, so that errors point into its publication.
        content = b'{"events":[%b]}' % content
    event_count = sum(row.event_count for row in rows)
    try:
        _post(client, content, event_count)
    except ApiError as error:
        if len(rows) > 1 or not is_refusal(error) or isinstance(error, ValidationFailed):
            raise
        # Damage in transit, or a token that is older than a grant, can cause one refusal. It is
        # the row's fault only if it happens again, right after an empty probe has passed.
        client.forget_tokens()
        if isinstance(failure := _probe(client, _EMPTY_PUBLICATION), InsufficientScope):
            raise RestanteError(
                "The relay's agent or service may not publish in any project. Grant it the scope"
                " agent:PROJECT:publish or tenant:events:publish."
            ) from error
        if failure:
            raise RestanteError(f"A request without any row fails too. {failure}") from error
        _post(client, content, event_count)


def is_row_at_fault(client: Publisher, row: Row, error: RestanteError) -> bool:
    """Find out whether a row's content has caused `error`, as opposed to an outage.

    The evidence comes from probes: publish requests that Restante rejects before it stores
    anything. The row is at fault if empty probes reach Restante, and a probe with the row's content
    then does not. A server that answers but cannot store events rejects both kinds of
    probe, so it counts as an outage too.
    """
    if not isinstance(error, _AMBIGUOUS_ERRORS):
        return False
    # A slow network times out on every large request, so the probes must be as large as the row.
    is_timeout = isinstance(error, TimedOut) or get_status(error) == 408
    empty = _EMPTY_PUBLICATION.rjust(len(row.body) if is_timeout else 0)
    if any(_probe(client, empty) for _ in range(secrets.choice(_EMPTY_PROBE_COUNTS))):
        return False
    return isinstance(_probe(client, row.body), _AMBIGUOUS_ERRORS)


def get_status(error: RestanteError) -> int:
    """Return the HTTP status of an error, or 0 if it has none."""
    return error.status if isinstance(error, ApiError | IntermediaryError) else 0


def _probe(client: Publisher, publication: bytes) -> RestanteError | None:
    """Send a publication with an unknown field. Return the error, unless it fails validation."""
    try:
        _post(client, publication.rstrip()[:-1] + b',"outbox_probe":true}', event_count=1)
    except RestanteError as error:
        if not (is_refusal(error) and isinstance(error, ValidationFailed)):
            return error
    return None


def _post(client: Publisher, content: bytes, event_count: int) -> None:
    request = Request(method="POST", path=EVENTS_PATH, content=content, scope="granted")
    client = client.with_options(max_retries=0, timeout=READ_SECONDS)
    client.perform(Call(request, partial(_check_response, event_count)))


def is_refusal(error: RestanteError) -> bool:
    """Return whether Restante itself has refused a publish request."""
    if not isinstance(error, ApiError):
        return False
    # Publishing may first request a token or a signing key. Their errors say nothing about rows.
    is_about_credentials = error.problem.instance.endswith((TOKEN_PATH, KEYS_PATH))
    return error.status in _REFUSAL_STATUSES and not is_about_credentials


def may_accept_fewer(error: RestanteError) -> bool:
    """Return whether a part of the rows may succeed where all of them together have failed."""
    return isinstance(error, InboxFull | IntermediaryError) or is_refusal(error)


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
