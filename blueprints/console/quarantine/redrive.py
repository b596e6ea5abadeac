"""Bulk redrive and discard: a dry run, then a job that covers exactly the counted events."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from flask import Blueprint, redirect, render_template, request, url_for
from flask.typing import ResponseReturnValue
from sqlalchemy.orm import Session
from werkzeug import Response
from werkzeug.datastructures import MultiDict

from blueprints.api_common import BodyLimit
from blueprints.console.common import current_user, drafts, forms, permission_required, render_form
from blueprints.console.common.event_selection import EventSelection, read_bulk_selection
from blueprints.console.common.lookups import load_names
from blueprints.console.common.responses import render_form_error
from blueprints.console.common.return_link import BACK_FIELD
from blueprints.console.common.submissions import allow_resubmission
from blueprints.console.quarantine.jobs import start_job
from blueprints.console.quarantine.listing import list_causes, list_unfinished_jobs
from restante.bulk import jobs
from restante.errors import ValidationFailed
from restante.ids import Prefix, decode_id
from restante.inbox.reading.event_filter import QUARANTINE_FILTERS, InvalidFilter
from restante.models.bulk import BulkAction
from restante.models.types import not_null
from restante.permissions.roles import Permission
from restante.reporting.events.event_detail import inspect_event
from restante.reporting.inboxes.overviews import read_inboxes
from restante_server.extensions import htmx

blueprint = Blueprint("redrive", __name__)

MAX_INBOXES_SHOWN = 6
"""The number of affected inboxes that a dry run names."""
SELECTION_CHANGED = (
    "The matching events changed after the dry run, so the job was not started. "
    "Review the new counts and submit again."
)
_OWN_FIELDS = ("draft", "fault", "field", "force", "matched", "to", "total", "typed", "rollout")
"""The fields of the form and of its draft that select no events."""
INVALID_REASON = (
    f"Enter a reason of up to {forms.MAX_REASON_LENGTH:,} characters. Nothing was changed."
)


@blueprint.get("/quarantine/redrive")
@permission_required(Permission.EVENTS_REDRIVE)
def confirm(session: Session) -> ResponseReturnValue:
    """Show a dry run of redriving the selected events."""
    return _render_dry_run(session, BulkAction.REDRIVE)


@blueprint.post("/quarantine/redrive")
@permission_required(Permission.EVENTS_REDRIVE, max_bytes=BodyLimit.PAYLOAD_FORM)
def create(session: Session) -> ResponseReturnValue:
    """Start a job that redrives the counted events."""
    return _start_job(session, BulkAction.REDRIVE)


@blueprint.get("/quarantine/discard")
@permission_required(Permission.EVENTS_DISCARD)
def confirm_discard(session: Session) -> ResponseReturnValue:
    """Show a dry run of discarding the selected events."""
    return _render_dry_run(session, BulkAction.DISCARD)


@blueprint.post("/quarantine/discard")
@permission_required(Permission.EVENTS_DISCARD, max_bytes=BodyLimit.PAYLOAD_FORM)
def discard(session: Session) -> ResponseReturnValue:
    """Start a job that discards the counted events."""
    return _start_job(session, BulkAction.DISCARD)


def _render_dry_run(session: Session, action: BulkAction) -> ResponseReturnValue:
    if request.args.keys() <= {BACK_FIELD}:  # The address that the form posts to was reopened.
        return redirect(url_for("console.quarantine.index"), 303)
    admin, draft = current_user.admin, drafts.load_bulk_form(session)
    is_in_draft = request.args.keys() <= {drafts.DRAFT_FIELD, BACK_FIELD}
    if is_in_draft and BACK_FIELD in draft and BACK_FIELD not in request.args:
        # The member had to sign in again, which keeps only a short URL.
        url = url_for(
            drafts.BULK_FORMS[action], draft=request.args["draft"], back=draft[BACK_FIELD]
        )
        return redirect(url, 303)
    selection = _read_selection(session, draft if is_in_draft else request.args)
    order = jobs.BulkRequest(action=action, chosen=selection.target, reason="", canary=True)
    try:
        dry_run = jobs.preview_job(session, admin, order)
    except InvalidFilter as error:
        raise _invalid(forms.join_errors(error.problems)) from None
    except ValidationFailed:
        return _render_no_matches(action, status=404)
    if not dry_run.matched:
        # A cause without events is treated as unknown.
        status = 404 if "failure_signature" in selection.fields else 200
        return _render_no_matches(action, status=status, everything=not selection.fields)
    causes = [] if selection.events else list_causes(session, selection.filter)
    running = list_unfinished_jobs(session, selection.target)
    first = None
    if dry_run.first_event_id is not None:
        first = inspect_event(session, admin, decode_id(Prefix.EVENT, dry_run.first_event_id))
    ids = [agent_id for agent_id, _ in dry_run.inboxes[:MAX_INBOXES_SHOWN]]
    if first is not None:
        ids.append(first.recipient_id)
    return render_form(
        "console/quarantine/redrive_or_discard.html",
        action=action,
        selection=selection,
        dry_run=dry_run,
        reason=draft.get("audit_reason", "")[: forms.MAX_REASON_LENGTH],
        rollout="now" if draft.get("rollout") == "now" else "canary",
        cause=causes[0] if causes and "failure_signature" in selection.fields else None,
        causes=causes,
        first_event=first,
        names=load_names(session, [*ids, *(progress.job.actor_id for progress in running)]),
        running=running,
        max_inboxes=MAX_INBOXES_SHOWN,
        inboxes=read_inboxes(session, admin, list(set(ids))),
        force="force" in draft,
        error=forms.FormError(draft.get("fault"), draft.get("field"), status=200),
    )


def _render_no_matches(
    action: str, *, status: int, everything: bool = False
) -> ResponseReturnValue:
    """Show that no selected event is in quarantine. `everything` means that all were selected."""
    html = render_template(
        "console/quarantine/no_matches.html", action=action, everything=everything
    )
    return html, status


def _read_selection(session: Session, args: MultiDict[str, str]) -> EventSelection:
    """Return the selection as of its dry run. Raise InvalidInput if it is invalid or empty."""
    selection = read_bulk_selection(session, QUARANTINE_FILTERS, args, _OWN_FIELDS)
    if selection.errors:
        raise _invalid(forms.join_errors(selection.errors))
    if "selected" in args and not selection.events:
        raise _invalid("Go back and select at least one event.", "No events selected")
    if not (selection.events or selection.fields or "all" in args):
        detail = (
            "Select a cause or individual events. To select every quarantined event, add ?all=yes "
            "to the URL."
        )
        raise _invalid(detail, "No events selected")
    return replace(selection, filter=selection.filter.before(not_null(selection.counted_at)))


def _invalid(detail: str, title: str = "Invalid request") -> forms.InvalidInput:
    back_url = url_for("console.quarantine.index")
    return forms.InvalidInput(f"{detail} Nothing was changed.", title=title, back_url=back_url)


def _redirect_to_form(
    session: Session, action: str, extra: Mapping[str, str], *, recount: bool = False
) -> Response:
    """Save the input and `extra` as a draft, and redirect to an action's form for the same events.

    With `recount`, the form also selects the events that were quarantined after the dry run.
    """
    fields: dict[str, Any] = _read_selection(session, request.form).form_fields.to_dict(flat=False)
    fields[drafts.DRAFT_FIELD] = drafts.save_bulk_form(session, **extra)
    if recount:
        del fields["counted"]
    allow_resubmission()
    return redirect(url_for(drafts.BULK_FORMS[action], **fields), 303)


def _show_error(session: Session, action: str, error: str, field: str = "") -> Response:
    """Show an error in place, or redirect to the form with the input and the error in a draft."""
    if htmx and error != SELECTION_CHANGED:
        return render_form_error(error)
    saved = {"fault": error, "field": field}
    return _redirect_to_form(session, action, saved, recount=error == SELECTION_CHANGED)


def _start_job(session: Session, action: BulkAction) -> ResponseReturnValue:
    form = request.form
    if form.get("to") in drafts.BULK_FORMS:  # Switch the action or refresh the counts.
        return _redirect_to_form(session, form["to"], {}, recount=True)
    if forms.check_reason():
        return _show_error(session, action, INVALID_REASON, "audit_reason")
    force = action is BulkAction.REDRIVE and form.get("force") == "yes"
    expected = forms.parse_count(form.get("matched" if force else "total", ""))
    if not force and expected == 0:
        error = (
            "All of these events might run twice or in the wrong order. Select the checkbox to "
            "include them. Nothing was changed."
        )
        return _show_error(session, action, error, "force")
    if action is BulkAction.DISCARD and forms.parse_count(form.get("typed", "")) != expected:
        error = "The number you typed does not match the number of events. Nothing was changed."
        return _show_error(session, action, error, "typed")
    selection = _read_selection(session, form)
    order = jobs.BulkRequest(
        action=action,
        chosen=selection.target,
        counted_at=selection.counted_at if selection.events else None,  # A filter ends there.
        reason=forms.read_reason(),
        force=force,
        canary=form.get("rollout") != "now",
        expected=-1 if expected is None else expected,
    )
    try:
        return start_job(session, order)
    except jobs.SelectionChanged:
        return _show_error(session, action, SELECTION_CHANGED)
    except ValidationFailed:
        return _render_no_matches(action, status=404)
