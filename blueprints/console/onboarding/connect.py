"""The tab that shows how to connect a program as an agent, and whether one has connected."""

from __future__ import annotations

from typing import Any

from flask import Blueprint, request, url_for
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.callbacks.commands import build_commands
from blueprints.console.common import current_user, permission_required
from blueprints.console.common.forms import FormError
from blueprints.console.common.guard import is_background_request
from blueprints.console.common.new_secrets import redirect_with_secret, take_secret
from blueprints.console.common.sensitive_actions import SensitiveAction
from blueprints.console.inboxes.agent import load_inbox, render_agent_page, show_access
from blueprints.console.onboarding.snippets import ConnectionDetails, build_guides
from restante.accounts.grants import list_granted_projects
from restante.accounts.tenants import load_protocols, requires_signatures
from restante.auth.credentials import add_secret
from restante.errors import TooManyKeys
from restante.models.accounts import AgentProtocol, PrincipalKind
from restante.permissions.roles import Permission
from restante.permissions.scopes import ScopeAction
from restante_server.extensions import app_state

blueprint = Blueprint("connect", __name__)


@blueprint.get("/inboxes/<agent_id>/connect")
@permission_required(Permission.AGENTS_READ)
def show(session: Session, agent_id: str) -> Response:
    """Show the snippets with a new secret or a placeholder. `client` and `project` select them."""
    return _render_tab(session, agent_id, secret=take_secret(session))


@blueprint.post("/inboxes/<agent_id>/connect")
@permission_required(
    Permission.CREDENTIALS_WRITE,
    sudo=SensitiveAction("Create client secret", hidden=["project", "client"]),
    shows=show_access,
)
def create_secret(session: Session, agent_id: str) -> Response:
    """Create a client secret, and show it inside the snippets once."""
    chosen: dict[str, Any] = {
        name: request.form.get(name, "")[:64] or None for name in ("project", "client")
    }
    url = url_for(".show", agent_id=agent_id, new="secret", **chosen)
    try:
        _, secret = add_secret(session, current_user.admin, PrincipalKind.AGENT, agent_id)
    except TooManyKeys as error:
        return _render_tab(session, agent_id, FormError(error.detail, status=409))
    return redirect_with_secret(session, url, secret)


def _render_tab(
    session: Session, agent_id: str, error: FormError | None = None, *, secret: str | None = None
) -> Response:
    """Render the tab, or raise NotFound.

    Args:
        secret: A client secret that was just created.
        error: The reason why no secret was created.
    """
    inbox, tenant_id = load_inbox(session, agent_id), current_user.admin.tenant_id
    agent = inbox.agent
    projects = list_granted_projects(session, agent, ScopeAction.CLAIM)
    project = request.values.get("project")
    project = project if project in projects else next(iter(projects), None)
    may_register = project in list_granted_projects(session, agent, ScopeAction.CALLBACK)
    guides = build_guides(
        ConnectionDetails(
            url=app_state().settings.public_url,
            agent_id=agent.public_id,
            project=project,
            must_sign=requires_signatures(session, tenant_id),
            secret=secret,
        ),
        build_commands(None if project == agent.default_project else project),
    )
    client = request.values.get("client", "callback" if may_register else None)
    selected = next((guide for guide in guides if guide.name == client), guides[0])
    new = request.args.get("new")
    has_secret = secret is not None or (is_background_request() and "has_secret" in request.args)
    return render_agent_page(
        session,
        inbox,
        "connect",
        error=error,
        poll_url=url_for(
            ".show",
            agent_id=agent.public_id,
            project=project,
            client=selected.name,
            new=new,
            has_secret=has_secret or None,
        ),
        guides=guides,
        selected=selected,
        projects=projects,
        project=project,
        has_secret=has_secret,
        may_register=may_register,
        is_new=new == "agent",
        allows_mcp=AgentProtocol.MCP in load_protocols(session, tenant_id),
    )
