"""The tenant's schedules. Tenant admins can create them, and manage those of agents and services."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from typing import Any

import orjson
from flask import Blueprint, redirect, render_template, url_for
from sqlalchemy.orm import Session
from werkzeug import Response
from wtforms import ValidationError

from blueprints.api_common import BodyLimit
from blueprints.console.common import current_user, permission_required, render_form
from blueprints.console.common.edit_form import EditForm, TextField
from blueprints.console.common.forms import FormError, paging
from blueprints.console.common.lookups import load_names, load_slugs
from blueprints.console.common.saved_forms import resume_with
from blueprints.console.onboarding.send_event import MAX_SUGGESTIONS, find_recipient
from blueprints.console.quarantine.amend import validate_json
from restante import errors
from restante.accounts.clients import list_clients
from restante.accounts.grants import list_granted_projects
from restante.accounts.names import check_name
from restante.accounts.redaction import RedactedJson
from restante.ids import Prefix, decode_id, encode_id
from restante.inbox.publishing.library import message
from restante.models.accounts import PrincipalKind
from restante.permissions.roles import Permission
from restante.permissions.scopes import ScopeAction
from restante.schedules import manage
from restante.schedules.cron import Recurrence, explain_expression, load_zone
from restante.storage.clock import database_now
from restante_server.extensions import app_state

blueprint = Blueprint("schedules", __name__)

PAGE_SIZE = 50
OCCURRENCES_SHOWN = 5
DEFAULT_TYPE = "schedule.message"


class TimeForm(EditForm):
    """The times at which a schedule publishes."""

    error_format = "The {label} {problem}"
    cron = TextField("Expression")
    timezone = TextField("Time zone")


class ScheduleForm(TimeForm):
    """A new schedule. A message that starts with a brace is JSON, and any other is plain text."""

    recipient = TextField()
    project = TextField()
    name = TextField()
    payload = TextField("Message")

    def validate_payload(self, field: TextField) -> None:
        if not field.data:
            raise ValidationError("Enter a message.")
        if not field.data.startswith("{"):
            field.data = orjson.dumps({"text": field.data}).decode()
        if problem := validate_json(field.data, max_bytes=app_state().settings.payload_limit_bytes):
            raise ValidationError(problem)

    def describe_error(self, error: errors.RestanteError) -> FormError:
        if isinstance(error, errors.ScheduleExists):
            return FormError(errors={"name": "You already use this name. Choose another."})
        found = super().describe_error(error).errors or {}
        if found.keys() <= self.data.keys():
            return FormError(errors=found)
        problem = error.members["errors"][0]  # The pointer leads into the event.
        field = problem["pointer"].rpartition("/")[2]
        return FormError(errors={"payload": f'The field "{field}" {problem["detail"]}'})


@blueprint.get("/schedules")
@permission_required(Permission.SCHEDULES_READ)
def index(session: Session) -> str:
    """List one page of schedules, oldest first."""
    page = manage.list_schedules(session, current_user.admin, **paging(PAGE_SIZE))
    return render_template(
        "console/schedules/schedules.html",
        page=page,
        names=load_names(session, [item.created_by for item in page.items]),
        explain=explain_expression,
    )


@blueprint.get("/schedules/new")
@permission_required(Permission.SCHEDULES_MANAGE)
def new(session: Session) -> Response:
    """Show the form for a new schedule."""
    return _render_new(session, ScheduleForm(cron="0 9 * * MON-FRI", timezone="UTC"))


def _resume_new(session: Session) -> Response:
    return _render_new(session, ScheduleForm())


@blueprint.post("/schedules/new")
@permission_required(
    Permission.SCHEDULES_MANAGE, resume=resume_with(_resume_new), max_bytes=BodyLimit.PAYLOAD_FORM
)
def create(session: Session) -> Response:
    """Create the schedule once, and open its page."""
    form = ScheduleForm()
    raw_id = form.create(partial(_create, session))
    if raw_id is None:
        return _render_new(session, form)
    return redirect(url_for(".show", schedule_id=encode_id(Prefix.SCHEDULE, raw_id)), 303)


@blueprint.get("/schedules/<schedule_id>")
@permission_required(Permission.SCHEDULES_READ)
def show(session: Session, schedule_id: str) -> Response:
    """Show a schedule and its next occurrences, without its payload."""
    return _render_schedule(session, schedule_id)


@blueprint.post("/schedules/<schedule_id>")
@permission_required(Permission.SCHEDULES_READ)
def show_payload(session: Session, schedule_id: str) -> Response:
    """Show a schedule with its payload. This is a POST because it writes an audit entry."""
    payload = manage.read_schedule_payload(session, current_user.admin, _decode(schedule_id))
    return _render_schedule(session, schedule_id, payload=payload)


def _resume_time(session: Session, schedule_id: str) -> Response:
    return _render_schedule(session, schedule_id)


@blueprint.post("/schedules/<schedule_id>/time")
@permission_required(Permission.SCHEDULES_MANAGE, resume=resume_with(_resume_time))
def change_time(session: Session, schedule_id: str) -> Response:
    """Save the edited expression and time zone."""
    admin, audit, raw_id = current_user.admin, current_user.origin, _decode(schedule_id)
    form = TimeForm(manage.lock_schedule(session, admin, raw_id))
    if form.save(lambda edits: manage.update_schedule(session, admin, audit, raw_id, **edits)):
        return redirect(url_for(".show", schedule_id=schedule_id), 303)
    return _render_schedule(session, schedule_id, form)


@blueprint.post("/schedules/<schedule_id>/pause")
@permission_required(Permission.SCHEDULES_MANAGE)
def pause(session: Session, schedule_id: str) -> Response:
    """Pause the schedule."""
    manage.pause_schedule(session, current_user.admin, current_user.origin, _decode(schedule_id))
    return redirect(url_for(".show", schedule_id=schedule_id), 303)


def _show_schedule(session: Session, ids: Mapping[str, str]) -> dict[str, str]:
    schedule = manage.get_schedule(session, current_user.admin, _decode(ids["schedule_id"]))
    publication = manage.load_publication(session, schedule)
    recipients = [encode_id(Prefix.AGENT, raw_id) for raw_id in publication.recipients]
    names = load_names(session, recipients)
    version = manage.load_event_version(session, schedule, app_state().settings.secret_keys[0])
    return {
        "Schedule": schedule.name,
        "Time": f"{schedule.cron} ({schedule.timezone})",
        "Type": publication.type,
        "Recipients": "\n".join(names.get(public_id, public_id) for public_id in recipients),
        "Event": f"Version {version} of the payload and the options",
    }


@blueprint.post("/schedules/<schedule_id>/resume")
@permission_required(
    Permission.SCHEDULES_MANAGE, shows=_show_schedule, draft_label="Resume schedule"
)
def resume(session: Session, schedule_id: str) -> Response:
    """Resume the schedule at its next occurrence."""
    manage.resume_schedule(session, current_user.admin, current_user.origin, _decode(schedule_id))
    return redirect(url_for(".show", schedule_id=schedule_id), 303)


@blueprint.post("/schedules/<schedule_id>/delete")
@permission_required(
    Permission.SCHEDULES_MANAGE, shows=_show_schedule, draft_label="Delete schedule"
)
def delete(session: Session, schedule_id: str) -> Response:
    """Delete the schedule. The events that it published are kept."""
    manage.delete_schedule(session, current_user.admin, current_user.origin, _decode(schedule_id))
    return redirect(url_for(".index"), 303)


def _create(session: Session, recipient: str, project: str, payload: str, **fields: Any) -> bytes:
    check_name(fields["name"])
    creator = manage.load_creator(session, current_user.member.public_id)
    if (agent := find_recipient(session, recipient)) is None:
        raise errors.ValidationFailed.at("/recipient", "is unknown. Choose an agent from the list")
    granted = list_granted_projects(session, agent, ScopeAction.CLAIM)
    if not granted:
        raise errors.ValidationFailed.at("/recipient", "cannot claim events. Grant it that scope")
    project = project or (granted[0] if len(granted) == 1 else agent.default_project or "")
    if project not in granted:
        raise errors.ValidationFailed.at("/project", f"must be one of: {', '.join(granted)}")
    event_type = orjson.loads(payload).get("type", DEFAULT_TYPE)
    checked = message([agent.public_id], project=project, type=event_type, payload={})
    event = replace(checked.publication, recipients=(agent.id,), payload=payload.encode())
    return manage.create_schedule(session, creator, current_user.origin, event, **fields).id


def _render_new(session: Session, form: ScheduleForm) -> Response:
    agents = list_clients(session, current_user.admin, PrincipalKind.AGENT, limit=MAX_SUGGESTIONS)
    choices: dict[str, Any] = {"agents": agents.items, "projects": load_slugs(session)}
    return render_form("console/schedules/schedule_new.html", form=form, **choices)


def _decode(schedule_id: str) -> bytes | None:
    return decode_id(Prefix.SCHEDULE, schedule_id)


def _render_schedule(
    session: Session,
    schedule_id: str,
    form: TimeForm | None = None,
    *,
    payload: RedactedJson | None = None,
) -> Response:
    admin = current_user.admin
    schedule = manage.get_schedule(session, admin, _decode(schedule_id))
    recurrence = Recurrence(schedule.cron, schedule.timezone)
    first = schedule.next_at or recurrence.find_unpublished(
        database_now(session), schedule.last_published_at
    )
    times = recurrence.list_from(first, OCCURRENCES_SHOWN) if first else []
    publication = manage.load_publication(session, schedule)
    recipients = [encode_id(Prefix.AGENT, raw_id) for raw_id in publication.recipients]
    return render_form(
        "console/schedules/schedule.html",
        form=form or TimeForm(schedule),
        schedule=schedule,
        explanation=explain_expression(schedule.cron),
        occurrences=[(at, _format_in_zone(at, schedule.timezone)) for at in times],
        recipients=recipients,
        shown=_show_schedule(session, {"schedule_id": schedule_id}),
        priority=publication.priority,
        ordering_key=publication.ordering_key,
        names=load_names(session, [schedule.created_by, *recipients]),
        payload=payload,
    )


def _format_in_zone(at: datetime, timezone: str) -> str:
    """Format a UTC time as the clock in a time zone shows it: `Mon 4 May 2031, 09:00 CEST`."""
    local = at.replace(tzinfo=UTC).astimezone(load_zone(timezone))
    return f"{local:%a} {local.day} {local:%b %Y, %H:%M %Z}"
