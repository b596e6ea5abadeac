"""Assignments: which agent has which work and why, and a form to cancel one."""

from __future__ import annotations

from flask import Blueprint, redirect, render_template, request, url_for
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.common import current_user, forms, permission_required, render_form
from blueprints.console.common.lookups import load_names
from restante.accounts.names import resolve_agent_id
from restante.coordination.assignment_listing import STATE_ORDER, list_assignments, read_assignment
from restante.coordination.assignments import OPEN_STATES, cancel_assignment
from restante.errors import EventFinal
from restante.ids import Prefix, decode_id
from restante.inbox.reading.presence import get_presence
from restante.lifecycle import Status
from restante.models.coordination import AssignmentState
from restante.permissions.roles import Permission
from restante.reporting.events.event_labels import load_labels
from restante.reporting.inboxes.overviews import read_inbox

blueprint = Blueprint("assignments", __name__)

PAGE_SIZE = 25
ALREADY_ENDED = "This assignment has already finished, so it cannot be changed."


@blueprint.get("/assignments")
@permission_required(Permission.EVENTS_READ)
def index(session: Session) -> str:
    """List assignments, the unroutable ones first."""
    admin, args = current_user.admin, request.args
    state = forms.read_state_filter(AssignmentState)
    agent = args.get("agent", "").strip()[:190]
    agent_id = resolve_agent_id(session, admin.tenant_id, agent) if agent else None
    page = list_assignments(
        session, admin, state=state, agent_id=agent_id, **forms.paging(PAGE_SIZE)
    )
    parties = [name for item in page.items for name in (item.agent_public_id, item.created_by)]
    return render_template(
        "console/coordination/assignments.html",
        page=page,
        selected_state=state,
        agent=agent,
        states=STATE_ORDER,
        names=load_names(session, parties),
    )


@blueprint.get("/assignments/<assignment_id>")
@permission_required(Permission.EVENTS_READ)
def show(session: Session, assignment_id: str) -> Response:
    """Show an assignment with all its routing decisions."""
    return _render_assignment(session, assignment_id)


@blueprint.post("/assignments/<assignment_id>/cancel")
@permission_required(Permission.EVENTS_CANCEL, draft_label="Cancel assignment")
def cancel(session: Session, assignment_id: str) -> Response:
    """Cancel an assignment. An agent that has claimed its event is asked to stop."""
    if message := forms.check_reason():
        return _render_assignment(session, assignment_id, forms.FormError(message))
    raw_id = decode_id(Prefix.ASSIGNMENT, assignment_id)
    try:
        cancel_assignment(session, current_user.admin, raw_id, forms.read_reason())
    except EventFinal as final:
        if final.members["event_status"] != AssignmentState.CANCELLED:
            error = forms.FormError(ALREADY_ENDED, status=409)
            return _render_assignment(session, assignment_id, error)
    return redirect(url_for(".show", assignment_id=assignment_id), 303)


def _render_assignment(
    session: Session, assignment_id: str, error: forms.FormError | None = None
) -> Response:
    admin = current_user.admin
    details = read_assignment(session, admin, decode_id(Prefix.ASSIGNMENT, assignment_id))
    assignment = details.assignment
    considered = [c["agent_id"] for decision in details.decisions for c in decision["candidates"]]
    agent_id = assignment.agent_public_id
    parties = [agent_id, assignment.created_by, *considered, *(e.agent_id for e in details.events)]
    labels = load_labels(session, admin, [event.event_id for event in details.events])
    last = details.events[-1] if details.events else None
    unread = last and last.status is Status.PENDING and not labels[last.event_id].awaits_answer
    waits_forever = unread and assignment.unread_ms is None
    raw_id = decode_id(Prefix.AGENT, agent_id or "")
    return render_form(
        "console/coordination/assignment.html",
        error=error,
        assignment=assignment,
        decisions=details.decisions,
        events=details.events,
        labels=labels,
        unread=unread,
        names=load_names(session, parties),
        outage=read_inbox(session, admin, agent_id).outage if agent_id else None,
        stuck=waits_forever and raw_id and get_presence(session, raw_id)["mode"] == "away",
        may_cancel=current_user.can(Permission.EVENTS_CANCEL) and assignment.state in OPEN_STATES,
    )
