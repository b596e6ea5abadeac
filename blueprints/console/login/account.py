"""One's own sessions: where one is signed in, and how to end it there."""

from __future__ import annotations

from flask import Blueprint, Response, request

from blueprints.console.guard import audit_origin, permission_required
from blueprints.console.responses import SESSION_COOKIE, read_cookie, redirect, render
from restante.identity.roles import Right, may
from restante.identity.sessions import SignedIn, list_sessions, revoke_others, revoke_session
from restante.storage.clock import database_now
from restante.storage.transaction import Session

blueprint = Blueprint("account", __name__)


@blueprint.get("/account")
@permission_required()
def index(session: Session, who: SignedIn) -> Response:
    """Who one is, and one's sessions, this one first."""
    found = list_sessions(session, who.operator.id)
    return render(
        "login/account.html",
        signed_in=who,
        cookie=read_cookie(request, SESSION_COOKIE),
        # a sort keeps the order of the others
        sessions=sorted(found, key=lambda one: one.session_id != who.session_id),
        now=database_now(session),
        may_approve=may(who.operator.role, Right.DEVICES_APPROVE),
    )


@blueprint.post("/account/sessions/<session_id>/revoke")
@permission_required()
def revoke(session: Session, who: SignedIn, session_id: str) -> Response:
    """End one of one's own sessions."""
    revoke_session(session, who.operator, session_id, by=audit_origin(request, who))
    return redirect("/account")


@blueprint.post("/account/sessions/revoke-others")
@permission_required(anew=True)
def revoke_other_sessions(session: Session, who: SignedIn) -> Response:
    """End all of one's own sessions but the one in which one asks for it."""
    revoke_others(session, who, by=audit_origin(request, who))
    return redirect("/account")
