"""The form that sends an agent a test event, or a copy of an earlier event."""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Any
from urllib.parse import quote, unquote

from flask import Blueprint, flash, redirect, request, url_for
from sqlalchemy.orm import Session
from werkzeug import Response
from wtforms import ValidationError

from blueprints.api_common import BodyLimit
from blueprints.console.common import current_user, permission_required, render_form
from blueprints.console.common.edit_form import CheckboxField, EditField, EditForm, TextField
from blueprints.console.common.filters import escape_invisible
from blueprints.console.common.forms import FormError
from blueprints.console.common.lookups import load_live_client, load_slugs
from blueprints.console.common.saved_forms import resume_with
from blueprints.console.common.sealed import seal, unseal
from blueprints.console.quarantine.amend import validate_json
from restante import errors
from restante.accounts.clients import list_clients, read_client
from restante.accounts.grants import list_granted_projects
from restante.accounts.names import MAX_NAME_LENGTH, resolve_agent_id
from restante.ids import Prefix, decode_id, encode_id
from restante.inbox.publishing.kept_work import Start, StepChoices
from restante.inbox.publishing.members import publish_as_member
from restante.lifecycle import Status
from restante.models.accounts import Client, PrincipalKind
from restante.operations.resend import EDITABLE_FIELDS, can_resend, list_step_choices, resend
from restante.permissions.roles import Permission
from restante.permissions.scopes import ScopeAction
from restante.reporting.events.event_detail import inspect_event, read_payload
from restante_server.extensions import app_state, db

blueprint = Blueprint("test_event", __name__)

MAX_SUGGESTIONS = 100
DEFAULT_TYPE = "test.hello"
DEFAULT_PAYLOAD = '{\n  "text": "Hello from the console"\n}'
REFUSED = "The agent cannot receive events in this project. Choose another project."
INBOX_FULL = (
    "The inbox or the tenant has reached its limit of pending events. Cancel some events, "
    "or raise the limit."
)
AFTER_LAST_STEP = "*"
"""The value of the choice that keeps all steps. In a name, this character is percent-encoded."""
_DELAY = re.compile(r"[0-9]{1,12}(\.[0-9]{1,6})?")


class DelayField(EditField):
    """A number of seconds, which may have a fraction. Zero means no delay."""

    def parse(self, text: str) -> float | None:
        if not _DELAY.fullmatch(text.strip()):
            raise ValueError("Enter a number of seconds, such as 60, or leave this empty.")
        return float(text) or None


class StepField(EditField):
    """The name of a step. It is percent-encoded, because a browser would change its line breaks."""

    def parse(self, text: str) -> str | Start:
        return Start.AFTER_LAST_STEP if text == AFTER_LAST_STEP else unquote(text)


class EventForm(EditForm):
    """A test event. The form checks what the engine cannot describe in terms of its fields."""

    recipient = TextField()
    project = TextField()
    type = TextField()
    title = TextField(optional=True)
    payload = TextField()
    correlation_id = TextField(optional=True)
    ordering_key = TextField(optional=True)
    delay_seconds = DelayField(optional=True)
    copy_of = TextField(optional=True)
    shown_status = TextField(optional=True)
    from_step = StepField(optional=True)
    keeps_payload = CheckboxField()
    """Set for a copy of a payload that is too large for the form, such as a webhook's."""

    def validate_recipient(self, field: TextField) -> None:
        field.data = find_recipient(db.session(), field.data)
        if field.data is None:
            raise ValidationError("No agent has this name or ID. Choose an agent from the list.")

    def validate_project(self, field: TextField) -> None:
        if self.recipient.data and not field.data:
            raise ValidationError("Choose a project.")

    def validate_payload(self, field: TextField) -> None:
        if self.keeps_payload.data:
            return
        if problem := validate_json(field.text, max_bytes=app_state().settings.payload_limit_bytes):
            raise ValidationError(problem)

    def describe_error(self, error: errors.RestanteError) -> FormError:
        match error:
            case errors.ValidationFailed() if "errors" not in error.members:
                return FormError(errors={"copy_of": error.detail}, status=409)
            case errors.ValidationFailed():
                return FormError(errors=dict(map(_describe_problem, error.members["errors"])))
            case errors.RecipientRefused():
                return FormError(errors={"project": REFUSED})
            case errors.InboxFull():
                return FormError(errors={"recipient": INBOX_FULL}, status=429)
        raise error


@blueprint.get("/events/new")
@permission_required(Permission.EVENTS_SEND)
def new(session: Session) -> Response:
    """Show the form. `agent_id` or `recipient` (a name), and `project`, preselect its fields."""
    values = {name: request.args.get(name, "") for name in ("recipient", "project")}
    if agent_id := request.args.get("agent_id"):
        agent = read_client(session, current_user.admin, PrincipalKind.AGENT, agent_id)
        values["recipient"] = agent.name
    return _render_form(session, EventForm(type=DEFAULT_TYPE, payload=DEFAULT_PAYLOAD, **values))


def _resume(session: Session) -> Response:
    return _render_form(session, EventForm())


@blueprint.post("/events/new")
@permission_required(
    Permission.EVENTS_SEND, resume=resume_with(_resume), max_bytes=BodyLimit.PAYLOAD_FORM
)
def create(session: Session) -> Response:
    """Publish the event once, and open its page."""
    form = EventForm()
    if (event_id := form.create(partial(_publish, session))) is None:
        return _render_form(session, form)
    return redirect(url_for("console.events.show", event_id=encode_id(Prefix.EVENT, event_id)), 303)


@blueprint.post("/events/<event_id>/again")
@permission_required(Permission.EVENTS_SEND, is_repeatable=True)
def open_copy(session: Session, event_id: str) -> Response:
    """Redirect to the form. As a POST, no other site can cause the audited read."""
    inspect_event(session, current_user.admin, decode_id(Prefix.EVENT, event_id))  # Or NotFound.
    view = seal(session, "", purpose=request.path)
    return redirect(url_for(".copy", event_id=event_id, view=view), 303)


@blueprint.get("/events/<event_id>/again")
@permission_required(Permission.EVENTS_SEND)
def copy(session: Session, event_id: str) -> Response:
    """Show the form, filled in from an event. Without a valid `view`, redirect to the event."""
    event = inspect_event(session, current_user.admin, decode_id(Prefix.EVENT, event_id))
    is_requested = unseal(session, request.args.get("view", ""), purpose=request.path) is not None
    payload = None
    if is_requested and can_resend(event):
        payload = read_payload(session, current_user.admin, decode_id(Prefix.EVENT, event_id))
    if payload is None:  # The event's page says whether it was replaced or has lost its payload.
        return redirect(url_for("console.events.show", event_id=event_id), 303)
    values = {name: event.envelope.get(name) for name in EDITABLE_FIELDS}
    agent = read_client(session, current_user.admin, PrincipalKind.AGENT, event.recipient_id)
    is_large = len(payload) > app_state().settings.payload_limit_bytes
    values["payload"] = "" if is_large else payload.decode()
    form = EventForm(recipient=agent.name, copy_of=event_id, shown_status=event.status, **values)
    form.keeps_payload.data = is_large
    return _render_form(session, form)


def find_recipient(session: Session, address: str) -> Client | None:
    """Return the agent with this name or id, or None if it is unknown or removed."""
    if not (0 < len(address) <= MAX_NAME_LENGTH and address.isprintable()):
        return None
    admin = current_user.admin
    agent_id = encode_id(Prefix.AGENT, resolve_agent_id(session, admin.tenant_id, address))
    try:
        return load_live_client(session, PrincipalKind.AGENT, agent_id)
    except errors.NotFound:
        return None


def _publish(
    session: Session,
    recipient: Client,
    payload: str,
    *,
    keeps_payload: bool,
    copy_of: str | None,
    shown_status: str | None,
    from_step: str | Start | None,
    **fields: Any,
) -> bytes:
    admin, original_id = current_user.admin, decode_id(Prefix.EVENT, copy_of or "")
    content = read_payload(session, admin, original_id) if keeps_payload else payload.encode()
    if content is None:
        raise errors.ValidationFailed.at("/copy_of", "has lost its payload, so you cannot send it.")
    if not copy_of:
        return publish_as_member(session, admin, recipient.id, payload=content, **fields).event_id
    sent, kept = resend(
        session,
        admin,
        recipient.id,
        copy_of=copy_of,
        shown_status=shown_status,
        from_step=from_step,
        payload=content,
        **fields,
    )
    if from_step is not None:
        flash(f"{kept.summary} {kept.warning or ''}", "info" if kept.warning else "message")
    return sent.event_id


def _describe_problem(problem: Mapping[str, str]) -> tuple[str, str]:
    """Map a pointer such as `/events/0/type` or `/events/0/payload/type` to a field and a sentence."""
    field, *inner = problem["pointer"].removeprefix("/events/0").strip("/").split("/")
    subject = f'The field "{inner[0]}"' if inner else "This value"
    subject = {"copy_of": "The original event", "from_step": "Starting from a step"}.get(
        field, subject
    )
    return field, f"{subject} {problem['detail']}"


def _render_form(session: Session, form: EventForm) -> Response:
    admin = current_user.admin
    agents = list_clients(session, admin, PrincipalKind.AGENT, limit=MAX_SUGGESTIONS).items
    if len(agents) == 1 and not form.recipient.text:
        form.recipient.text = agents[0].name
    agent = find_recipient(session, form.recipient.text.strip())
    if agent is None:
        claimable = projects = load_slugs(session)
    else:
        list_projects = partial(list_granted_projects, session, agent)
        claimable = list_projects(ScopeAction.CLAIM)
        projects = claimable or list_projects(ScopeAction.READ)
    choices = StepChoices()
    if form.copy_of.text:
        with suppress(errors.NotFound):
            choices = list_step_choices(session, admin, form.copy_of.text)
    steps = [
        (quote(name), escape_invisible(name) + (" (failed call)" if name in choices.failed else ""))
        for name in choices.names
    ]
    if steps and form.shown_status.text != Status.COMPLETED:
        steps.append((AFTER_LAST_STEP, "Continue after the last saved step"))
    return render_form(
        "console/onboarding/send_event.html",
        form=form,
        steps=steps,
        steps_warning=choices.warning,
        agents=agents,
        agent=agent,
        can_claim=bool(claimable),
        projects=projects,
    )
