"""Cancel pending and scheduled events in bulk, after a preview."""

from __future__ import annotations

from flask import Blueprint, Response, request, url_for

from blueprints.api.call import Affects
from blueprints.console.forms import create_once, field_errors, new_form_key
from blueprints.console.guard import permission_required
from blueprints.console.layout import render_page
from blueprints.console.quarantine.redrive import MAX_REASON_LENGTH
from blueprints.console.responses import redirect
from blueprints.console.user import current_user
from restante.accounts.names import display_names
from restante.errors import NotFound, ValidationFailed
from restante.permissions.roles import Permission
from restante.quarantine import jobs
from restante.quarantine.jobs import TriageAction, TriageRequest
from restante.quarantine.waiting_events import WaitingFilter, check_names
from restante.storage.ids import Prefix, encode_id
from restante.storage.transaction import Session

blueprint = Blueprint("bulk_cancel", __name__)

FILTER_LABELS = {"recipient": "Inbox", "producer": "Producer", "project": "Project", "type": "Type"}
MAX_LISTED_INBOXES = 10


@blueprint.get("/events/cancel")
@permission_required(Permission.EVENTS_CANCEL)
def confirm(session: Session) -> Response:
    """Show the filter, and the events that it selects."""
    return _render_form(session)


@blueprint.post("/events/cancel")
@permission_required(Permission.EVENTS_CANCEL, changes=Affects.QUARANTINE)
def start(session: Session) -> Response:
    """Start the job for the events that match the filter now."""
    reason = request.form.get("why", "").strip()
    if not 0 < len(reason) <= MAX_REASON_LENGTH:
        errors = {"why": f"Enter a reason of 1 to {MAX_REASON_LENGTH:,} characters."}
        return _render_form(session, status=422, errors=errors)
    try:
        job_request = _build_request(session, reason)
        job_id = create_once(
            session, lambda: jobs.start_job(session, current_user.admin, job_request)
        )
    except (NotFound, ValidationFailed) as error:
        return _render_form(session, status=422, errors=_describe(error))
    return redirect(url_for("console.jobs.show", job_id=encode_id(Prefix.JOB, job_id)))


def _read_filters() -> dict[str, str]:
    values = {name: request.values.get(name, "").strip()[:190] for name in FILTER_LABELS}
    return {name: value for name, value in values.items() if value}


def _build_request(session: Session, reason: str) -> TriageRequest:
    chosen = WaitingFilter(**_read_filters())
    check_names(session, current_user.admin.tenant_id, chosen)
    return TriageRequest(action=TriageAction.CANCEL, chosen=chosen, reason=reason)


def _describe(error: NotFound | ValidationFailed) -> dict[str, str]:
    if isinstance(error, NotFound):
        return {"filter": error.detail}
    subject = "The producer" if _read_filters() else "The filter"
    return {"filter": f"{subject} {field_errors(error)['filter']}"}


def _render_form(
    session: Session, *, status: int = 200, errors: dict[str, str] | None = None
) -> Response:
    admin, filters, preview = current_user.admin, _read_filters(), None
    try:
        if filters:
            preview = jobs.preview_job(session, admin, _build_request(session, ""))
    except (NotFound, ValidationFailed) as error:
        errors = _describe(error)
    inboxes = preview.inboxes[:MAX_LISTED_INBOXES] if preview else ()
    return render_page(
        "inboxes/bulk_cancel.html",
        session,
        section="events",
        status=status,
        errors=errors or {},
        labels=FILTER_LABELS,
        filters=filters,
        preview=preview,
        inboxes=inboxes,
        names=display_names(session, admin.tenant_id, [agent_id for agent_id, _ in inboxes]),
        reason=request.form.get("why", "")[:MAX_REASON_LENGTH],
        max_reason_length=MAX_REASON_LENGTH,
        form_key=new_form_key(),
    )
