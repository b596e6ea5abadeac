"""Events of a tenant, the newest first, and what was unread for too long. Reading changes nothing."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Any
from urllib.parse import quote, urlencode

from flask import Blueprint, Response, make_response, request

from blueprints.console.forms import INVALID_DATETIME, parse_datetime
from blueprints.console.guard import deny, permission_required
from blueprints.console.inboxes.timeline import build_timeline, find_replacement
from blueprints.console.json_format import MAX_DISPLAY_BYTES, format_json, indent_start, split_lines
from blueprints.console.layout import administrator, render_page
from blueprints.console.quarantine.filter import INVALID_CHOICE, TIME_RANGES, UNKNOWN_ID
from blueprints.console.quarantine.redrive import MAX_REASON_LENGTH
from blueprints.console.responses import SECURITY_HEADERS, add_hsts, redirect
from restante.coordination.assignments import TYPE as ASSIGNED
from restante.errors import EventFinal, NotFound, RepublishRefused, RestanteError
from restante.identity.called import agent_called, called
from restante.identity.principal import Project
from restante.identity.projects import projects_of
from restante.identity.roles import Right, RightMissing, may
from restante.identity.sessions import SignedIn
from restante.identity.tenant_settings import redacted_for
from restante.inbox.cancel import cancel_for
from restante.inbox.escalation_list import list_unread
from restante.inbox.event_list import EXAMINED, INBOXES, EventPage, Wanted, list_tenant_events
from restante.inbox.inspection import Content, Inspected, inspect, read_content, read_payload
from restante.inbox.lifecycle import FINAL, Status
from restante.inbox.thread import Threaded, thread_of
from restante.inbox.triage.listing import COUNTED, count_of_cause
from restante.inbox.triage.republish import republish
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, decode_id, encode_id
from restante.storage.transaction import Session

blueprint = Blueprint("events", __name__)

PAGE_SIZE = 25
STATES = tuple(status for status in Status if status is not Status.SCHEDULED)
FILTER_FIELDS = ("inbox", "type", "project", "state", "hours", "since")
MAX_THREAD_EVENTS = 20


@blueprint.get("/events")
@permission_required(Right.EVENTS_READ)
def index(session: Session, who: SignedIn) -> Response:
    """A page of them, by what stands in the address."""
    admin = administrator(who)
    asked = {
        name: text for name in FILTER_FIELDS if (text := request.args.get(name, "").strip()[:190])
    }
    projects = projects_of(session, admin.tenant_id)
    wanted, faults = (
        _build_filter(session, admin.tenant_id, asked, projects),
        _validate_filter(asked),
    )
    page = EventPage([], None, cut=False, some=False)
    if not faults:
        token = request.args.get("page")
        page = list_tenant_events(session, admin, wanted, limit=PAGE_SIZE, token=token)
    named = None if wanted.recipient_id in (None, UNKNOWN_ID) else wanted.recipient_id
    return render_page(
        "inboxes/events.html",
        session,
        who,
        here="events",
        page=page,
        asked=asked,
        faults=faults,
        query=urlencode(asked),
        first="page" not in request.args,
        named=named and encode_id(Prefix.AGENT, named),
        names=called(session, admin.tenant_id, [row.recipient_id for row in page.events]),
        projects=sorted(projects),
        states=STATES,
        hours=TIME_RANGES,
        looked_at=EXAMINED,
        merged=INBOXES,
    )


@blueprint.get("/events/unread")
@permission_required(Right.EVENTS_READ)
def unread(session: Session, who: SignedIn) -> Response:
    """Of what the operators are told that nobody has read it for as long as its project says."""
    admin = administrator(who)
    found, token = list_unread(session, admin, limit=PAGE_SIZE, token=request.args.get("page"))
    return render_page(
        "inboxes/unread_events.html",
        session,
        who,
        here="events",
        rows=found,
        page_token=token,
        first="page" not in request.args,
        names=called(session, admin.tenant_id, [row.recipient for row in found]),
        projects={one.id: slug for slug, one in projects_of(session, admin.tenant_id).items()},
    )


def _build_filter(
    session: Session, tenant_id: bytes, asked: Mapping[str, str], projects: Mapping[str, Project]
) -> Wanted:
    """What is not there means nothing at all."""
    recipient_id = project_id = since = None
    if "inbox" in asked:
        recipient_id = agent_called(session, tenant_id, asked["inbox"]) or UNKNOWN_ID
    if "project" in asked:
        known = projects.get(asked["project"])
        project_id = UNKNOWN_ID if known is None else known.id
    if "since" in asked:
        since = parse_datetime(asked["since"])
    elif asked.get("hours") in TIME_RANGES:
        since = database_now(session) - timedelta(hours=int(asked["hours"]))
    return Wanted(
        recipient_id=recipient_id,
        project_id=project_id,
        type=asked.get("type"),
        status=next((one for one in STATES if one == asked.get("state")), None),
        since=since,
    )


def _validate_filter(asked: Mapping[str, str]) -> dict[str, str]:
    """Of the fields that mean nothing, which narrow to nothing at all."""
    faults = {}
    if asked.get("state", STATES[0]) not in STATES:
        faults["state"] = INVALID_CHOICE
    if asked.get("hours", "1") not in TIME_RANGES:
        faults["hours"] = INVALID_CHOICE
    if "since" in asked and parse_datetime(asked["since"]) is None:
        faults["since"] = INVALID_DATETIME
    return faults


@blueprint.get("/events/<event_id>")
@permission_required(Right.EVENTS_READ)
def show(session: Session, who: SignedIn, event_id: str) -> Response:
    """Its page, without the payload."""
    return _render_event(session, who, event_id)


@blueprint.post("/events/<event_id>/payload")
@permission_required(Right.EVENTS_READ)
def show_payload(session: Session, who: SignedIn, event_id: str) -> Response:
    """Its page with payload and result: that it was shown is in the audit, so no link leads here."""
    found = read_content(session, administrator(who), decode_id(Prefix.EVENT, event_id))
    return _render_event(session, who, event_id, content=found)


@blueprint.get("/events/<event_id>/cancel")
@permission_required(Right.EVENTS_READ)
def confirm_cancel(session: Session, who: SignedIn, event_id: str) -> Response:
    """Its page with what cancelling it would do, where that may be done."""
    return _render_event(session, who, event_id, asks=True)


@blueprint.get("/events/<event_id>/payload")
@permission_required(Right.EVENTS_READ)
def redirect_from_payload(session: Session, who: SignedIn, event_id: str) -> Response:
    """Where a form led: whoever comes there by Back, or reloads its address, finds the event."""
    inspect(
        session, administrator(who), decode_id(Prefix.EVENT, event_id)
    )  # what is not there is 404
    return redirect(f"/events/{quote(event_id)}")


@blueprint.post("/events/<event_id>/raw")
@permission_required(Right.EVENTS_READ)
def download(session: Session, who: SignedIn, event_id: str) -> Response | RestanteError:
    """The payload as a file, byte for byte; for who may see all of it."""
    try:
        found = read_payload(session, administrator(who), decode_id(Prefix.EVENT, event_id))
    except RightMissing as missing:
        return deny(session, who, missing)
    if found is None:
        raise NotFound
    answer = make_response(found)
    answer.headers.update(SECURITY_HEADERS)
    answer.headers["Content-Type"] = "application/json"
    # the id alone: no text of others is in a header
    answer.headers["Content-Disposition"] = f'attachment; filename="{event_id}.json"'
    return add_hsts(answer)


@blueprint.post("/events/<event_id>/cancel")
@permission_required(Right.EVENTS_CANCEL)
def cancel(session: Session, who: SignedIn, event_id: str) -> Response:
    """Cancel it; who holds it is asked to stop, and his ack wins."""
    reason = request.form.get("why", "").strip()
    if not 0 < len(reason) <= MAX_REASON_LENGTH:
        fault = f"Say why, in at most {MAX_REASON_LENGTH:,} characters. Nothing was done."
        return _render_event(session, who, event_id, status=422, fault=fault)
    try:
        cancel_for(session, administrator(who), decode_id(Prefix.EVENT, event_id), reason)
    except EventFinal as final:
        fault = f"It is {final.members['event_status']} already. Nothing was done."
        return _render_event(session, who, event_id, status=409, fault=fault)
    return redirect(f"/events/{event_id}")


@blueprint.post("/events/<event_id>/republish")
@permission_required(Right.EVENTS_REDRIVE)
def republish_event(session: Session, who: SignedIn, event_id: str) -> Response:
    """Republish an event that expired through retention, and redirect to the new event."""
    reason = request.form.get("why", "").strip()
    if not 0 < len(reason) <= MAX_REASON_LENGTH:
        fault = f"Enter a reason of 1 to {MAX_REASON_LENGTH:,} characters. Nothing was published."
        return _render_event(session, who, event_id, status=422, fault=fault)
    raw_id = decode_id(Prefix.EVENT, event_id)
    try:
        copy = republish(session, administrator(who), raw_id, reason=reason).event_id
    except RepublishRefused as refused:
        # The second request of a double click leads to the same page as the first.
        if "republished_as" not in refused.members:
            return _render_event(session, who, event_id, status=409, fault=refused.detail)
        copy = refused.members["republished_as"]
    return redirect(f"/events/{copy}")


def _render_event(
    session: Session,
    who: SignedIn,
    event_id: str,
    *,
    content: Content | None = None,
    status: int = 200,
    fault: str | None = None,
    asks: bool = False,
) -> Response:
    admin = administrator(who)
    found = inspect(session, admin, decode_id(Prefix.EVENT, event_id))
    correlation = found.envelope["correlation_id"]
    others: list[Threaded] = []
    more = False
    if correlation is not None:
        others, more = thread_of(session, admin, correlation, limit=MAX_THREAD_EVENTS)
    told = build_timeline(found, database_now(session))
    ids: list[str | None] = [found.recipient_id, *(one.recipient_id for one in others)]
    ids += [entry.who for one in told for entry in (one, *one.each)]
    role, whole = who.operator.role, not redacted_for(session, admin)
    quarantined = found.status is Status.QUARANTINED
    alike = 0
    if quarantined and found.failure_signature is not None:
        alike = count_of_cause(session, admin, found.failure_signature)
    return render_page(
        "inboxes/event.html",
        session,
        who,
        here="inboxes",
        status=status,
        fault=fault,
        asks=asks,
        event=found,
        story=told,
        corrected_by=find_replacement(found),
        thread=others,
        more_of_thread=more,
        failed_at=datetime.fromisoformat(found.last_error["at"].removesuffix("Z"))
        if found.last_error
        else None,
        alike=min(alike, COUNTED) - 1,
        alike_capped=alike > COUNTED,
        caused_by=_valid_event_id(found.envelope["causation_id"]),
        assignment=_find_assignment_id(found),
        names=called(session, admin.tenant_id, ids),
        whole=whole,
        may_redrive=may(role, Right.EVENTS_REDRIVE),
        may_discard=may(role, Right.EVENTS_DISCARD),
        may_cancel=may(role, Right.EVENTS_CANCEL) and not quarantined and found.status not in FINAL,
        **_format_content(found, content),
    )


def _format_content(event: Inspected, content: Content | None) -> dict[str, Any]:
    """Of what it says and what came of it, as much as a page takes."""
    if content is None:
        return {
            "payload": None,
            "result": None,
            "progress": None,
            "rules": (),
            "cut": False,
            "most": MAX_DISPLAY_BYTES,
        }
    error = event.last_error["message"] if event.last_error else None
    payload = content.payload
    text = None
    if payload is not None:
        # what is redacted is laid out, then cut: a value must not end before its end
        text = indent_start(payload, MAX_DISPLAY_BYTES) if content.rules else format_json(payload)
    return {
        "payload": None if text is None else split_lines(text, rules=content.rules, error=error),
        "result": None if content.result is None else split_lines(format_json(content.result)),
        "progress": None
        if content.progress is None
        else split_lines(format_json(content.progress)),
        "rules": content.rules,
        "cut": payload is not None and len(payload) > MAX_DISPLAY_BYTES,
        "most": MAX_DISPLAY_BYTES,
    }


def _valid_event_id(text: str | None) -> str | None:
    return text if text and decode_id(Prefix.EVENT, text) is not None else None


def _find_assignment_id(event: Inspected) -> str | None:
    """The assignment that an event is of: its correlation."""
    text: str | None = event.envelope["correlation_id"]
    is_work = event.type == ASSIGNED and text and decode_id(Prefix.ASSIGNMENT, text) is not None
    return text if is_work else None
