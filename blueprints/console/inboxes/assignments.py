"""Assignments: which agent has which work and why, with cancelling and reassigning."""

from __future__ import annotations

from dataclasses import replace

from flask import Response, request, url_for

from blueprints.console import forms
from blueprints.console.guard import permission_required
from blueprints.console.layout import SectionBlueprint, render_page
from blueprints.console.lookups import load_names
from blueprints.console.quarantine.filter import UNKNOWN_ID
from blueprints.console.responses import redirect
from blueprints.console.user import current_user
from restante.accounts.names import find_agent_id_by_name
from restante.coordination.assignments import AssignmentState
from restante.coordination.reassign import OPEN_STATES, cancel_assignment, preview_reassignment
from restante.coordination.reassign import reassign as reassign_assignment
from restante.errors import EventFinal, ValidationFailed
from restante.inbox.publishing.reachability import get_reachability
from restante.lifecycle import Status
from restante.permissions.roles import Permission
from restante.reporting.assignments import STATE_ORDER, list_assignments, read_assignment
from restante.reporting.inboxes import read_inbox
from restante.session import Session
from restante.storage.ids import Prefix, decode_id, encode_id

blueprint = SectionBlueprint("assignments", __name__, section="assignments")

PAGE_SIZE = 25
BY_POLICY = "policy"
ALREADY_ENDED = "This assignment has already finished, so it cannot be changed."
FORCE_REQUIRED = (
    "An agent is working on this assignment. To reassign it, confirm below that the work may be "
    "done twice."
)
POLICY_CHOICE_CHANGED = (
    "The routing policy now selects a different agent. Review the new selection and try again."
)


@blueprint.get("/assignments")
@permission_required(Permission.EVENTS_READ)
def index(session: Session) -> Response:
    """List assignments, the unroutable ones first."""
    admin, args = current_user.admin, request.args
    state = forms.read_state_filter(AssignmentState)
    agent = args.get("agent", "").strip()[:190]
    agent_id = (
        (find_agent_id_by_name(session, admin.tenant_id, agent) or UNKNOWN_ID) if agent else None
    )
    assignments, token = list_assignments(
        session,
        admin,
        limit=PAGE_SIZE,
        token=args.get("page"),
        state=state,
        agent_id=agent_id,
    )
    parties = [name for item in assignments for name in (item.agent_id, item.created_by)]
    return render_page(
        "inboxes/assignments.html",
        session,
        assignments=assignments,
        page_token=token,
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
@permission_required(Permission.EVENTS_CANCEL)
def cancel(session: Session, assignment_id: str) -> Response:
    """Cancel an assignment. An agent that has claimed its event is asked to stop."""
    if message := forms.check_reason():
        return _render_assignment(session, assignment_id, forms.FormError(message))
    raw_id = decode_id(Prefix.ASSIGNMENT, assignment_id)
    try:
        cancel_assignment(session, current_user.admin, raw_id, forms.read_reason())
    except EventFinal:
        return _render_assignment(
            session, assignment_id, forms.FormError(ALREADY_ENDED, status=409)
        )
    return redirect(url_for(".show", assignment_id=assignment_id))


def _render_assignment(
    session: Session, assignment_id: str, error: forms.FormError | None = None
) -> Response:
    admin = current_user.admin
    details = read_assignment(session, admin, decode_id(Prefix.ASSIGNMENT, assignment_id))
    assignment = details.assignment
    considered = [c["agent_id"] for decision in details.decisions for c in decision["candidates"]]
    parties = [
        assignment.agent_id,
        assignment.created_by,
        *considered,
        *(e.agent_id for e in details.events),
    ]
    unread = bool(details.events) and details.events[-1].status is Status.PENDING
    return render_page(
        "inboxes/assignment.html",
        session,
        error=error,
        assignment=assignment,
        decisions=details.decisions,
        events=details.events,
        names=load_names(session, parties),
        outage=read_inbox(session, current_user.admin, assignment.agent_id).outage
        if assignment.agent_id
        else None,
        stuck=unread and assignment.unread_ms is None and _is_offline(session, assignment.agent_id),
        may_reassign=current_user.can(Permission.ASSIGNMENTS_REASSIGN)
        and assignment.state in OPEN_STATES,
        may_cancel=current_user.can(Permission.EVENTS_CANCEL) and assignment.state in OPEN_STATES,
    )


def _is_offline(session: Session, agent_id: str | None) -> bool:
    raw_id = decode_id(Prefix.AGENT, agent_id or "")
    return raw_id is not None and get_reachability(session, raw_id)["mode"] == "away"


@blueprint.get("/assignments/<assignment_id>/reassign")
@permission_required(Permission.ASSIGNMENTS_REASSIGN)
def confirm_reassign(session: Session, assignment_id: str) -> Response:
    """Preview a reassignment. The parameter `also` adds an agent to the candidates."""
    return _render_reassign_form(session, assignment_id)


@blueprint.post("/assignments/<assignment_id>/reassign")
@permission_required(Permission.ASSIGNMENTS_REASSIGN)
def reassign(session: Session, assignment_id: str) -> Response:
    """Reassign the assignment, or show the form again with another candidate."""
    if "consider" in request.form:
        return _render_reassign_form(session, assignment_id)
    if forms.previous_result(session) is None and (error := _try_reassign(session, assignment_id)):
        return _render_reassign_form(session, assignment_id, error)
    return redirect(url_for(".show", assignment_id=assignment_id))


def _try_reassign(session: Session, assignment_id: str) -> forms.FormError | None:
    """Reassign the assignment as the form asks, or return why that is not possible."""
    form, admin = request.form, current_user.admin
    raw_id = decode_id(Prefix.ASSIGNMENT, assignment_id)
    if message := forms.check_reason():
        return forms.FormError(message, field="why")
    agent_id = decode_id(Prefix.AGENT, form.get("to", ""))
    if agent_id is None and form.get("to") != BY_POLICY:
        return forms.FormError("Select the agent that should receive this assignment.", field="to")
    force = form.get("force") == "yes"
    try:
        if agent_id is None:
            choice = preview_reassignment(session, admin, raw_id).to
            if choice and encode_id(Prefix.AGENT, choice.agent_id) != form.get("policy"):
                return forms.FormError(POLICY_CHOICE_CHANGED, status=409)
        result = reassign_assignment(
            session, admin, raw_id, reason=forms.read_reason(), agent_id=agent_id, force=force
        )
    except EventFinal:
        return forms.FormError(ALREADY_ENDED, status=409)
    except ValidationFailed as error:
        field, message = forms.field_errors(error).popitem()
        return forms.FormError(FORCE_REQUIRED if field == "force" else message, field)
    forms.save_result(session, result)
    return None


def _render_reassign_form(
    session: Session, assignment_id: str, error: forms.FormError | None = None
) -> Response:
    admin, args = current_user.admin, request.values
    raw_id = decode_id(Prefix.ASSIGNMENT, assignment_id)
    assignment = read_assignment(session, admin, raw_id).assignment
    also, to = args.get("also", "").strip()[:190], args.get("to", "")
    move = extra_id = None
    others = []
    try:
        move = preview_reassignment(session, admin, raw_id)
        if also:
            extra_id = decode_id(Prefix.AGENT, also) or find_agent_id_by_name(
                session, admin.tenant_id, also
            )
            extra_move = preview_reassignment(
                session, admin, raw_id, agent_id=extra_id or UNKNOWN_ID
            )
            others = [c for c in extra_move.candidates if c not in move.candidates]
    except EventFinal:
        error = replace(error or forms.FormError(ALREADY_ENDED), status=409)
    except ValidationFailed as exc:
        error = forms.FormError(exc.members["errors"][0]["detail"], status=409)
    candidates = [*move.candidates, *others] if move else []
    holder_id = move.loser if move and move.loses else None
    ids = {c.agent_id: encode_id(Prefix.AGENT, c.agent_id) for c in candidates}
    eligible = [ids[c.agent_id] for c in candidates if c.able and c.agent_id != holder_id]
    unknown = bool(also) and (
        extra_id is None or any(c.agent_id == extra_id and not c.able for c in others)
    )
    return render_page(
        "inboxes/reassign.html",
        session,
        error=error,
        assignment=assignment,
        move=move,
        candidates=candidates,
        ids=ids,
        eligible_ids=eligible,
        choosable=bool(eligible or (move and move.to)),
        also=also,
        unknown=unknown,
        to=to or (BY_POLICY if move and move.to else ids.get(extra_id or b"", "")),
        reason=request.form.get("why", "")[: forms.MAX_REASON_LENGTH],
        force="force" in request.form,
        names=load_names(session, [assignment.agent_id, *ids.values()]),
    )
