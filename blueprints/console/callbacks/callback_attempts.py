"""The page of one callback delivery attempt, and the audited view of its response."""

from __future__ import annotations

from flask import Blueprint, redirect, render_template, url_for
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.callbacks.callback_health import explain_result
from blueprints.console.common import current_user, permission_required
from restante.callbacks.delivery.excerpts import EXCERPT_RETENTION, MAX_EXCERPT_LENGTH
from restante.callbacks.monitoring.attempts import may_diagnose
from restante.callbacks.monitoring.diagnostics import AttemptDetail, read_attempt
from restante.permissions.roles import Permission
from restante.reporting.events.event_labels import load_labels

blueprint = Blueprint("callback_attempts", __name__)


@blueprint.get("/callbacks/attempts/<attempt_id>")
@permission_required(Permission.CALLBACKS_READ)
def show(session: Session, attempt_id: str) -> str:
    """Show an attempt's result and request headers."""
    return _render_attempt(session, read_attempt(session, current_user.admin, attempt_id))


@blueprint.post("/callbacks/attempts/<attempt_id>/response")
@permission_required(Permission.CALLBACKS_DEBUG)
def show_response(session: Session, attempt_id: str) -> str:
    """Show an attempt with its response excerpt. This is a POST because it writes an audit entry."""
    detail = read_attempt(session, current_user.admin, attempt_id, with_excerpt=True)
    return _render_attempt(session, detail)


@blueprint.get("/callbacks/attempts/<attempt_id>/response")
@permission_required(Permission.CALLBACKS_READ)
def redirect_from_response(session: Session, attempt_id: str) -> Response:
    """Redirect to the attempt when the browser loads the form's URL with a GET."""
    read_attempt(session, current_user.admin, attempt_id)  # Raises NotFound.
    return redirect(url_for(".show", attempt_id=attempt_id), 303)


def _render_attempt(session: Session, detail: AttemptDetail) -> str:
    event_id = detail.attempt.event_id
    return render_template(
        "console/callbacks/callback_attempt.html",
        detail=detail,
        callback=detail.callback,
        attempt=detail.attempt,
        labels=load_labels(session, current_user.admin, [event_id] if event_id else []),
        explanation=explain_result(detail.attempt),
        may_diagnose=may_diagnose(current_user.admin, detail.callback),
        excerpt_length=MAX_EXCERPT_LENGTH,
        excerpt_days=EXCERPT_RETENTION.days,
    )
