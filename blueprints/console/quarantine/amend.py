"""Amend the payload of a quarantined event in an editor."""

from __future__ import annotations

import json
from dataclasses import replace

import orjson
from flask import Blueprint, redirect, render_template, request, url_for
from flask.typing import ResponseReturnValue
from sqlalchemy.orm import Session

from blueprints.api_common import BodyLimit
from blueprints.console.common import current_user, forms, permission_required, render_form
from blueprints.console.common.json_viewer import MAX_RAW_BYTES, format_json
from blueprints.console.common.lookups import load_names
from blueprints.console.common.sealed import seal, unseal
from blueprints.console.common.shown import list_differences
from blueprints.console.quarantine.line_diff import diff_lines
from restante.accounts.admin import AdminCaller
from restante.bulk import jobs
from restante.bulk.runner import SKIPPED_ERRORS, amend_now
from restante.errors import ValidationFailed
from restante.ids import Prefix, decode_id
from restante.inbox.events.json_text import MAX_DEPTH, NESTED
from restante.lifecycle import Status
from restante.models.bulk import BulkAction
from restante.models.types import not_null
from restante.permissions.roles import Permission
from restante.quarantine.amend import check_amended_payload, check_may_amend
from restante.reporting.events.event_detail import EventDetail, inspect_event, read_payload
from restante.reporting.events.event_labels import load_labels
from restante_server.extensions import app_state

blueprint = Blueprint("amend", __name__)

_NOT_PREVIEWED = "You edited the payload after the preview. Review the new changes below."


@blueprint.post("/events/<event_id>/amend")
@permission_required(
    Permission.EVENTS_REDRIVE, draft_label="Preview changes", max_bytes=BodyLimit.PAYLOAD_FORM
)
def single(session: Session, event_id: str) -> ResponseReturnValue:
    """Redirect to the editor, or preview a submitted `payload`. With `step=go`, apply the preview.

    As a POST, no other site can cause the audited read.
    """
    return _edit(
        session, inspect_event(session, current_user.admin, decode_id(Prefix.EVENT, event_id))
    )


@blueprint.get("/events/<event_id>/editor")
@permission_required(Permission.EVENTS_REDRIVE)
def show_editor(session: Session, event_id: str) -> ResponseReturnValue:
    """Show the editor. Without a valid `view`, or after the quarantine, redirect to the event."""
    event = inspect_event(session, current_user.admin, decode_id(Prefix.EVENT, event_id))
    is_requested = unseal(session, request.args.get("view", ""), purpose=request.path) is not None
    if not is_requested or event.status is not Status.QUARANTINED:
        return redirect(url_for("console.events.show", event_id=event_id), 303)
    return _edit(session, event)


def _edit(session: Session, event: EventDetail) -> ResponseReturnValue:
    admin, raw_id = current_user.admin, decode_id(Prefix.EVENT, event.event_id)
    step, edited = request.form.get("step"), request.form.get("payload", "")
    edited = edited.replace("\r\n", "\n")
    quarantined = event.status is Status.QUARANTINED and event.superseded_by is None
    if event.assigned or not quarantined:
        return render_template("console/quarantine/no_matches.html", assigned=quarantined), 409
    check_may_amend(session, admin)
    if not is_editable(event.payload_bytes or 0):
        return render_template("console/quarantine/no_matches.html", too_large=True), 409
    if request.method == "POST" and "payload" not in request.form:
        view = seal(session, "", purpose=url_for(".show_editor", event_id=event.event_id))
        return redirect(url_for(".show_editor", event_id=event.event_id, view=view), 303)
    original = format_json(read_payload(session, admin, raw_id) or b"{}")
    order = jobs.BulkRequest(
        action=BulkAction.AMEND,
        chosen=[raw_id],
        reason=forms.read_reason(),
        force=request.form.get("force") == "yes",
        amended_payload=edited.encode("utf-8", "surrogatepass"),
    )
    needs_force = _needs_force(session, admin, order)
    error, field, diff, is_edited = None, "payload", None, "payload" in request.form
    if not is_edited:
        edited = original
    else:
        error = validate_json(edited, max_bytes=app_state().settings.payload_limit_bytes)
        error = error or _validate_type(session, not_null(raw_id), edited)
        diff = diff_lines(original, edited) if error is None else None
        if error is None and step == "go" and forms.check_reason():
            error, field = forms.check_reason(), "audit_reason"
        elif error is None and step == "go" and needs_force and not order.force:
            error = "This event might run twice or in the wrong order. Select “Amend anyway” to continue."
            field = "force"
    problem = forms.FormError(error, field) if error else None
    if step == "go" and problem is None and list_differences({"Payload": edited}):
        problem = forms.FormError(_NOT_PREVIEWED, status=409)
    if step == "go" and problem is None:
        try:
            copy_id = amend_now(session, admin, order)
        except (ValidationFailed, *SKIPPED_ERRORS):
            return render_template("console/quarantine/no_matches.html"), 409
        return redirect(url_for("console.events.show", event_id=copy_id), 303)
    return render_form(
        "console/quarantine/amend_event.html",
        event=event,
        labels=load_labels(session, admin, [event.event_id]),
        json_text=edited,
        reason=forms.read_typed_reason(),
        error=problem,
        needs_force=needs_force,
        force=order.force,
        checked=is_edited,
        diff=diff,
        names=load_names(session, [event.recipient_id]),
    )


def is_editable(payload_bytes: int) -> bool:
    """Return whether the editor can show a payload. The member must still bring it below the limit."""
    return payload_bytes <= max(MAX_RAW_BYTES, app_state().settings.payload_limit_bytes)


def _validate_type(session: Session, event_id: bytes, text: str) -> str | None:
    try:
        check_amended_payload(session, [event_id], text.encode())
    except ValidationFailed as error:
        return f"The payload's type {error.members['errors'][0]['detail']}"
    return None


def _needs_force(session: Session, admin: AdminCaller, order: jobs.BulkRequest) -> bool:
    try:
        return not jobs.preview_job(
            session, admin, replace(order, force=False, amended_payload=b"{}")
        ).total
    except ValidationFailed:  # The event has left the quarantine. Amending will report that.
        return False


def validate_json(text: str, *, max_bytes: int) -> str | None:
    """Return why the text is not a valid payload, with its position, or None."""
    if (size := len(text.encode("utf-8", "surrogatepass"))) > max_bytes:
        return f"The payload is {size:,} bytes. The limit is {max_bytes:,} bytes."
    try:
        value = json.loads(text, parse_int=float)  # int() refuses more than 4,300 digits
    except json.JSONDecodeError as error:
        return f"Line {error.lineno}, column {error.colno}: {error.msg}."
    except RecursionError:
        return f"The payload is nested more than {MAX_DEPTH} levels deep."
    if not isinstance(value, dict):
        return "Line 1, column 1: The payload must be a JSON object."
    if NESTED.match(text.lstrip().encode("utf-8", "surrogatepass")) is None:
        return f"The payload is nested more than {MAX_DEPTH} levels deep."
    try:
        orjson.loads(text)
    except (orjson.JSONDecodeError, UnicodeEncodeError) as error:
        return f"The payload is not valid JSON: {error}."
    return None
