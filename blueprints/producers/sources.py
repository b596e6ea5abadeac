"""Receive webhooks from providers such as GitHub at `POST /in/{source_id}`.

The provider's signature or token is the only authentication. Requests are not limited by address,
because a provider's addresses are shared with everyone else who uses that provider.
"""

from __future__ import annotations

from itertools import chain
from typing import Any, NamedTuple

from flask import Blueprint, Response, request

from blueprints.api_common import ApiResponse
from blueprints.api_common.admission import admit_caller, admit_pieces, read_admitted
from blueprints.api_common.auth import public, requires
from blueprints.api_common.middleware import record_published
from blueprints.api_common.parsing import iter_content
from blueprints.api_common.problems import BodyTooLarge, MalformedJson
from restante import errors
from restante.ids import Prefix, parse_id
from restante.inbox.events.publication import serialize_published
from restante.instrumentation import EngineMetric, Measurement
from restante.models.sources import Outcome
from restante.semaphore import Owner
from restante.sources.body import (
    END_BYTES,
    FORM_PREFIX,
    MAX_BODY_BYTES,
    START_BYTES,
    DeliveryBody,
    unwrap_form,
)
from restante.sources.delivery import describe_delivery
from restante.sources.manage import load_receiving_source
from restante.sources.places import Headers
from restante.sources.providers import PROVIDERS
from restante.sources.receive import SourceVerifier, load_verifier, receive_delivery
from restante_server.extensions import app_state
from restante_server.fairness.scheduler import pace, release_permit

blueprint = Blueprint("sources", __name__)

_CAUSES: dict[type[errors.RestanteError], Outcome] = {
    errors.SourceSignatureInvalid: Outcome.BAD_SIGNATURE,
    BodyTooLarge: Outcome.TOO_LARGE,
    MalformedJson: Outcome.MALFORMED,
    errors.RecipientRefused: Outcome.NO_RECIPIENT,
    errors.InboxFull: Outcome.INBOX_FULL,
}


class _VerifiedRequest(NamedTuple):
    """A request whose signature or token is valid."""

    verifier: SourceVerifier
    headers: Headers
    body: DeliveryBody
    signed: bool

    def get_owner(self) -> Owner:
        return Owner(self.verifier.source.tenant_id, self.verifier.source.id)


@blueprint.post("/in/<source_id>", strict_slashes=False)
@requires(public("authenticated by the provider's signature"))
def receive_webhook(source_id: str) -> Response:
    """Publish a provider's delivery, and return 200 once it is committed."""
    raw_id = parse_id(Prefix.SOURCE, source_id)
    try:
        verified = admit_caller(request, lambda: _verify(raw_id), _VerifiedRequest.get_owner)
        return ApiResponse(_receive(verified)).to_flask()
    except errors.RestanteError as error:
        _count_refusal(raw_id, error)
        raise


def _verify(source_id: bytes) -> _VerifiedRequest:
    def load() -> SourceVerifier:
        return state.database.run(lambda s: load_verifier(s, state.source_secrets, source_id))

    state = app_state()
    limit = state.settings.payload_limit_bytes
    is_form = request.mimetype == "application/x-www-form-urlencoded"
    largest = 3 * limit + len(FORM_PREFIX) if is_form else limit  # A form encodes a byte as %XX.
    kept = START_BYTES if (request.content_length or 0) > largest else max(START_BYTES, largest)
    # Only our own gunicorn worker has this method.
    if stream_body := getattr(request.environ.get("gunicorn.socket"), "stream_body", None):
        stream_body(kept + END_BYTES)
    pieces = iter_content(request, MAX_BODY_BYTES, kept + 1, END_BYTES)
    # WSGI decodes headers as Latin-1, so this restores the bytes that were signed.
    headers = {name.lower(): text.encode("latin-1", "replace") for name, text in request.headers}
    if request.content_length is None or request.content_length > END_BYTES:
        load().start_check(headers)  # Reject early. A small body costs less than this extra lookup.
        release_permit()
    start, verifier = next(pieces, b""), load()
    check = verifier.start_check(headers)
    rest = admit_pieces(pieces, source_id) if len(start) > kept else ()
    is_wrapped = PROVIDERS[verifier.source.scheme].signs_form_field and start.startswith(
        FORM_PREFIX
    )
    signed = unwrap_form(start, rest) if is_wrapped else chain([start], rest)
    body = DeliveryBody(next(signed), limit, pace, is_form=is_form)
    check.update(body.start)
    for piece in signed:
        check.update(piece)
        body.append(piece)
    if len(start) > kept:
        verifier = load()  # A slow sender must not keep an expired secret or timestamp valid.
    return _VerifiedRequest(verifier, headers, body, check.verify(verifier.keys, verifier.now))


def _receive(verified: _VerifiedRequest) -> dict[str, Any]:
    source, body = verified.verifier.source, verified.body
    # Only now, so that forged requests cannot use up the tenant's memory.
    read_admitted(lambda: body.start, len(body.start))
    delivery = describe_delivery(source, verified.headers, body, signed=verified.signed)
    outcome, events = app_state().database.run(
        lambda session: receive_delivery(session, source, delivery, body), delivery=True
    )
    _count_delivery(outcome)
    record_published(request, serialize_published(events))
    if delivery.challenge is not None:
        return {"challenge": delivery.challenge}
    return {"outcome": outcome, "event_ids": [event.public_id for event in events]}


def _count_refusal(source_id: bytes, error: errors.RestanteError) -> None:
    """Count an error that refuses a delivery. Others, such as a database outage, are not counted."""
    if (cause := _CAUSES.get(type(error))) is not None:
        state = app_state()
        source = state.database.run(lambda session: load_receiving_source(session, source_id))
        state.source_refusals.record(state.database, source.id, cause, str(error))
        _count_delivery(cause)


def _count_delivery(outcome: Outcome) -> None:
    app_state().metrics.observe([Measurement(EngineMetric.SOURCE_DELIVERY, (outcome.value,))])
