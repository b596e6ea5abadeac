"""The tenant's schedules. Agents and services create them, and tenant admins can manage them."""

from __future__ import annotations

from datetime import UTC, datetime

from flask import Blueprint, redirect, render_template, request, url_for
from flask.typing import ResponseReturnValue
from werkzeug import Response

from blueprints.console.edit_form import EditForm, TextField
from blueprints.console.guard import permission_required
from blueprints.console.lookups import load_names
from blueprints.console.responses import render_form
from blueprints.console.user import current_user
from restante.accounts.redaction import RedactedJson
from restante.permissions.roles import Permission
from restante.schedules import manage
from restante.schedules.cron import explain_expression, load_zone
from restante.schedules.manage import read_schedule_payload
from restante.session import Session
from restante.storage.ids import Prefix, decode_id, encode_id

blueprint = Blueprint("schedules", __name__)

PAGE_SIZE = 50
OCCURRENCES_SHOWN = 5


class TimeForm(EditForm):
    """The times at which a schedule publishes."""

    error_format = "The {label} {problem}"
    cron = TextField("Expression")
    timezone = TextField("Time zone")


@blueprint.get("/schedules")
@permission_required(Permission.SCHEDULES_READ)
def index(session: Session) -> ResponseReturnValue:
    """List one page of schedules, oldest first."""
    admin = current_user.admin
    schedules, token = manage.list_schedules(
        session, admin, limit=PAGE_SIZE, token=request.args.get("page")
    )
    return render_template(
        "console/publishing/schedules.html",
        schedules=schedules,
        page_token=token,
        names=load_names(session, [item.created_by for item in schedules]),
        explain=explain_expression,
    )


@blueprint.get("/schedules/<schedule_id>")
@permission_required(Permission.SCHEDULES_READ)
def show(session: Session, schedule_id: str) -> Response:
    """Show a schedule and its next occurrences, without its payload."""
    return _render_schedule(session, schedule_id)


@blueprint.post("/schedules/<schedule_id>")
@permission_required(Permission.SCHEDULES_READ)
def show_payload(session: Session, schedule_id: str) -> Response:
    """Show a schedule with its payload. This is a POST because it writes an audit entry."""
    payload = read_schedule_payload(session, current_user.admin, _decode(schedule_id))
    return _render_schedule(session, schedule_id, payload=payload)


@blueprint.post("/schedules/<schedule_id>/time")
@permission_required(Permission.SCHEDULES_MANAGE)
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


@blueprint.post("/schedules/<schedule_id>/resume")
@permission_required(Permission.SCHEDULES_MANAGE)
def resume(session: Session, schedule_id: str) -> Response:
    """Resume the schedule at its next occurrence."""
    manage.resume_schedule(session, current_user.admin, current_user.origin, _decode(schedule_id))
    return redirect(url_for(".show", schedule_id=schedule_id), 303)


@blueprint.post("/schedules/<schedule_id>/delete")
@permission_required(Permission.SCHEDULES_MANAGE)
def delete(session: Session, schedule_id: str) -> Response:
    """Delete the schedule. The events that it published are kept."""
    manage.delete_schedule(session, current_user.admin, current_user.origin, _decode(schedule_id))
    return redirect(url_for(".index"), 303)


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
    publication = manage.load_publication(session, schedule)
    recipients = [encode_id(Prefix.AGENT, raw_id) for raw_id in publication.recipients]
    return render_form(
        "console/publishing/schedule.html",
        form=form or TimeForm(schedule),
        error=form.error if form else None,
        schedule=schedule,
        explanation=explain_expression(schedule.cron),
        occurrences=[
            (at, _format_in_zone(at, schedule.timezone))
            for at in schedule.list_next_occurrences(OCCURRENCES_SHOWN)
        ],
        recipients=recipients,
        priority=publication.priority,
        ordering_key=publication.ordering_key,
        names=load_names(session, [schedule.created_by, *recipients]),
        payload=payload,
    )


def _format_in_zone(at: datetime, timezone: str) -> str:
    """Format a UTC time as the clock in a time zone shows it: `Mon 4 May 2031, 09:00 CEST`."""
    local = at.replace(tzinfo=UTC).astimezone(load_zone(timezone))
    return f"{local:%a} {local.day} {local:%b %Y, %H:%M %Z}"
