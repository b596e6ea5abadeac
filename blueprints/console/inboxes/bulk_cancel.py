"""Cancel pending and scheduled events in bulk: a dry run, then a job for the counted events.

A parameter that the job cannot apply is an error. Ignoring it would cancel more than was asked for.
"""

from __future__ import annotations

from dataclasses import replace

from flask import Blueprint, flash, redirect, request, url_for
from sqlalchemy.orm import Session
from werkzeug import Response
from werkzeug.datastructures import ImmutableMultiDict, MultiDict

from blueprints.console.common import (
    current_user,
    forms,
    permission_required,
    render_form,
    saved_forms,
)
from blueprints.console.common.drafts import DRAFT_FIELD, QUERY_FIELD
from blueprints.console.common.event_selection import (
    FILTER_LABELS,
    FREE_TEXT_FILTERS,
    EventSelection,
    read_bulk_selection,
    trim_filters,
)
from blueprints.console.common.lookups import load_names
from blueprints.console.common.shown import SHOWN_FIELD, list_differences
from blueprints.console.quarantine.jobs import start_job
from restante.bulk import jobs
from restante.bulk.jobs import BulkRequest
from restante.bulk.waiting_events import select_waiting
from restante.ids import Prefix, decode_id, parse_id
from restante.inbox.reading.event_filter import CANCEL_FILTERS, MAX_VALUE_LENGTH, InvalidFilter
from restante.models.bulk import BulkAction
from restante.models.types import not_null
from restante.permissions.roles import Permission
from restante.quarantine.selection import MAX_JOB_EVENTS, BulkSelection
from restante_server.extensions import app_state, run_transaction

blueprint = Blueprint("bulk_cancel", __name__)

MAX_LISTED_INBOXES = 10
MAX_FORM_BYTES = 40 * MAX_JOB_EVENTS
_COUNTED_FIELD = "counted_events"
"""The ids of the events that the dry run counted, in hexadecimal and separated by spaces."""
_EDITED_FIELD = "edited"
"""Marks the page's own filter form, in which a blank field means "Any"."""
_PREVIEW_FIELD = "preview"
_FILTER_CHANGED = (
    "You changed the filter after the dry run, so nothing was cancelled. Review the new count."
)


@blueprint.get("/events/cancel")
@permission_required(Permission.EVENTS_CANCEL, own_transactions=True)
def confirm() -> Response:
    """Show a dry run for the selected events, for the filter, or for a saved form."""
    if DRAFT_FIELD not in request.args:
        return _render_form(_read_selection(request.args))
    draft = run_transaction(
        lambda session: saved_forms.load_draft(session, request.args[DRAFT_FIELD])
    )
    if draft.action != request.path:
        raise saved_forms.DraftNotFound
    request.form = ImmutableMultiDict(
        [f for f in draft.fields if f[0] not in ("counted", QUERY_FIELD)]
    )
    saved_forms.mark_resumed()
    return _render_form(_read_selection(request.form))


def _resume(session: Session) -> Response:
    """Leave the transaction, because a dry run needs its own."""
    draft_id = not_null(request.view_args)["draft_id"]
    return redirect(url_for("console.bulk_cancel.confirm", draft=draft_id), 303)


@blueprint.post("/events/cancel")
@permission_required(
    Permission.EVENTS_CANCEL, resume=_resume, own_transactions=True, max_bytes=MAX_FORM_BYTES
)
def start() -> Response:
    """Start the job, if the dry run was for the filter on the screen. Otherwise, repeat the dry run.

    The job takes only counted events, even if others have become pending since the dry run.
    """
    form = request.form.copy()
    if _PREVIEW_FIELD in form:
        form.poplist("counted")
    selection = _read_selection(form)
    if not (selection.fields or selection.events or selection.errors):
        selection = selection.with_errors({"filter": "Enter at least one filter"})
    if selection.errors or _PREVIEW_FIELD in form:
        return _render_form(selection)
    if list_differences(dict(selection.chips())):
        return _render_form(selection, forms.FormError(_FILTER_CHANGED, status=409))
    if message := forms.check_reason():
        return _render_form(selection, forms.FormError(errors={"audit_reason": message}))
    try:
        chosen = _select_events(selection)
    except InvalidFilter as invalid:
        return _render_form(selection.with_errors(invalid.problems))
    counted = set(form.get(_COUNTED_FIELD, "").split())
    chosen = replace(chosen, events=[id_ for id_ in chosen.events if id_.hex() in counted])
    job_request = BulkRequest(action=BulkAction.CANCEL, chosen=chosen, reason=forms.read_reason())
    response = run_transaction(lambda session: start_job(session, job_request))
    if chips := selection.chips():
        flash(f"Cancelling the events that match: {', '.join(map(' '.join, chips))}.")
    return response


def _read_selection(args: MultiDict[str, str]) -> EventSelection:
    """Read the selection. Raise InvalidInput for an error that the filter form cannot correct."""
    fields = trim_filters(args, _list_unedited(args)) if _EDITED_FIELD in args else args
    own_fields = (_EDITED_FIELD, _PREVIEW_FIELD, _COUNTED_FIELD, SHOWN_FIELD)
    selection = run_transaction(
        lambda session: read_bulk_selection(session, CANCEL_FILTERS, fields, own_fields)
    )
    is_malformed = not all(decode_id(Prefix.EVENT, text) for text in selection.events)
    if is_malformed or ("selected" in args and not selection.events):
        selection = selection.with_errors({"event": "Select at least one event in the list"})
    if selection.errors.keys() - CANCEL_FILTERS.descriptions.keys():
        detail = f"{forms.join_errors(selection.errors)} Nothing was changed."
        raise forms.InvalidInput(detail, back_url=url_for("console.events.index"))
    return selection


def _list_unedited(args: MultiDict[str, str]) -> list[str]:
    """Return the free-text filters that still have the value of the last dry run."""
    values = {FILTER_LABELS[name]: args.get(name, "") for name in FREE_TEXT_FILTERS}
    edited = {difference.label for difference in list_differences(values)}
    return [name for name in FREE_TEXT_FILTERS if FILTER_LABELS[name] not in edited]


def _select_events(selection: EventSelection) -> BulkSelection:
    return select_waiting(
        app_state().database,
        current_user.admin,
        selection.filter,
        event_ids=[parse_id(Prefix.EVENT, text) for text in selection.events],
        published_by=selection.counted_at,
    )


def _render_form(selection: EventSelection, error: forms.FormError | None = None) -> Response:
    admin, preview, counted = current_user.admin, None, ""
    if (selection.fields or selection.events) and not selection.errors:
        try:
            chosen = _select_events(selection)
            counted = " ".join(id_.hex() for id_ in chosen.events)
            job_request = BulkRequest(action=BulkAction.CANCEL, chosen=chosen, reason="")
            preview = run_transaction(lambda session: jobs.preview_job(session, admin, job_request))
        except InvalidFilter as invalid:
            selection = selection.with_errors(invalid.problems)
    if selection.errors:
        error = forms.FormError(errors=selection.errors)
    inboxes = preview.inboxes[:MAX_LISTED_INBOXES] if preview else ()
    return run_transaction(
        lambda session: render_form(
            "console/inboxes/bulk_cancel.html",
            error=error,
            selection=selection,
            preview=preview,
            counted_events=counted,
            inboxes=inboxes,
            names=load_names(session, [agent_id for agent_id, _ in inboxes]),
            reason=request.form.get("audit_reason", "")[: forms.MAX_REASON_LENGTH],
            max_reason_length=forms.MAX_REASON_LENGTH,
            max_filter_length=MAX_VALUE_LENGTH,
        )
    )
