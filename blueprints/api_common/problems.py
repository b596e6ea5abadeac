"""Render errors as problem details (RFC 9457).

`PROBLEM_TYPES` maps each error class to its slug, status and title, and `problem_response` renders
it. `render_raw_problem` serves requests that gunicorn rejects before they reach Flask. The
docstring of each error class here is also its default message.
"""

from __future__ import annotations

import logging
import random
import uuid
from collections.abc import Mapping
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any
from urllib.parse import quote

import orjson
from flask import Flask, Request, Response, request
from werkzeug.exceptions import HTTPException, MethodNotAllowed, RequestEntityTooLarge

from blueprints.api_common.auth import audit_denial, build_bearer_challenge, has_query
from blueprints.api_common.call import NO_STORE, request_id
from blueprints.api_common.problem_texts import PROBLEM_TEXTS, ProblemText
from restante import errors
from restante.auth.signatures import errors as signature_errors
from restante.auth.signatures.errors import SignatureError
from restante.auth.signatures.verify import accept_signature
from restante.errors import RestanteError
from restante.permissions.principal import ProtocolDisabled
from restante.permissions.roles import PermissionDenied
from restante.storage.failures import is_database_refusal
from restante.storage.faults import build_refusal_error

# The pages about signature and digest problems are generated from the errors' docstrings.

_SIGN_AGAIN_REMEDY = (
    "Sign the request again with a new nonce, and retry. Keep the same `Idempotency-Key`, "
    "`claim_id` or `claim_generation`. The `Accept-Signature` response header lists the "
    "components that the signature must cover."
)
_TOKEN_KEY_REMEDY = (
    "Sign the request with the `signing_key_id` and `signing_key` that `POST /oauth/token` returned "
    "with its access token, and retry. Each token has its own key."
)
_UNKNOWN_PATH_DETAIL = (
    "The server has nothing at this path. /llms.txt shows the main requests and links to the "
    "guides. /api/v1/openapi.json describes every endpoint, but is very long."
)
_SIGNING_GUIDES = (
    "/llms.txt has a script that signs with curl, and "
    "/docs/reference/http-api.md#request-signing has the rules."
)
_REMEDIES: dict[type[RestanteError], str] = {
    signature_errors.SignatureMissing: _TOKEN_KEY_REMEDY,
    signature_errors.SignatureUnknownKey: _TOKEN_KEY_REMEDY,
    signature_errors.SignatureNotYetValid: (
        "Correct the clock of the machine that signs requests, then sign the request again."
    ),
    signature_errors.SignatureExpired: (
        "Sign the request again. If it still fails, correct the clock of the machine that signs it."
    ),
}
_DIGEST_REMEDY = (
    "Compute `Content-Digest` from the exact bytes of the body, with `sha-256` or `sha-512`."
)

SIGNATURE_SLUGS: dict[type[RestanteError], str] = {
    signature_errors.SignatureMissing: "signature-missing",
    signature_errors.SignatureMalformed: "signature-malformed",
    signature_errors.SignatureComponentMissing: "signature-component-missing",
    signature_errors.SignatureComponentInvalid: "signature-component-invalid",
    signature_errors.SignatureParamMissing: "signature-param-missing",
    signature_errors.SignatureExpired: "signature-expired",
    signature_errors.SignatureNotYetValid: "signature-not-yet-valid",
    signature_errors.SignatureWindowInvalid: "signature-window-invalid",
    signature_errors.SignatureWindowTooLong: "signature-window-too-long",
    signature_errors.SignatureUnknownKey: "signature-unknown-key",
    signature_errors.SignatureAlgMismatch: "signature-alg-mismatch",
    signature_errors.SignatureNonceInvalid: "signature-nonce-invalid",
    signature_errors.SignatureNonceReplayed: "signature-nonce-replayed",
    signature_errors.SignatureAmbiguous: "signature-ambiguous",
    signature_errors.SignatureInvalid: "signature-invalid",
}
DIGEST_SLUGS: dict[type[RestanteError], str] = {
    signature_errors.DigestMismatch: "digest-mismatch",
    signature_errors.DigestMalformed: "digest-malformed",
    signature_errors.DigestInvalid: "digest-invalid",
    signature_errors.DigestUnsupported: "digest-unsupported",
}


log = logging.getLogger("restante.http")
MEDIA_TYPE = "application/problem+json"


class MalformedJson(errors.RestanteError):
    """The request body is not a valid JSON object."""


class UnreadableRequest(errors.RestanteError):
    """The request is not valid HTTP (RFC 9112). Check its request line, headers and body length."""


class UriTooLong(UnreadableRequest):
    """The request line is longer than 4,094 bytes. Use a shorter URL."""


class HeadersTooLarge(UnreadableRequest):
    """The request has too many headers, or a header is too long. Remove unneeded headers."""


class UnknownTransferCoding(UnreadableRequest):
    """The Transfer-Encoding is not supported. Use chunked, or send a Content-Length header."""


class UnsupportedMediaType(errors.RestanteError):
    """Send the body as UTF-8 JSON, with the header Content-Type: application/json."""


class BodyTooLarge(errors.PayloadTooLarge):
    """The request body is too large. Send less data in one request."""


class UnsupportedMethod(errors.RestanteError):
    """This URL does not support the method. The Allow header lists the supported methods."""


class InternalError(errors.RestanteError):
    """An unexpected server error occurred. Retry, and report the request_id if the error persists."""


@dataclass(frozen=True, slots=True)
class ProblemType:
    """A type of problem, documented at /problems/<slug>."""

    slug: str
    status: int
    title: str

    @property
    def type(self) -> str:
        """The URI reference that identifies the problem type."""
        return f"/problems/{self.slug}"


PROBLEM_TYPES: dict[type[errors.RestanteError], ProblemType] = {
    MalformedJson: ProblemType("malformed-json", 400, "Malformed JSON"),
    UnreadableRequest: ProblemType("bad-request", 400, "Malformed HTTP request"),
    UriTooLong: ProblemType("uri-too-long", 414, "URL too long"),
    HeadersTooLarge: ProblemType("header-fields-too-large", 431, "Request headers too large"),
    UnknownTransferCoding: ProblemType(
        "transfer-coding-unknown", 501, "Unsupported transfer encoding"
    ),
    errors.AmbiguousCredentials: ProblemType("ambiguous-credentials", 400, "Ambiguous credentials"),
    errors.PageTokenInvalid: ProblemType("page-token-invalid", 400, "Invalid page token"),
    errors.Unauthenticated: ProblemType("unauthenticated", 401, "Authentication required"),
    errors.SourceSignatureInvalid: ProblemType(
        "webhook-signature-invalid", 401, "Invalid webhook signature"
    ),
    errors.InsufficientScope: ProblemType("insufficient-scope", 403, "Insufficient scope"),
    errors.NotFound: ProblemType("not-found", 404, "Not found"),
    PermissionDenied: ProblemType("right-missing", 403, "Permission denied"),
    ProtocolDisabled: ProblemType("protocol-disabled", 403, "Protocol turned off"),
    UnsupportedMethod: ProblemType("method-not-allowed", 405, "Method not allowed"),
    errors.LimitReached: ProblemType("limit-reached", 409, "Limit reached"),
    errors.TooManyKeys: ProblemType("too-many-keys", 409, "Too many keys"),
    errors.StaleClaim: ProblemType("stale-claim", 409, "Stale claim"),
    errors.EventFinal: ProblemType("event-final", 409, "Event already finished"),
    errors.RepublishRefused: ProblemType("republish-refused", 409, "Event cannot be republished"),
    errors.IdempotencyInFlight: ProblemType(
        "idempotency-in-flight", 409, "Original request still in progress"
    ),
    errors.CallbackConflict: ProblemType("callback-conflict", 409, "Callback conflict"),
    errors.ScheduleExists: ProblemType("schedule-exists", 409, "Schedule already exists"),
    errors.TurnConflict: ProblemType("turn-conflict", 409, "Turn failed"),
    errors.CursorGone: ProblemType("cursor-gone", 410, "Cursor no longer valid"),
    errors.VersionConflict: ProblemType("version-conflict", 412, "Version conflict"),
    BodyTooLarge: ProblemType("payload-too-large", 413, "Payload too large"),
    errors.PayloadTooLarge: ProblemType("payload-too-large", 413, "Payload too large"),
    UnsupportedMediaType: ProblemType("unsupported-media-type", 415, "Unsupported media type"),
    errors.ValidationFailed: ProblemType("validation-error", 422, "Validation failed"),
    errors.RecipientRefused: ProblemType("recipient-refused", 422, "Invalid recipient"),
    errors.CallbackRefused: ProblemType("callback-refused", 422, "Callback URL not allowed"),
    errors.ChallengeFailed: ProblemType("challenge-failed", 422, "Callback challenge failed"),
    errors.IdempotencyKeyReused: ProblemType(
        "idempotency-key-reused", 422, "Idempotency key reused"
    ),
    errors.RateLimited: ProblemType("rate-limited", 429, "Too many requests"),
    errors.InboxFull: ProblemType("inbox-full", 429, "Inbox full"),
    InternalError: ProblemType("internal-error", 500, "Internal server error"),
    errors.Overloaded: ProblemType("overloaded", 503, "Server overloaded"),
    errors.OutcomeUnknown: ProblemType("outcome-unknown", 503, "Outcome unknown"),
}


def _add_problem(error: type[RestanteError], kind: ProblemType, remedy: str) -> None:
    PROBLEM_TYPES[error] = kind
    PROBLEM_TEXTS[kind.slug] = ProblemText((error.__doc__ or "").strip(), remedy)


for _error, _slug in SIGNATURE_SLUGS.items():
    _remedy = _REMEDIES.get(_error, _SIGN_AGAIN_REMEDY)
    _add_problem(_error, ProblemType(_slug, 401, "Invalid request signature"), _remedy)
for _error, _slug in DIGEST_SLUGS.items():
    _add_problem(_error, ProblemType(_slug, 400, "Invalid Content-Digest"), _DIGEST_REMEDY)


def get_problem_type(error: type[errors.RestanteError]) -> ProblemType:
    """Return the problem type of an error class, or of its nearest base class that has one."""
    for base in error.__mro__:
        if base in PROBLEM_TYPES:
            return PROBLEM_TYPES[base]
    return PROBLEM_TYPES[InternalError]


def serialize_problem(error: errors.RestanteError) -> dict[str, Any]:
    """Serialize an error without `instance` and `request_id`, as in the results of a settle."""
    problem_type = get_problem_type(type(error))
    return {
        "type": problem_type.type,
        "title": problem_type.title,
        "status": problem_type.status,
        "detail": error.detail,
        **error.members,
    }


def problem_example(problem_type: ProblemType) -> dict[str, Any]:
    """Return an example body for a problem type."""
    errors_by_slug = {known.slug: error for error, known in reversed(PROBLEM_TYPES.items())}
    return {
        "type": problem_type.type,
        "title": problem_type.title,
        "status": problem_type.status,
        "detail": (errors_by_slug[problem_type.slug].__doc__ or "").strip().splitlines()[0],
        **PROBLEM_TEXTS[problem_type.slug].extra_fields,
        "instance": "/api/v1/events",
        "request_id": "5b0f4f0a8d2e4f8d9a3f0c6b7e1d2c3a",
    }


def problem_response(
    error: errors.RestanteError, http_request: Request, headers: Mapping[str, str] | None = None
) -> Response:
    """Build the error response, with optional extra headers."""
    problem_type = get_problem_type(type(error))
    fields = serialize_problem(error)
    if guides := _suggest_guides(error):
        fields["detail"] += f" {guides}"
    fields["instance"] = quote(http_request.path, safe="/:@!$&'()*+,;=~")
    fields["request_id"] = request_id(http_request)
    headers = {**NO_STORE, **_build_headers(error, problem_type, http_request), **(headers or {})}
    return Response(orjson.dumps(fields), problem_type.status, headers, MEDIA_TYPE)


def _suggest_guides(error: errors.RestanteError) -> str | None:
    """Return a sentence that links to the guides for an authentication error, if any can help."""
    match error:
        case errors.TenantSuspended():
            return None
        case errors.Unauthenticated():
            return "/llms.txt shows how."
        case SignatureError() | signature_errors.DigestError():
            return _SIGNING_GUIDES
        case _:
            return None


def _build_headers(
    error: errors.RestanteError, problem_type: ProblemType, http_request: Request
) -> dict[str, str]:
    if problem_type.status in (401, 403):
        headers = {"WWW-Authenticate": build_bearer_challenge(error, http_request)}
        if isinstance(error, SignatureError):
            required = accept_signature(has_query=has_query(http_request.environ))
            headers["Accept-Signature"] = required
        return headers
    if isinstance(error, errors.RateLimited):
        return {"Retry-After": str(error.retry_after_seconds + random.randint(0, 2))}  # noqa: S311 - Jitter.
    if problem_type.status in (429, 503) or isinstance(error, errors.IdempotencyInFlight):
        return {"Retry-After": str(random.randint(1, 4))}  # noqa: S311 - Jitter.
    return {}


def install(app: Flask) -> None:
    """Register the handlers that render every error of the application as a problem."""
    app.register_error_handler(errors.RestanteError, _handle_restante_error)
    app.register_error_handler(HTTPException, handle_http_exception)
    app.register_error_handler(Exception, _handle_unexpected_error)
    app.extensions[RAW_PROBLEM_EXTENSION] = render_raw_problem


def _handle_restante_error(error: errors.RestanteError) -> Response:
    if get_problem_type(type(error)).status == 500:
        return _handle_unexpected_error(error)
    audit_denial(error, request)
    return problem_response(error, request)


def handle_http_exception(error: HTTPException) -> Response:
    """Build the problem response for a Werkzeug error."""
    if isinstance(error, MethodNotAllowed):
        allowed = ", ".join(sorted(error.valid_methods or ()))
        detail = f"This URL does not support {request.method[:20]}. Use one of: {allowed}."
        return problem_response(UnsupportedMethod(detail), request, {"Allow": allowed})
    if isinstance(error, RequestEntityTooLarge):
        return problem_response(BodyTooLarge(), request)
    if error.code == 404:
        return problem_response(errors.NotFound(_UNKNOWN_PATH_DETAIL), request)
    if error.code == 400:
        detail = "The server could not read the request. Check that the body is complete."
        return problem_response(MalformedJson(detail), request)
    return _handle_unexpected_error(error)


def _handle_unexpected_error(error: Exception) -> Response:
    """Log an unexpected error. The response reveals only the request id."""
    if is_database_refusal(error):
        log.warning(
            "The request failed because the database is unavailable.",
            extra={
                "tag": "request_failed",
                "request_id": request_id(request),
                "cause": "database_refused",
            },
        )
        return problem_response(build_refusal_error(error), request)
    log_unexpected_error(error)
    return problem_response(InternalError(), request)


def log_unexpected_error(error: Exception) -> None:
    """Log the error that made the current request fail, with its traceback."""
    log.error(
        "The request failed with an unexpected error.",
        extra={"tag": "request_failed", "request_id": request_id(request)},
        exc_info=error,
    )


RAW_PROBLEM_EXTENSION = "restante.unread"
_RAW_ERRORS: tuple[type[RestanteError], ...] = (InternalError, *UnreadableRequest.__subclasses__())
_RAW_ERROR_BY_STATUS = {PROBLEM_TYPES[error].status: error for error in _RAW_ERRORS}


def render_raw_problem(status: int) -> bytes:
    """Return a complete HTTP response for a request that gunicorn could not parse.

    The connection is closed afterwards.

    Args:
        status: The status that gunicorn would send. One without a problem type becomes 400.
    """
    fields = serialize_problem(_RAW_ERROR_BY_STATUS.get(status, UnreadableRequest)())
    http_status = HTTPStatus(fields["status"])
    request_id = uuid.uuid4()
    fields |= {"instance": request_id.urn, "request_id": request_id.hex}
    body = orjson.dumps(fields)
    head = (
        f"HTTP/1.1 {http_status} {http_status.phrase}\r\n"
        "Connection: close\r\n"
        f"Content-Type: {MEDIA_TYPE}\r\n"
        f"Content-Length: {len(body)}\r\n"
        "Cache-Control: no-store\r\n"
        f"X-Request-Id: {request_id.hex}\r\n"
        "\r\n"
    )
    return head.encode() + body
