"""The events that share a correlation id, shown as a conversation."""

from __future__ import annotations

from flask import Blueprint, Response, request

from blueprints.console.guard import permission_required
from blueprints.console.layout import render_page
from blueprints.console.user import current_user
from restante.accounts.names import display_names
from restante.permissions.roles import Permission
from restante.reporting.event_detail import list_correlated_events
from restante.storage.transaction import Session

blueprint = Blueprint("conversations", __name__)

PAGE_SIZE = 25


@blueprint.get("/conversations")
@permission_required(Permission.EVENTS_READ)
def show(session: Session) -> Response:
    """List the events that have the correlation id in the query string, oldest first."""
    admin, correlation_id = current_user.admin, request.args.get("correlation_id", "")
    events, _ = list_correlated_events(session, admin, correlation_id, limit=PAGE_SIZE)
    return render_page(
        "inboxes/conversation.html",
        session,
        section="events",
        correlation_id=correlation_id,
        events=events,
        names=display_names(session, admin.tenant_id, [event.recipient_id for event in events]),
    )
