"""The tab on which an operator limits how many events an agent may claim in an hour."""

from __future__ import annotations

from flask import Blueprint, Response, request, url_for

from blueprints.api.call import Affects
from blueprints.console.forms import (
    conflict_errors,
    field_errors,
    find_form_changes,
    fingerprints,
    submitted_fingerprints,
)
from blueprints.console.guard import permission_required
from blueprints.console.inboxes.agent import load_inbox, render_agent_page
from blueprints.console.responses import redirect
from blueprints.console.user import current_user
from restante.accounts.agents import change_agent
from restante.accounts.clients import lock_live_client
from restante.errors import ValidationFailed
from restante.permissions.principal import PrincipalKind
from restante.permissions.roles import Permission
from restante.storage.transaction import Session

blueprint = Blueprint("throttle", __name__)

FIELD = "max_claims_per_hour"


@blueprint.get("/inboxes/<agent_id>/throttle")
@permission_required(Permission.AGENTS_READ)
def show(session: Session, agent_id: str) -> Response:
    """Show the agent's limit and how much of it is used."""
    return _render(session, agent_id)


@blueprint.post("/inboxes/<agent_id>/throttle")
@permission_required(Permission.AGENTS_WRITE, changes=Affects.AGENTS)
def update(session: Session, agent_id: str) -> Response:
    """Save the limit, unless someone else has changed it in the meantime."""
    admin = current_user.admin
    agent = lock_live_client(session, admin.tenant_id, PrincipalKind.AGENT, agent_id)
    current = agent.max_claims_per_hour
    try:
        changes = find_form_changes(request.form, {FIELD: _parse_limit()}, {FIELD: current})
        if changes.conflicts:
            errors = conflict_errors(changes.conflicts, {FIELD: str(current or "no limit")})
            return _render(session, agent_id, status=409, errors=errors)
        if changes.changed:
            change_agent(session, admin, agent_id, changes.changed)
    except ValidationFailed as error:
        return _render(session, agent_id, status=422, errors=field_errors(error))
    return redirect(url_for("console.throttle.show", agent_id=agent.public_id, set="yes"))


def _parse_limit() -> int | None:
    text = request.form.get(FIELD, "").replace(",", "").strip()
    if text and not (text.isascii() and text.isdigit() and len(text) < 20):
        raise ValidationFailed.at(f"/{FIELD}", "Enter a whole number, or leave this empty")
    return int(text) if text else None


def _render(
    session: Session, agent_id: str, *, status: int = 200, errors: dict[str, str] | None = None
) -> Response:
    """Render the tab. After a conflict, the form has new fingerprints so that it can be sent again."""
    inbox = load_inbox(session, agent_id)
    limit = inbox.agent.max_claims_per_hour
    return render_agent_page(
        "inboxes/agent_throttle.html",
        session,
        inbox,
        tab="throttle",
        status=status,
        limit_text=request.form.get(FIELD, "")[:20] if errors else limit or "",
        fingerprints=submitted_fingerprints(request.form)
        if status == 422
        else fingerprints({FIELD: limit}),
        errors=errors or {},
        saved="set" in request.args,
    )
