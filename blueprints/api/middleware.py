"""Pages of other origins: which of them a browser lets read an answer (contract 5.1; the Fetch standard).

The agents' API only, compared exactly, without credentials. A preflight brings no token, and neither does
what is refused before it is known who calls: there it is enough that some tenant lists the origin. What is
answered to somebody is for the origins that his own tenant lists (decision 0020).
"""

from __future__ import annotations

import logging
from time import perf_counter
from typing import TYPE_CHECKING, Any

from flask import Flask, Request, Response, request, request_started

from blueprints.api.auth import caller
from blueprints.api.call import request_id
from blueprints.api.parsing import traceparent
from restante.storage.ids import Prefix, decode_id, encode_id
from restante_server.extensions import house

if TYPE_CHECKING:
    from opentelemetry.sdk.trace import TracerProvider

# MERGED blueprints/cors

log = logging.getLogger("restante.http")
OPEN, CLOSED = "/api/v1/", "/api/v1/admin/"
METHODS = "GET, HEAD, POST, PUT, PATCH, DELETE"
SENT = (
    "Authorization, Content-Type, Idempotency-Key, If-Match, If-None-Match, Signature, Signature-Input, "
    "Content-Digest, X-Request-Id, traceparent"
)
SHOWN = (
    "ETag, X-Request-Id, Retry-After, WWW-Authenticate, Accept-Signature, Restante-Version, "
    "Idempotency-Replayed, Restante-Next-Cursor, Restante-Has-More, Restante-Claimable, Restante-Epoch, "
    "Restante-Next-Poll-Ms, Restante-Claim-Id, Restante-Reason, Restante-Spent, Restante-Next-Page-Token"
)
PREFLIGHT_SECONDS = 600
"""How long a browser goes by a preflight. It lets nobody read anything: that is decided with each answer."""


def install(app: Flask) -> None:
    """Answer preflights, and let the pages that may read an answer do it."""
    app.before_request(_preflight)
    app.after_request(_share)


def _preflight() -> Response | None:
    """The answer to one; None for anything else. It is the same for every address, be it there or not."""
    if request.method != "OPTIONS" or not _is_open(request):
        return None
    origin = request.headers.get("Origin")
    if origin is None or "Access-Control-Request-Method" not in request.headers:
        return None
    answer = Response(status=204)
    if _is_allowed(request, origin):
        answer.headers["Access-Control-Allow-Methods"] = METHODS
        answer.headers["Access-Control-Allow-Headers"] = SENT
        answer.headers["Access-Control-Max-Age"] = str(PREFLIGHT_SECONDS)
    return answer


def _share(answer: Response) -> Response:
    asked = request._get_current_object()  # type: ignore[attr-defined] # noqa: SLF001 - Flask's own way
    if not _is_open(asked):
        return answer
    answer.headers.add("Vary", "Origin")
    origin = asked.environ.get("HTTP_ORIGIN")
    if origin is None:
        return answer
    try:
        allowed = _is_allowed(asked, origin)
    except Exception as error:  # noqa: BLE001 - the answer is made; without a list no page reads it
        log.warning(
            "Could not load the allowed origins, so the response has no CORS headers.",
            extra={
                "verb": "origin_unknown",
                "request_id": request_id(asked),
                "cause": type(error).__name__,
            },
        )
        return answer
    if allowed:
        answer.headers["Access-Control-Allow-Origin"] = origin
        if asked.method != "OPTIONS":
            answer.headers["Access-Control-Expose-Headers"] = SHOWN
    return answer


def _is_open(asked: Request) -> bool:
    path: str = asked.environ["PATH_INFO"]
    return path.startswith(OPEN) and not path.startswith(CLOSED)


def _is_allowed(asked: Request, origin: str) -> bool:
    listing = house().origins.tenants(origin)
    known = caller(asked)
    return bool(listing) if known is None else known.tenant_id in listing


# MERGED blueprints/request_facts
# What a span and a line of the log say of a request that has been answered: ids, and nothing it brought.

PUBLISHED = "restante.published"
"""Key of a request's environ: the events that it published, as it was told of them."""
MOST_EVENTS = 20


def route_of(request: Request) -> str:
    """The rule that it met: no address, which may hold what a caller made up."""
    return "" if request.url_rule is None else request.url_rule.rule


def facts(request: Request) -> dict[str, str]:
    """Its id, and where they are known its tenant, its caller and its events."""
    told = {"request_id": request_id(request)}
    who = caller(request)
    if who is not None:
        told["tenant"] = encode_id(Prefix.TENANT, who.tenant_id)
        told[who.kind.value] = who.public_id
    published = request.environ.get(PUBLISHED, [])
    events = [event["event_id"] for event in published[:MOST_EVENTS]]
    named = (request.view_args or {}).get("event_id")
    if named is not None and decode_id(Prefix.EVENT, named) is not None:
        events = [named]
    if events:
        told["events"] = ",".join(events)
    return told


def note_published(request: Request, made: list[dict[str, Any]]) -> None:
    """Keep what a call has published for its span and its line."""
    request.environ[PUBLISHED] = made


# MERGED blueprints/request_lines
# Log one line per request when RESTANTE_LOG_REQUESTS is on.

_STARTED_AT = "restante.started_at"


def install__request_lines(app: Flask) -> None:
    """Log every request. Streams and long polls are logged when their response starts."""
    # A before_request hook could be skipped, because an earlier hook can return a response.
    request_started.connect(_start_timer, app)
    app.after_request(_log_request)


def _start_timer(_app: Flask) -> None:
    request.environ[_STARTED_AT] = perf_counter()


def _log_request(response: Response) -> Response:
    log.info(
        "Handled a request.",
        extra={
            "verb": "request",
            "method": request.method,
            "route": route_of(request) or "-",
            "status": response.status_code,
            "ms": round((perf_counter() - request.environ[_STARTED_AT]) * 1_000, 1),
            **facts(request),
        },
    )
    return response


# MERGED blueprints/tracing
# A span for each request, where spans go somewhere; it goes on with the trace that the caller named.

_SPAN = "restante.span"
_OWN = "restante.traceparent"


def publishers_traceparent(asked: Request) -> str | None:
    """What events are stored with: the trace their publisher named, else that of the request's span."""
    return traceparent(asked) or asked.environ.get(_OWN)


def install__tracing(app: Flask, provider: TracerProvider | None) -> None:
    """Have requests traced. Without a provider nothing is loaded and nothing asked of a request."""
    if provider is None:
        return
    from opentelemetry.context import Context  # noqa: PLC0415 - an extra
    from opentelemetry.trace import SpanKind, StatusCode, set_span_in_context  # noqa: PLC0415 - likewise
    from opentelemetry.trace.propagation.tracecontext import (  # noqa: PLC0415 - likewise
        TraceContextTextMapPropagator,
    )

    tracer = provider.get_tracer("restante")
    w3c = TraceContextTextMapPropagator()

    def begin() -> None:
        route = route_of(request)
        came = traceparent(request)
        span = tracer.start_span(
            f"{request.method} {route}".strip(),
            context=w3c.extract({"traceparent": came or ""}, Context()),
            kind=SpanKind.SERVER,
            attributes={"http.request.method": request.method, "http.route": route},
        )
        request.environ[_SPAN] = span
        own: dict[str, str] = {}
        w3c.inject(own, set_span_in_context(span, Context()))
        request.environ[_OWN] = own.get("traceparent")

    def end(answer: Response) -> Response:
        span = request.environ.pop(_SPAN, None)
        if span is not None:
            span.set_attribute("http.response.status_code", answer.status_code)
            span.set_attributes({f"restante.{name}": text for name, text in facts(request).items()})
            if answer.status_code >= 500:
                span.set_status(StatusCode.ERROR)
            span.end()
        return answer

    app.before_request(begin)
    app.after_request(end)
