"""Liveness and readiness checks for load balancers, and metrics for Prometheus."""

from __future__ import annotations

from typing import Any

from flask import Blueprint, Response, request
from sqlalchemy.orm import Session

from blueprints.api_common import ApiResponse
from blueprints.api_common.auth import public, requires
from blueprints.api_common.call import NO_STORE
from restante.crypto import DecryptionFailed
from restante.errors import CommitsLost, NotFound, RestanteError
from restante.inbox.reading.readiness import is_writable
from restante.inbox.state.timers import oldest_due
from restante.storage.clock import database_now
from restante.storage.failures import Refusal, classify
from restante_server.extensions import app_state
from restante_server.secret_key import SecretKeyError

blueprint = Blueprint("health", __name__)

PROMETHEUS_MEDIA_TYPE = "text/plain; version=0.0.4; charset=utf-8"


@blueprint.get("/health/live")
@requires(public("reveals only that the process is running"))
def live() -> Response:
    """Return 200 as long as the process can respond."""
    return _json_response({"status": "live"})


@blueprint.get("/health/ready")
@requires(public("reveals only whether the server can take traffic"))
def ready() -> Response:
    """Return 200, or 503 while the server is draining, cannot write or lacks its secret key.

    `maintenance_lag_seconds` is how long the oldest timer is overdue, across all processes.
    """
    state = app_state()
    if state.hub.draining:
        return _json_response({"status": "draining"}, 503)

    def check(session: Session) -> tuple[bool, float]:
        state.token_keys.ensure_active_key(session)
        return is_writable(session), _lag_seconds(session)

    try:
        writable, lag = state.database.run(check)
        failure = None if writable else "read_only"
    except (RestanteError, OSError) as error:
        failure = _describe_failure(error)
    if fault := state.database.faults.find():
        failure = fault.name.lower()
    if failure:
        return _json_response({"status": failure}, 503)
    return _json_response({"status": "ready", "maintenance_lag_seconds": lag})


def _describe_failure(error: Exception) -> str:
    if isinstance(error, CommitsLost):
        return "commits_lost"
    if isinstance(error, DecryptionFailed) or isinstance(error.__cause__, SecretKeyError):
        return "wrong_secret_key"
    return "read_only" if classify(error.__cause__) is Refusal.READ_ONLY else "no_database"


def _lag_seconds(session: Session) -> float:
    due = oldest_due(session)
    return 0.0 if due is None else max(0.0, (database_now(session) - due).total_seconds())


def _json_response(content: dict[str, Any], status: int = 200) -> Response:
    headers = {**NO_STORE, "Retry-After": "1"} if status == 503 else NO_STORE
    return ApiResponse(content, status, headers).to_flask()


@blueprint.get("/metrics")
@requires(public("only a client that needs no reverse proxy can read it"))
def metrics() -> Response:
    """Return all metrics in the Prometheus text format. They name the agents of every tenant."""
    if "X-Forwarded-For" in request.headers or "Forwarded" in request.headers:
        raise NotFound
    body = app_state().metrics.render()
    return Response(body, headers=NO_STORE, content_type=PROMETHEUS_MEDIA_TYPE)
