"""The tenant's events, and the page of one event."""

from __future__ import annotations

from datetime import timedelta
from functools import partial

from flask import Blueprint, redirect, request, url_for
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.common import current_user, permission_required, render_form
from blueprints.console.common.forms import FormError, check_reason, read_reason
from blueprints.console.common.guard import is_background_request
from blueprints.console.common.lookups import load_names
from blueprints.console.common.responses import attachment
from blueprints.console.common.sealed import seal, unseal
from blueprints.console.inboxes.event_list import render_event_list
from blueprints.console.inboxes.timeline import build_timeline
from blueprints.console.quarantine.amend import is_editable
from restante.accounts.projects import load_projects
from restante.accounts.tenants import load_redacted_paths
from restante.errors import EventFinal, NotFound, RepublishRefused
from restante.ids import Prefix, decode_id
from restante.inbox.events.failed_calls import FailedCall
from restante.inbox.publishing.provenance import WORK_ASSIGNMENT
from restante.inbox.reading.event_chain import load_chain
from restante.inbox.state.cancel import cancel_as_admin
from restante.lifecycle import FINAL_STATUSES, Status
from restante.models.audit import AuditEntry
from restante.operations.resend import can_resend
from restante.permissions.roles import Permission
from restante.quarantine.amend import find_replacement
from restante.quarantine.listing import COUNT_CAP, count_quarantined
from restante.quarantine.republish import republish
from restante.questions.answerers import is_answerer
from restante.questions.answering import find_answer
from restante.questions.listing import audit_reads
from restante.reporting.events import event_detail
from restante.reporting.events.conversations import load_thread
from restante.reporting.events.event_copies import load_copy_links
from restante.reporting.events.event_labels import load_labels
from restante.reporting.events.event_questions import list_questions
from restante.reporting.inboxes.inbox_changes import list_inbox_changes
from restante.reporting.inboxes.overviews import read_inbox
from restante.reporting.inboxes.wait_details import load_details
from restante.reporting.inboxes.waits import find_wait
from restante.storage.clock import database_now
from restante.times import parse_time

blueprint = Blueprint("events", __name__)

MAX_CHAIN_EVENTS = 20
MAX_THREAD_EVENTS = 20
SLOW_WAIT = timedelta(seconds=1)
"""The timeline of an event that waited this long includes the changes to its inbox."""


@blueprint.get("/events")
@permission_required(Permission.EVENTS_READ)
def index(session: Session) -> Response:
    """List one page of events, newest first, filtered by the query string."""
    return render_event_list(session)


@blueprint.get("/events/<event_id>")
@permission_required(Permission.EVENTS_READ)
def show(session: Session, event_id: str) -> Response:
    """Show an event with its result. A quarantined event also shows its payload and stack trace."""
    return _render_event(session, event_id)


@blueprint.post("/events/<event_id>/payload")
@permission_required(Permission.EVENTS_READ, is_repeatable=True)
def open_payload(session: Session, event_id: str) -> Response:
    """Redirect to the event with its payload. As a POST, no other site can cause the audited read."""
    event_detail.inspect_event(
        session, current_user.admin, decode_id(Prefix.EVENT, event_id)
    )  # Or NotFound.
    view = seal(session, "", purpose=request.path)
    return redirect(url_for(".show_payload", event_id=event_id, view=view), 303)


@blueprint.get("/events/<event_id>/cancel")
@permission_required(Permission.EVENTS_READ)
def confirm_cancel(session: Session, event_id: str) -> Response:
    """Show an event with the form that cancels it."""
    return _render_event(session, event_id, confirming_cancel=True)


@blueprint.get("/events/<event_id>/payload")
@permission_required(Permission.EVENTS_READ)
def show_payload(session: Session, event_id: str) -> Response:
    """Show an event with its payload and result, and audit it. Without a valid `view`, redirect."""
    admin, raw_id = current_user.admin, decode_id(Prefix.EVENT, event_id)
    if unseal(session, request.args.get("view", ""), purpose=request.path) is not None:
        return _render_event(
            session, event_id, content=event_detail.read_content(session, admin, raw_id)
        )
    event_detail.inspect_event(session, admin, raw_id)  # Raises NotFound.
    return redirect(url_for(".show", event_id=event_id), 303)


@blueprint.post("/events/<event_id>/raw")
@permission_required(Permission.EVENTS_READ)
def download(session: Session, event_id: str) -> Response:
    """Return the exact payload as a file. The member must be allowed to see it unredacted."""
    payload = event_detail.read_payload(
        session, current_user.admin, decode_id(Prefix.EVENT, event_id)
    )
    if payload is None:
        raise NotFound
    return attachment(payload, "application/json", f"{event_id}.json")


@blueprint.post("/events/<event_id>/steps")
@permission_required(Permission.EVENTS_READ)
def download_steps(session: Session, event_id: str) -> Response:
    """Return the results of steps and the answers as a file, because the page shows only their start."""
    content = event_detail.read_content(
        session, current_user.admin, decode_id(Prefix.EVENT, event_id)
    )
    if not (content.step_results or content.answers):
        raise NotFound
    saved = b'{"steps":%b,"answers":%b}' % (content.step_results or b"{}", content.answers or b"{}")
    return attachment(saved, "application/json", f"{event_id}-steps.json")


@blueprint.post("/events/<event_id>/cancel")
@permission_required(Permission.EVENTS_CANCEL, draft_label="Cancel event")
def cancel(session: Session, event_id: str) -> Response:
    """Cancel an event. An agent that has claimed it is asked to stop, but its ack still wins."""
    if error := check_reason():
        return _render_event(session, event_id, FormError(error))
    try:
        cancel_as_admin(
            session, current_user.admin, decode_id(Prefix.EVENT, event_id), read_reason()
        )
    except EventFinal as exc:
        if (status := exc.members["event_status"]) != Status.CANCELLED:
            error = f"This event is already {status}, so you cannot cancel it."
            return _render_event(session, event_id, FormError(error, status=409))
    return redirect(url_for(".show", event_id=event_id), 303)


@blueprint.post("/events/<event_id>/republish")
@permission_required(Permission.EVENTS_REDRIVE, draft_label="Republish event")
def republish_event(session: Session, event_id: str) -> Response:
    """Republish an event that expired at the end of the retention period, and redirect to the new event."""
    if error := check_reason():
        return _render_event(session, event_id, FormError(error))
    raw_id = decode_id(Prefix.EVENT, event_id)
    try:
        copy_id = republish(session, current_user.admin, raw_id, reason=read_reason()).event_id
    except RepublishRefused as exc:
        # Another member or tab may have republished it already.
        if "republished_as" not in exc.members:
            return _render_event(session, event_id, FormError(exc.detail, status=409))
        copy_id = exc.members["republished_as"]
    return redirect(url_for(".show", event_id=copy_id), 303)


def _render_event(
    session: Session,
    event_id: str,
    error: FormError | None = None,
    *,
    content: event_detail.VisibleContent | None = None,
    confirming_cancel: bool = False,
) -> Response:
    admin = current_user.admin
    raw_id = decode_id(Prefix.EVENT, event_id)
    event = event_detail.inspect_event(session, admin, raw_id)
    quarantined = event.status is Status.QUARANTINED
    # The read is audited, so a poll must not repeat it, and another site's link must not cause it.
    content_version = f"quarantined-{event.generation}" if quarantined else "opened"
    keeps_content = is_background_request() and request.args.get("has_content") == content_version
    is_from_other_site = request.headers.get("Sec-Fetch-Site") in ("cross-site", "same-site")
    if quarantined and not (content or keeps_content or is_from_other_site):
        content = event_detail.read_content(session, admin, raw_id)
    chain = load_chain(
        session, admin, raw_id if event.envelope["hops"] else None, limit=MAX_CHAIN_EVENTS
    )
    thread, has_more = load_thread(session, admin, event.conversation_id, limit=MAX_THREAD_EVENTS)
    unredacted = not load_redacted_paths(session, admin)
    questions = list_questions(session, admin, event)
    audit = partial(audit_reads, session, current_user.member, current_user.origin)
    if unredacted:
        audit([item.event.event_id for item in questions], reason="question preview", once=True)
    else:
        questions = [item._replace(text=None, reply=None) for item in questions]
    if unredacted and not content and any(isinstance(call, FailedCall) for call in event.calls):
        audit([event.event_id], reason="failed calls", once=True)
    shows_result = unredacted and event.result_bytes is not None
    keeps_result = shows_result and is_background_request() and "has_result" in request.args
    result = content and content.result
    if shows_result and not (content or keeps_result):
        result = event_detail.load_result(session, admin, raw_id)
        audit([event.event_id], reason="result", once=is_background_request())
    is_waiting = event.status in (Status.SCHEDULED, Status.PENDING)
    wait = find_wait(session, admin.tenant_id, raw_id) if raw_id and is_waiting else None
    timeline = build_timeline(
        event, questions, _list_changes_during_wait(session, event), database_now(session)
    )
    listed_ids = [event.event_id, *(item.event.event_id for item in thread)]
    ids: list[str | None] = [event.recipient_id, *(item.recipient_id for item in thread)]
    ids += [entry.recipient_id for entry in chain]
    ids += [entry.actor for item in timeline for entry in (item, *item.repeats)]
    ids += [item.event.recipient_id for item in questions]
    ids.append(event.envelope["producer"]["id"])
    project = load_projects(session, admin.tenant_id).get(event.envelope["project"])
    same_cause = 0
    if quarantined and event.failure_signature is not None:
        same_cause = count_quarantined(session, admin, event.failure_signature)
    return render_form(
        "console/inboxes/event.html",
        section="inboxes",
        error=error,
        confirming_cancel=confirming_cancel,
        event=event,
        labels=load_labels(session, admin, listed_ids + [item.event_id for item in chain]),
        pull_request=event_detail.find_pull_request_url(session, admin, event_id),
        result=result,
        keeps_result=keeps_result,
        timeline=timeline,
        wait=wait and load_details(session, admin.tenant_id, wait),
        inbox=wait and read_inbox(session, admin, event.recipient_id),
        replaced_by=find_replacement(event.timeline),
        links=load_copy_links(session, event),
        chain=chain,
        more_of_chain=len(chain) == MAX_CHAIN_EVENTS,
        thread=thread,
        more_of_thread=has_more,
        failed_at=parse_time(event.last_error["at"]) if event.last_error else None,
        same_cause=min(same_cause, COUNT_CAP) - 1,
        same_cause_capped=same_cause > COUNT_CAP,
        assignment=_find_assignment_id(event),
        names=load_names(session, ids),
        unredacted=unredacted,
        is_editable=is_editable(event.payload_bytes or 0),
        may_answer=event.status is Status.PENDING
        and is_answerer(
            session, current_user.member.id, decode_id(Prefix.AGENT, event.recipient_id)
        ),
        answer=find_answer(session, raw_id) if raw_id and event.result_bytes else None,
        may_send_again=current_user.can(Permission.EVENTS_SEND) and can_resend(event),
        may_erase=current_user.can(Permission.DATA_ERASE) and not event.erased,
        may_cancel=current_user.can(Permission.EVENTS_CANCEL)
        and not quarantined
        and event.status not in FINAL_STATUSES,
        content=content,
        keeps_content=keeps_content,
        poll_url=url_for(
            "console.events.confirm_cancel" if confirming_cancel else "console.events.show",
            event_id=event_id,
            has_result=shows_result or None,
            has_content=content_version if content or keeps_content or quarantined else None,
        ),
        keeps_payloads=bool(project and project.keep_payload_seconds),
    )


def _list_changes_during_wait(
    session: Session, event: event_detail.EventDetail
) -> list[AuditEntry]:
    if event.timing is None or not current_user.can(Permission.AUDIT_READ):
        return []
    since, until = event.timing.arrived_at, event.timing.waited_until
    if until - since < SLOW_WAIT:
        return []
    return list_inbox_changes(session, current_user.admin, event.recipient_id, since, until)


def _find_assignment_id(event: event_detail.EventDetail) -> str | None:
    """Return the id of the event's assignment, which is stored as its correlation id."""
    text: str | None = event.envelope["correlation_id"]
    is_work = event.type == WORK_ASSIGNMENT and decode_id(Prefix.ASSIGNMENT, text or "")
    return text if is_work else None
