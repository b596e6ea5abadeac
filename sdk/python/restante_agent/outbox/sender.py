"""Turn outbox rows into JSON, publish them, and decide whether an error is about the rows.

A publication is never re-encoded.
"""

from __future__ import annotations

import hashlib
import json
import re
import secrets
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol, Self

from restante_agent import errors
from restante_agent._internal.http import Request, Response, parse_json_body
from restante_agent.auth.tokens import TOKEN_PATH
from restante_agent.resources.base import Call
from restante_agent.resources.publishing import EVENTS_PATH

_DECODER = json.JSONDecoder(parse_int=float)  # `int` rejects numbers with very many digits.
_SEPARATORS = re.compile(r"[ \t\r\n,:]*")


@dataclass(slots=True)
class Row:
    """An unsent row whose publication is a JSON object.

    Attributes:
        body: The publication as it was stored, with the row's key as its `idempotency_key`.
        fields: The parsed publication. The server has not validated it.

    """

    id: int
    key: str
    body: bytes
    fields: dict[str, Any]

    @property
    def event_count(self) -> int:
        """The number of events that the server creates for the row."""
        recipients = self.fields.get("recipients")
        return len(recipients) if isinstance(recipients, list) else 1

    @property
    def ordering_hash(self) -> str | None:
        """The hash of the ordering key, or None if the row has none."""
        key = self.fields.get("ordering_key")
        return _hash(key) if isinstance(key, str) else None

    @property
    def side_queue(self) -> str:
        """The name of the queue in which the row waits if one of its inboxes is full."""
        # An inbox has one limit for scheduled events and another for pending events.
        is_scheduled = bool(self.fields.get("available_at") or self.fields.get("delay_seconds"))
        recipients = self.fields.get("recipients")
        names = [r for r in recipients if isinstance(r, str)] if type(recipients) is list else []
        return _hash(repr((is_scheduled, sorted(names))))


def parse_row(row_id: int, key: bytes, publication: bytes) -> Row:
    """Check that a publication is one JSON object, and add the row's key to it.

    The check keeps a row from changing the structure of the batch that contains it.

    Raises:
        ApiError: The row is not one publication. The server has the same error for such a body.

    """
    try:
        key_text, text = key.decode(), publication.decode()
        fields = _DECODER.decode(text)
    except ValueError as error:
        raise _build_malformed_error(f"The row is not valid JSON in UTF-8: {error}.") from None
    except RecursionError:
        raise _build_malformed_error("The publication is nested too deeply.") from None
    if not isinstance(fields, dict):
        raise _build_malformed_error("The publication must be a JSON object.")
    if "events" in fields:
        detail = "The publication has the field `events`. Insert one row for each publication."
        raise errors.ValidationFailed(
            errors.Problem(slug="validation-error", status=422, detail=detail)
        )
    quoted_key, start = json.dumps(key_text), text.index("{") + 1
    if "idempotency_key" in fields:
        text = _replace_key(text, start, quoted_key)
    else:
        text = f'{text[:start]}"idempotency_key":{quoted_key}{"," if fields else ""}{text[start:]}'
    return Row(row_id, key_text, text.encode(), fields)


def _replace_key(text: str, offset: int, quoted_key: str) -> str:
    """Replace the value of `idempotency_key` in a valid object whose members start at `offset`."""
    while True:
        name, offset = _DECODER.raw_decode(text, _skip_separators(text, offset))
        start = _skip_separators(text, offset)
        _, offset = _DECODER.raw_decode(text, start)
        if name == "idempotency_key":  # If it occurs again, the server rejects the row.
            return text[:start] + quoted_key + text[offset:]


def _skip_separators(text: str, offset: int) -> int:
    match = _SEPARATORS.match(text, offset)
    return match.end() if match else offset


def _build_malformed_error(detail: str) -> errors.ApiError:
    return errors.BadRequest(errors.Problem(slug="malformed-json", status=400, detail=detail))


def _hash(text: str) -> str:
    return hashlib.blake2b(text.encode(errors="surrogatepass"), digest_size=16).hexdigest()


READ_SECONDS = 30.0
_REFUSAL_STATUSES = (400, 403, 413, 422)
_AMBIGUOUS_ERRORS = (errors.UnexpectedResponse, errors.ServerError, errors.Unreachable)
"""Either an outage or a row's content can cause these errors."""
_EMPTY_PUBLICATION = (
    b'{"idempotency_key":"probe","recipients":["probe"],"type":"probe","payload":{}}'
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
    except errors.ApiError as error:
        if len(rows) > 1 or not is_refusal(error) or isinstance(error, errors.ValidationFailed):
            raise
        # Damage in transit, or a token that is older than a grant, can cause one refusal. It is
        # the row's fault only if it happens again, right after an empty probe has passed.
        client.forget_tokens()
        if isinstance(failure := _probe(client, _EMPTY_PUBLICATION), errors.InsufficientScope):
            raise errors.RestanteError(
                "The relay's agent or service may not publish in any project. Grant it the scope"
                " agent:PROJECT:publish, with `restante service grant` or `restante agent grant`."
            ) from error
        if failure:
            raise errors.RestanteError(f"A request without any row fails too. {failure}") from error
        _post(client, content, event_count)


def is_row_at_fault(client: Publisher, row: Row, error: errors.RestanteError) -> bool:
    """Find out whether a row's content has caused `error`, as opposed to an outage.

    The evidence comes from probes: publish requests that Restante rejects before it stores
    anything. The row is at fault if empty probes reach Restante, and a probe with the row's content
    then does not. A server that answers but cannot store events rejects both kinds of
    probe, so it counts as an outage too.
    """
    if not isinstance(error, _AMBIGUOUS_ERRORS):
        return False
    # A slow network times out on every large request, so the probes must be as large as the row.
    is_timeout = isinstance(error, errors.TimedOut) or get_status(error) == 408
    empty = _EMPTY_PUBLICATION.rjust(len(row.body) if is_timeout else 0)
    if any(_probe(client, empty) for _ in range(secrets.choice(_EMPTY_PROBE_COUNTS))):
        return False
    return isinstance(_probe(client, row.body), _AMBIGUOUS_ERRORS)


def get_status(error: errors.RestanteError) -> int:
    """Return the HTTP status of an error, or 0 if it has none."""
    return error.status if isinstance(error, errors.ApiError | errors.IntermediaryError) else 0


def _probe(client: Publisher, publication: bytes) -> errors.RestanteError | None:
    """Send a publication with an unknown field. Return the error, unless it fails validation."""
    try:
        _post(client, publication.rstrip()[:-1] + b',"outbox_probe":true}', event_count=1)
    except errors.RestanteError as error:
        if not (is_refusal(error) and isinstance(error, errors.ValidationFailed)):
            return error
    return None


def _post(client: Publisher, content: bytes, event_count: int) -> None:
    request = Request(method="POST", path=EVENTS_PATH, content=content)
    client = client.with_options(max_retries=0, timeout=READ_SECONDS)
    client.perform(Call(request, partial(_check_response, event_count)))


def is_refusal(error: errors.RestanteError) -> bool:
    """Return whether Restante itself has refused a publish request."""
    if not isinstance(error, errors.ApiError):
        return False
    # Publishing may first request a token. Its errors say nothing about rows.
    is_about_credentials = error.problem.instance.endswith(TOKEN_PATH)
    return error.status in _REFUSAL_STATUSES and not is_about_credentials


def may_accept_fewer(error: errors.RestanteError) -> bool:
    """Return whether a part of the rows may succeed where all of them together have failed."""
    return isinstance(error, errors.InboxFull | errors.IntermediaryError) or is_refusal(error)


def _check_response(event_count: int, response: Response) -> None:
    events = parse_json_body(response).get("events")
    if not (
        response.status == 201
        and isinstance(events, list)
        and len(events) == event_count
        and all(isinstance(event, dict) and "event_id" in event for event in events)
    ):
        raise errors.UnexpectedResponse(
            f"The response (HTTP {response.status}) does not list the {event_count} published "
            "events. Check that the URL is a Restante server."
        )
