"""The tab that shows an agent's A2A URLs and turns its A2A endpoint on or off."""

from __future__ import annotations

from flask import Blueprint, redirect, url_for
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.common.guard import permission_required
from blueprints.console.common.user import current_user
from blueprints.console.inboxes.agent import load_inbox, render_agent_page
from restante.accounts.agents import change_agent
from restante.accounts.tenants import load_protocols
from restante.models.accounts import AgentProtocol
from restante.permissions.roles import Permission
from restante_server.extensions import app_state

blueprint = Blueprint("a2a", __name__)


@blueprint.get("/inboxes/<agent_id>/a2a")
@permission_required(Permission.AGENTS_READ)
def show(session: Session, agent_id: str) -> Response:
    """Show whether A2A clients can call the agent, and the URLs that they need."""
    inbox, public_url = load_inbox(session, agent_id), app_state().settings.public_url
    endpoint_url = f"{public_url}/a2a/{inbox.agent.public_id}"
    return render_agent_page(
        session,
        inbox,
        "a2a",
        urls={
            "Agent card": f"{endpoint_url}/.well-known/agent-card.json",
            "Endpoint": endpoint_url,
            "Token URL": f"{public_url}/oauth/token",
            "Token resource": f"{public_url}/a2a",
        },
        tenant_allows=AgentProtocol.A2A in load_protocols(session, current_user.admin.tenant_id),
    )


@blueprint.post("/inboxes/<agent_id>/a2a/on")
@permission_required(Permission.AGENTS_WRITE)
def turn_on(session: Session, agent_id: str) -> Response:
    """Publish the agent's card and accept A2A requests for it."""
    agent = change_agent(session, current_user.admin, agent_id, {"a2a": True})
    return redirect(url_for(".show", agent_id=agent.public_id), 303)


@blueprint.post("/inboxes/<agent_id>/a2a/off")
@permission_required(Permission.AGENTS_WRITE)
def turn_off(session: Session, agent_id: str) -> Response:
    """Make the agent's card and A2A endpoint return 404. Its events stay in the inbox."""
    agent = change_agent(session, current_user.admin, agent_id, {"a2a": False})
    return redirect(url_for(".show", agent_id=agent.public_id), 303)
