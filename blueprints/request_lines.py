"""Log one line per request when RESTANTE_LOG_REQUESTS is on."""

from __future__ import annotations

import logging
from time import perf_counter

from flask import Flask, Response, request, request_started

from blueprints.request_facts import facts, route_of

log = logging.getLogger("restante.requests")
_STARTED_AT = "restante.started_at"


def install(app: Flask) -> None:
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
