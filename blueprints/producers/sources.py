"""Receive webhooks from providers such as GitHub at `POST /in/{source_id}`.

The provider's signature is the only authentication. Requests are not limited by address, because
a provider's addresses are shared with everyone else who uses that provider.
"""

from __future__ import annotations

from typing import Any, NamedTuple

import orjson
from flask import Blueprint, Response, request

from blueprints.api.admission import admit_caller, read_admitted
from blueprints.api.auth import public, requires
from blueprints.api.call import Affects, ApiResponse
from blueprints.api.middleware import record_published
from blueprints.api.parsing import media_type, read_content
from blueprints.api.problems import BodyTooLarge, MalformedJson, UnsupportedMediaType
from restante import errors
from restante.inbox.json_text import MAX_DEPTH, find_end
from restante.inbox.publishing.publication import serialize_published
from restante.instrumentation import EngineMetric, Measurement
from restante.sources.counts import Outcome
from restante.sources.manage import Source, load_receiving_source
from restante.sources.receive import SourceVerifier, load_verifier, receive_delivery
from restante.sources.schemes import Content, describe_delivery
from restante.storage.ids import Prefix, decode_id
from restante_server.extensions import app_state
from restante_server.fairness.semaphore import Owner

blueprint = Blueprint("sources", __name__)

_CAUSES: dict[type[errors.RestanteError], Outcome] = {
    errors.SourceSignatureInvalid: Outcome.BAD_SIGNATURE,
    BodyTooLarge: Outcome.TOO_LARGE,
    MalformedJson: Outcome.MALFORMED,
    UnsupportedMediaType: Outcome.MALFORMED,
    errors.ValidationFailed: Outcome.MALFORMED,
    errors.RecipientRefused: Outcome.NO_RECIPIENT,
    errors.InboxFull: Outcome.INBOX_FULL,
    errors.QuotaExceeded: Outcome.OVER_QUOTA,
}


class _SignedRequest(NamedTuple):
    """A request whose signature is valid."""

    verifier: SourceVerifier
    headers: dict[str, bytes]
    body: bytes

    def get_owner(self) -> Owner:
        return Owner(self.verifier.source.tenant_id, self.verifier.source.id)


@blueprint.post("/in/<source_id>", strict_slashes=False)
@requires(public("authenticated by the provider's signature"))
def receive_webhook(source_id: str) -> Response:
    """Publish a provider's delivery, and return 200 once it is committed."""
    if (raw_id := decode_id(Prefix.SOURCE, source_id)) is None:
        raise errors.NotFound
    try:
        signed = admit_caller(request, lambda: _verify(raw_id), _SignedRequest.get_owner)
        return ApiResponse(_receive(*signed)).to_flask()
    except errors.RestanteError as error:
        _count_refusal(raw_id, error)
        raise


def _verify(source_id: bytes) -> _SignedRequest:
    state = app_state()
    # Read the body first, so that a slow sender cannot keep an expired secret or timestamp valid.
    body = _read_body(state.settings.payload_limit_bytes)
    verifier = state.database.run(lambda s: load_verifier(s, state.source_secrets, source_id))
    # WSGI decodes headers as Latin-1, so this restores the bytes that were signed.
    headers = {name.lower(): text.encode("latin-1", "replace") for name, text in request.headers}
    verifier.verify(headers, body)
    return _SignedRequest(verifier, headers, body)


def _read_body(limit: int) -> bytes:
    """Read the body. A provider cannot send less, so the error gives advice to the operator."""
    try:
        return read_content(request, limit)
    except BodyTooLarge as error:
        raise BodyTooLarge(
            f"The delivery is larger than the limit of {limit:,} bytes. Raise "
            "RESTANTE_PAYLOAD_LIMIT_BYTES on the Restante server, then redeliver it.",
            **error.members,
        ) from None


def _receive(verifier: SourceVerifier, headers: dict[str, bytes], body: bytes) -> dict[str, Any]:
    source = verifier.source
    # Only now, so that forged requests cannot use up the tenant's rate or memory.
    app_state().tenant_limiter.count_request(source.tenant_id, verifier.quota_limits)
    read_admitted(lambda: body, len(body))
    delivery = describe_delivery(source.scheme, headers, _parse_body(body))
    outcome, events = app_state().database.run(
        lambda session: receive_delivery(session, source, delivery, body)
    )
    _announce(source, outcome)
    record_published(request, serialize_published(events))
    if delivery.challenge is not None:
        return {"challenge": delivery.challenge}
    return {"outcome": outcome, "event_ids": [event.public_id for event in events]}


def _parse_body(body: bytes) -> Content:
    """Parse a JSON object. The Content-Type is not signed, so it only improves the error."""
    try:
        content = orjson.loads(body)
    except orjson.JSONDecodeError as error:
        if media_type(request) == "application/x-www-form-urlencoded":
            raise UnsupportedMediaType(
                "The body is form-encoded, but it must be JSON. In the provider's webhook "
                "settings, choose the content type application/json."
            ) from None
        raise MalformedJson(f"The request body is not valid JSON: {error}.") from None
    if not isinstance(content, dict):
        raise MalformedJson(
            "The request body must be a JSON object, not an array or a single value."
        )
    if find_end(body.lstrip()) is None:
        raise MalformedJson(
            f"The request body is nested deeper than {MAX_DEPTH} levels. Reduce the nesting."
        )
    return content


def _count_refusal(source_id: bytes, error: errors.RestanteError) -> None:
    """Count an error that refuses a delivery. Others, such as a database outage, are not counted."""
    if (cause := _CAUSES.get(type(error))) is not None:
        state = app_state()
        source = state.database.run(lambda session: load_receiving_source(session, source_id))
        state.source_refusals.record(state.database, source.id, cause, str(error))
        _announce(source, cause)


def _announce(source: Source, outcome: Outcome) -> None:
    """Update the metric and the open console pages."""
    state = app_state()
    state.metrics.observe([Measurement(EngineMetric.SOURCE_DELIVERY, (outcome.value,))])
    topics = Affects.SOURCES + (Affects.EVENTS if outcome is Outcome.ACCEPTED else ())
    state.console_changes.record(source.tenant_id, topics)
