"""The operator's own sessions."""

from __future__ import annotations

from flask import Blueprint, Response, url_for

from blueprints.console.guard import login_required
from blueprints.console.responses import redirect, render
from blueprints.console.user import current_user
from restante.auth.login.sessions import (
    list_sessions,
    revoke_session,
    revoke_sessions_except_current,
)
from restante.permissions.roles import Permission
from restante.storage.clock import database_now
from restante.storage.transaction import Session

blueprint = Blueprint("account", __name__)


@blueprint.get("/account")
@login_required()
def index(session: Session) -> Response:
    """List the operator's sessions, the current one first."""
    sessions = list_sessions(session, current_user.operator.id)
    return render(
        "login/account.html",
        # The sort is stable, so the other sessions keep their order.
        sessions=sorted(sessions, key=lambda login: login.session_id != current_user.session_id),
        now=database_now(session),
        may_approve=current_user.can(Permission.DEVICES_APPROVE),
    )


@blueprint.post("/account/sessions/<session_id>/revoke")
@login_required()
def revoke(session: Session, session_id: str) -> Response:
    """End one of the operator's own sessions."""
    revoke_session(session, current_user.operator, session_id, audit=current_user.origin)
    return redirect(url_for("console.account.index"))


@blueprint.post("/account/sessions/revoke-others")
@login_required()
def revoke_other_sessions(session: Session) -> Response:
    """End all of the operator's sessions except the current one."""
    revoke_sessions_except_current(session, current_user, audit=current_user.origin)
    return redirect(url_for("console.account.index"))
