"""Cancel pending and scheduled events in bulk: a dry run, then a job for the counted events.

A parameter that the job cannot apply is an error. Ignoring it would cancel more than was asked for.
"""

from __future__ import annotations

from datetime import timedelta
from typing import Any

from flask import Blueprint, request, url_for
from sqlalchemy.orm import Session
from werkzeug import Response
from werkzeug.datastructures import MultiDict

from blueprints.console.common import current_user, forms, permission_required, render_form
from blueprints.console.common.guard import CSRF_FIELD
from blueprints.console.common.lookups import load_names
from blueprints.console.inboxes.event_list import MAX_VALUE_LENGTH, VERBATIM_FIELDS
from blueprints.console.quarantine.filter import COUNTED_AT_FIELD, MAX_SELECTED_EVENTS, TIME_RANGES
from blueprints.console.quarantine.jobs import start_job_once
from restante.bulk import jobs
from restante.bulk.jobs import BulkRequest
from restante.bulk.waiting_events import WaitingFilter, check_names, select_waiting
from restante.errors import NotFound, ValidationFailed
from restante.ids import Prefix, decode_id, encode_id
from restante.lifecycle import Status
from restante.models.bulk import BulkAction
from restante.permissions.roles import Permission
from restante.storage.clock import database_now
from restante_server.extensions import app_state, run_transaction

blueprint = Blueprint("bulk_cancel", __name__)

TEXT_FILTERS = {
    "recipient": "Inbox",
    "producer": "Producer",
    "sender": "Producer name",
    "project": "Project",
    "type": "Type",
    "correlation_id": "Correlation ID",
    "ordering_key": "Ordering key",
}
TIME_FILTERS = {"since": "From (UTC)", "until": "Until (UTC)"}
STATES = (Status.PENDING, Status.SCHEDULED)
MAX_LISTED_INBOXES = 10
_FILTERS = (*TEXT_FILTERS, *TIME_FILTERS, "state", "hours")
_OTHER_FIELDS = ("event", "selected", "why", COUNTED_AT_FIELD, CSRF_FIELD, forms.FORM_KEY_FIELD)


@blueprint.get("/events/cancel")
@permission_required(Permission.EVENTS_CANCEL, own_transactions=True)
def confirm() -> Response:
    """Show a dry run for the selected events, or for the filter."""
    return _render_form(request.args)


@blueprint.post("/events/cancel")
@permission_required(Permission.EVENTS_CANCEL, own_transactions=True)
def start() -> Response:
    """Start the job. Events that were published after the dry run are not cancelled."""
    form = request.form
    if message := forms.check_reason():
        return _render_form(form, forms.FormError(errors={"why": message}))
    try:
        chosen = run_transaction(lambda session: _build_filter(session, form))
        job_request = _build_request(chosen, forms.read_reason())
        return run_transaction(lambda session: start_job_once(session, job_request))
    except (NotFound, ValidationFailed) as error:
        return _render_form(form, forms.FormError(errors=_describe(error)))


def _read_filters(fields: MultiDict[str, str]) -> dict[str, str]:
    """Return the filters that are set. Raise InvalidInput for one that is unknown or repeated."""
    filters: dict[str, str] = {}
    for given, text in fields.items(multi=True):
        name = "recipient" if given == "inbox" else given  # The event list calls it inbox.
        if name in _OTHER_FIELDS or not text.strip():
            continue
        if name not in _FILTERS:
            raise _invalid(
                given[:60],
                "Events cannot be cancelled by this filter. Remove it, or select the events in the list",
            )
        if name in filters:
            raise _invalid(given, "This filter appears more than once. Keep one value")
        if len(text) > MAX_VALUE_LENGTH:
            raise _invalid(given, f"Enter up to {MAX_VALUE_LENGTH} characters")
        filters[name] = text if name in VERBATIM_FIELDS else text.strip()
    return filters


def _read_event_ids(fields: MultiDict[str, str]) -> tuple[bytes, ...]:
    ids = dict.fromkeys(decode_id(Prefix.EVENT, text) for text in fields.getlist("event"))
    if None in ids or len(ids) > MAX_SELECTED_EVENTS or ("selected" in fields and not ids):
        raise _invalid("events", f"Select 1 to {MAX_SELECTED_EVENTS} events in the list")
    return tuple(filter(None, ids))


def _invalid(name: str, message: str) -> forms.InvalidInput:
    detail = f"{forms.join_errors({name: message})} Nothing was changed."
    return forms.InvalidInput(detail, back_url=url_for("console.events.index"))


def _build_filter(session: Session, fields: MultiDict[str, str]) -> WaitingFilter:
    """Build the job's filter. Raise NotFound or ValidationFailed for a value that is wrong."""
    filters, now = _read_filters(fields), database_now(session)
    state = next((state for state in STATES if state == filters.get("state")), None)
    if "state" in filters and state is None:
        raise ValidationFailed.at(
            "/state", "Only pending and scheduled events can be cancelled in bulk"
        )
    given = {**filters, COUNTED_AT_FIELD: fields.get(COUNTED_AT_FIELD, "")}
    times, invalid = forms.parse_times(given, COUNTED_AT_FIELD, *TIME_FILTERS)
    if invalid:
        raise ValidationFailed.at(f"/{min(invalid)}", forms.INVALID_DATETIME)
    counted_at, since = times.get(COUNTED_AT_FIELD, now), times.get("since")
    if "hours" in filters and filters["hours"] not in TIME_RANGES:
        raise ValidationFailed.at("/hours", forms.INVALID_CHOICE)
    if "hours" in filters and not filters.keys() & TIME_FILTERS.keys():
        since = counted_at - timedelta(hours=int(filters["hours"]))
    if sender := filters.get("sender"):
        names = load_names(session, [sender])
        filters["sender"] = names.get(sender, sender)
    texts: dict[str, Any] = {name: filters.get(name) for name in TEXT_FILTERS}
    chosen = WaitingFilter(
        **texts,
        status=state,
        since=since,
        until=times.get("until"),
        event_ids=_read_event_ids(fields),
        published_by=counted_at,
    )
    check_names(session, current_user.admin.tenant_id, chosen)
    return chosen


def _build_request(chosen: WaitingFilter, reason: str) -> BulkRequest:
    selection = select_waiting(app_state().database, current_user.admin, chosen)
    return BulkRequest(action=BulkAction.CANCEL, chosen=selection, reason=reason)


def _describe(error: NotFound | ValidationFailed) -> dict[str, str]:
    if isinstance(error, NotFound):
        return {"filter": error.detail}
    errors = forms.field_errors(error)
    if "filter" not in errors:
        return {"filter": forms.join_errors(errors)}
    is_producer = error.members["errors"][0]["pointer"].endswith("producer")
    return {
        "filter": f"The producer {errors['filter']}" if is_producer else "Enter at least one filter"
    }


def _render_form(fields: MultiDict[str, str], error: forms.FormError | None = None) -> Response:
    admin, preview, chosen = current_user.admin, None, None
    filters, event_ids = _read_filters(fields), _read_event_ids(fields)
    try:
        if filters or event_ids:
            chosen = run_transaction(lambda session: _build_filter(session, fields))
            job_request = _build_request(chosen, "")
            preview = run_transaction(lambda session: jobs.preview_job(session, admin, job_request))
    except (NotFound, ValidationFailed) as exc:
        error = forms.FormError(errors=_describe(exc), status=422 if error else 200)
    inboxes = preview.inboxes[:MAX_LISTED_INBOXES] if preview else ()
    return run_transaction(
        lambda session: render_form(
            "console/inboxes/bulk_cancel.html",
            error=error,
            text_filters=TEXT_FILTERS,
            time_filters=TIME_FILTERS,
            filters=filters,
            chosen=chosen,
            event_ids=[encode_id(Prefix.EVENT, event_id) for event_id in event_ids],
            preview=preview,
            inboxes=inboxes,
            names=load_names(session, [agent_id for agent_id, _ in inboxes]),
            reason=request.form.get("why", "")[: forms.MAX_REASON_LENGTH],
            max_reason_length=forms.MAX_REASON_LENGTH,
            max_filter_length=MAX_VALUE_LENGTH,
        )
    )
