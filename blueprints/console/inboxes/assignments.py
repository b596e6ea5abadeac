"""Assignments: who has which work and why, what nobody has; and calling one off."""

from __future__ import annotations

from urllib.parse import urlencode

from flask import Blueprint, Response, request

from blueprints.console.forms import (
    InvalidInput,
    create_once,
    join_errors,
    new_form_key,
    previous_result,
)
from blueprints.console.guard import permission_required
from blueprints.console.layout import administrator, render_page
from blueprints.console.quarantine.filter import INVALID_CHOICE, UNKNOWN_ID
from blueprints.console.quarantine.redrive import MAX_REASON_LENGTH
from blueprints.console.responses import redirect
from restante.coordination.assignment_list import (
    ORDER,
    cancel_assignment,
    list_assignments,
    read_assignment,
)
from restante.coordination.assignments import State
from restante.coordination.reassigning import OPEN, look
from restante.coordination.reassigning import reassign as reassign_assignment
from restante.errors import EventFinal, ValidationFailed
from restante.identity.called import agent_called, called
from restante.identity.roles import Right, may
from restante.identity.sessions import SignedIn
from restante.inbox.lifecycle import Status
from restante.inbox.reachability import reach
from restante.storage.ids import Prefix, decode_id, encode_id
from restante.storage.transaction import Session

blueprint = Blueprint("assignments", __name__)

PAGE_SIZE = 25
BY_POLICY = "policy"
ALREADY_ENDED = "It has ended meanwhile. Nothing was done."
POLICY_CHOICE_CHANGED = (
    "Its policy would choose another one now, so nothing was done. This is how it is."
)


@blueprint.get("/assignments")
@permission_required(Right.EVENTS_READ)
def index(session: Session, who: SignedIn) -> Response:
    """Those that nobody has come first."""
    admin, asked = administrator(who), request.args
    state = asked.get("state", type=State)
    if asked.get("state") and state is None:
        raise InvalidInput(join_errors({"state": INVALID_CHOICE}), there="/assignments")
    agent = asked.get("agent", "").strip()[:190]
    agent_id = (agent_called(session, admin.tenant_id, agent) or UNKNOWN_ID) if agent else None
    found, token = list_assignments(
        session,
        admin,
        limit=PAGE_SIZE,
        token=asked.get("page"),
        state=state,
        agent_id=agent_id,
    )
    parties = [name for one in found for name in (one.agent_id, one.created_by)]
    return render_page(
        "inboxes/assignments.html",
        session,
        who,
        here="assignments",
        assignments=found,
        page_token=token,
        first="page" not in asked,
        wanted=state,
        agent=agent,
        of_agent=urlencode({"agent": agent}) if agent else "",
        states=ORDER,
        may_reassign=may(who.operator.role, Right.ASSIGNMENTS_REASSIGN),
        names=called(session, admin.tenant_id, parties),
    )


@blueprint.get("/assignments/<assignment_id>")
@permission_required(Right.EVENTS_READ)
def show(session: Session, who: SignedIn, assignment_id: str) -> Response:
    """One, with every decision about it."""
    return _render_assignment(session, who, assignment_id)


@blueprint.post("/assignments/<assignment_id>/cancel")
@permission_required(Right.EVENTS_CANCEL)
def cancel(session: Session, who: SignedIn, assignment_id: str) -> Response:
    """Call it off. Whoever holds its event is asked to stop."""
    raw = decode_id(Prefix.ASSIGNMENT, assignment_id)
    admin, reason = administrator(who), request.form.get("why", "").strip()
    if not 0 < len(reason) <= MAX_REASON_LENGTH:
        fault = f"Say why, in at most {MAX_REASON_LENGTH:,} characters. Nothing was done."
        return _render_assignment(session, who, assignment_id, status=422, fault=fault)
    try:
        cancel_assignment(session, admin, raw, reason)
    except EventFinal:
        fault = "It has ended meanwhile. Nothing was done."
        return _render_assignment(session, who, assignment_id, status=409, fault=fault)
    return redirect(f"/assignments/{assignment_id}")


def _render_assignment(
    session: Session,
    who: SignedIn,
    assignment_id: str,
    *,
    status: int = 200,
    fault: str | None = None,
) -> Response:
    admin = administrator(who)
    found = read_assignment(session, admin, decode_id(Prefix.ASSIGNMENT, assignment_id))
    one = found.assignment
    considered = [c["agent_id"] for decision in found.decisions for c in decision["candidates"]]
    parties = [one.agent_id, one.created_by, *considered, *(e.agent_id for e in found.events)]
    unread = bool(found.events) and found.events[-1].status is Status.PENDING
    return render_page(
        "inboxes/assignment.html",
        session,
        who,
        here="assignments",
        status=status,
        assignment=one,
        decisions=found.decisions,
        events=found.events,
        fault=fault,
        names=called(session, admin.tenant_id, parties),
        stuck=unread and one.unread_ms is None and _is_offline(session, one.agent_id),
        may_reassign=may(who.operator.role, Right.ASSIGNMENTS_REASSIGN) and one.state in OPEN,
        may_cancel=may(who.operator.role, Right.EVENTS_CANCEL) and one.state in OPEN,
    )


def _is_offline(session: Session, agent_id: str | None) -> bool:
    raw = decode_id(Prefix.AGENT, agent_id or "")
    return raw is not None and reach(session, raw)["mode"] == "away"


@blueprint.get("/assignments/<assignment_id>/reassign")
@permission_required(Right.ASSIGNMENTS_REASSIGN)
def confirm_reassign(session: Session, who: SignedIn, assignment_id: str) -> Response:
    """What it would do now; `also`: another agent that is considered."""
    return _render_reassign_form(session, who, assignment_id)


@blueprint.post("/assignments/<assignment_id>/reassign")
@permission_required(Right.ASSIGNMENTS_REASSIGN)
def reassign(session: Session, who: SignedIn, assignment_id: str) -> Response:
    """Do what the form says; or only look at another agent, with what was typed so far."""
    form, admin = request.form, administrator(who)
    if "consider" in form:
        return _render_reassign_form(session, who, assignment_id)
    raw, to = decode_id(Prefix.ASSIGNMENT, assignment_id), form.get("to", "")
    if previous_result(session, who) is not None:
        return redirect(f"/assignments/{assignment_id}")
    reason = form.get("why", "").strip()
    if not 0 < len(reason) <= MAX_REASON_LENGTH:
        fault = f"Say why, in at most {MAX_REASON_LENGTH:,} characters. Nothing was done."
        return _render_reassign_form(
            session, who, assignment_id, status=422, fault=fault, field="why"
        )
    agent_id = None
    if to != BY_POLICY and (agent_id := decode_id(Prefix.AGENT, to)) is None:
        fault = "Choose who gets it. Nothing was done."
        return _render_reassign_form(
            session, who, assignment_id, status=422, fault=fault, field="to"
        )
    try:
        if agent_id is None:
            chosen = look(session, admin, raw).to
            if chosen and encode_id(Prefix.AGENT, chosen.agent_id) != form.get("policy"):
                return _render_reassign_form(
                    session, who, assignment_id, status=409, fault=POLICY_CHOICE_CHANGED
                )
        create_once(
            session,
            who,
            lambda: reassign_assignment(
                session,
                admin,
                raw,
                reason=reason,
                agent_id=agent_id,
                force=form.get("force") == "yes",
            ),
        )
    except EventFinal:
        return _render_reassign_form(session, who, assignment_id, status=409, fault=ALREADY_ENDED)
    except ValidationFailed as error:
        (told,) = error.members["errors"]
        detail = told["detail"]
        return _render_reassign_form(
            session,
            who,
            assignment_id,
            status=422,
            fault=f"{detail[:1].upper()}{detail[1:]}. Nothing was done.",
            field=told["pointer"].removeprefix("/"),
        )
    return redirect(f"/assignments/{assignment_id}")


def _render_reassign_form(
    session: Session,
    who: SignedIn,
    assignment_id: str,
    *,
    status: int = 200,
    fault: str | None = None,
    field: str | None = None,
) -> Response:
    admin, asked = administrator(who), request.values
    raw = decode_id(Prefix.ASSIGNMENT, assignment_id)
    one = read_assignment(session, admin, raw).assignment
    also, to = asked.get("also", "").strip()[:190], asked.get("to", "")
    move = named = None
    try:
        move = look(session, admin, raw)
        if also:
            named = decode_id(Prefix.AGENT, also) or agent_called(session, admin.tenant_id, also)
            named_move = look(session, admin, raw, agent_id=named or UNKNOWN_ID)
            others = [c for c in named_move.candidates if c not in move.candidates]
        else:
            others = []
    except EventFinal:
        status, fault, others = 409, fault or ALREADY_ENDED, []
    except ValidationFailed as error:
        detail = error.members["errors"][0]["detail"]
        status, fault, others = 409, f"{detail[:1].upper()}{detail[1:]}.", []
    candidates = [*move.candidates, *others] if move else []
    has = move.loser if move and move.loses else None
    ids = {c.agent_id: encode_id(Prefix.AGENT, c.agent_id) for c in candidates}
    free = [ids[c.agent_id] for c in candidates if c.able and c.agent_id != has]
    unknown = bool(also) and (
        named is None or any(c.agent_id == named and not c.able for c in others)
    )
    return render_page(
        "inboxes/reassign.html",
        session,
        who,
        here="assignments",
        status=status,
        assignment=one,
        move=move,
        candidates=candidates,
        ids=ids,
        free=free,
        choosable=bool(free or (move and move.to)),
        also=also,
        unknown=unknown,
        to=to or (BY_POLICY if move and move.to else ids.get(named or b"", "")),
        why=request.form.get("why", "")[:MAX_REASON_LENGTH],
        force="force" in request.form,
        form_key=new_form_key(),
        fault=fault,
        field=field,
        names=called(session, admin.tenant_id, [one.agent_id, *ids.values()]),
    )
