"""An agent's Metrics tab: charts of its depth, throughput, failures and oldest pending event."""

from __future__ import annotations

from flask import Blueprint
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.common.guard import permission_required
from blueprints.console.common.history_charts import load_charts
from blueprints.console.inboxes.agent import load_inbox, render_agent_page
from restante.permissions.roles import Permission

blueprint = Blueprint("metrics", __name__)


@blueprint.get("/inboxes/<agent_id>/metrics")
@permission_required(Permission.EVENTS_READ)
def show(session: Session, agent_id: str) -> Response:
    """Show the agent's charts for the `range` and `project` in the query."""
    inbox = load_inbox(session, agent_id)
    return render_agent_page(session, inbox, "metrics", history=load_charts(session, inbox))
