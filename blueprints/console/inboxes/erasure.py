"""Erase an event's content or a removed agent's data."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from flask import Blueprint, redirect, request, url_for
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.common import current_user, permission_required, render_form
from blueprints.console.common.forms import FormError, check_reason, read_reason, read_typed_reason
from blueprints.console.common.sensitive_actions import REASON, SensitiveAction, name_targets
from blueprints.console.quarantine.jobs import redirect_to_job
from restante.accounts.clients import read_client
from restante.erasure import agents, events
from restante.ids import Prefix, decode_id
from restante.models.accounts import Client, ClientStatus, PrincipalKind
from restante.permissions.roles import Permission
from restante.reporting.events.event_detail import inspect_event
from restante.reporting.events.event_labels import load_labels

blueprint = Blueprint("erasure", __name__)

MAX_REASON_LENGTH = 400
"""Short enough for the audit log to hold the whole reason."""


@blueprint.get("/events/<event_id>/erase")
@permission_required(Permission.DATA_ERASE)
def confirm_event(session: Session, event_id: str) -> Response:
    """Show what erasing an event deletes."""
    return _render_event_form(session, event_id)


def _name_event(session: Session, ids: Mapping[str, str]) -> dict[str, str]:
    admin = current_user.admin
    event = inspect_event(session, admin, decode_id(Prefix.EVENT, ids["event_id"]))
    label = load_labels(session, admin, [event.event_id])[event.event_id]
    # Many events can have the same title, but their numbers differ.
    name = ", ".join(filter(None, (label.title, label.number_and_type)))
    return {"Event": name} | name_targets(session, {"agent_id": event.recipient_id})


@blueprint.post("/events/<event_id>/erase")
@permission_required(
    Permission.DATA_ERASE, sudo=SensitiveAction("Erase event", [REASON], targets=_name_event)
)
def erase_event(session: Session, event_id: str) -> Response:
    """Erase an event and its copies."""
    if errors := _check_reason():
        return _render_event_form(session, event_id, FormError(errors=errors))
    events.erase_event(
        session, current_user.admin, decode_id(Prefix.EVENT, event_id), read_reason()
    )
    return redirect(url_for("console.events.show", event_id=event_id), 303)


@blueprint.get("/inboxes/<agent_id>/erase")
@permission_required(Permission.DATA_ERASE)
def confirm_agent(session: Session, agent_id: str) -> Response:
    """Show what erasing an agent deletes."""
    agent = read_client(session, current_user.admin, PrincipalKind.AGENT, agent_id)
    return _render_agent_form(agent)


@blueprint.post("/inboxes/<agent_id>/erase")
@permission_required(
    Permission.DATA_ERASE, sudo=SensitiveAction("Erase data", [REASON], hidden=["typed"])
)
def erase_agent(session: Session, agent_id: str) -> Response:
    """Start the job that erases a removed agent, after checking the reason and the typed name."""
    agent = read_client(session, current_user.admin, PrincipalKind.AGENT, agent_id)
    if agent.status is not ClientStatus.REMOVED:
        return _render_agent_form(agent, FormError(status=409))
    errors = _check_reason()
    if request.form.get("typed", "").split() != agent.name.split():  # HTML shows spaces as one.
        errors["typed"] = "The name does not match. Type the agent's name exactly as shown."
    if errors:
        return _render_agent_form(agent, FormError(errors=errors))
    job_id = agents.start_agent_erasure(session, current_user.admin, agent_id, read_reason())
    return redirect_to_job(job_id)


def _check_reason() -> dict[str, str]:
    message = check_reason(MAX_REASON_LENGTH)
    return {"audit_reason": message} if message else {}


def _render_event_form(session: Session, event_id: str, error: FormError | None = None) -> Response:
    event = inspect_event(session, current_user.admin, decode_id(Prefix.EVENT, event_id))
    labels = load_labels(session, current_user.admin, [event.event_id])
    return _render_form("console/inboxes/event_erase.html", error=error, event=event, labels=labels)


def _render_agent_form(agent: Client, error: FormError | None = None) -> Response:
    return _render_form("console/inboxes/agent_erase.html", error=error, agent=agent)


def _render_form(template: str, **context: Any) -> Response:
    reason = read_typed_reason()[:MAX_REASON_LENGTH]
    return render_form(template, reason=reason, max_reason_length=MAX_REASON_LENGTH, **context)
