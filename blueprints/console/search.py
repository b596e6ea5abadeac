"""Search by exact id, agent name or correlation id. It never scans events."""

from __future__ import annotations

from flask import Blueprint, Response, request, url_for

from blueprints.console.guard import permission_required
from blueprints.console.layout import render_page
from blueprints.console.responses import redirect
from blueprints.console.user import current_user
from restante.accounts.names import display_names, find_agent_id_by_name
from restante.errors import NotFound
from restante.permissions.roles import Permission
from restante.quarantine import jobs
from restante.reporting.assignments import read_assignment
from restante.reporting.event_detail import inspect_event, list_correlated_events
from restante.reporting.rooms import read_room
from restante.schedules.manage import get_schedule
from restante.sources.manage import get_source
from restante.storage.ids import Prefix, decode_id, encode_id
from restante.storage.transaction import Session

blueprint = Blueprint("search", __name__)

MAX_RESULTS = 200
MAX_QUERY_LENGTH = 200


@blueprint.get("/search")
@permission_required(Permission.EVENTS_READ)
def index(session: Session) -> Response:
    """Redirect to an exact match, or list the events that have the query as their correlation id."""
    query = request.args.get("q", "").strip()[:MAX_QUERY_LENGTH]
    if path := _find_exact_match(session, query):
        return redirect(path)
    admin = current_user.admin
    events, has_more = (
        list_correlated_events(session, admin, query, limit=MAX_RESULTS) if query else ([], False)
    )
    return render_page(
        "search.html",
        session,
        section="search",
        status=200 if events or not query else 404,
        q=query,
        events=events,
        has_more=has_more,
        names=display_names(session, admin.tenant_id, [event.recipient_id for event in events]),
    )


def _find_exact_match(session: Session, query: str) -> str | None:
    """Return the URL of the resource with this id, or of the agent with this name."""
    try:
        url = _find_by_id(session, query)
    except NotFound:  # Another tenant's id gives the same result as an unknown id.
        return None
    tenant_id = current_user.admin.tenant_id
    if (
        url is None
        and query
        and (agent_id := find_agent_id_by_name(session, tenant_id, query)) is not None
    ):
        return url_for("console.inboxes.show", agent_id=encode_id(Prefix.AGENT, agent_id))
    return url


def _find_by_id(session: Session, query: str) -> str | None:
    admin = current_user.admin
    if (raw_id := decode_id(Prefix.EVENT, query)) is not None:
        return url_for(
            "console.events.show", event_id=inspect_event(session, admin, raw_id).event_id
        )
    if (raw_id := decode_id(Prefix.JOB, query)) is not None:
        return url_for("console.jobs.show", job_id=jobs.read_job(session, admin, raw_id).public_id)
    if (raw_id := decode_id(Prefix.ASSIGNMENT, query)) is not None:
        assignment = read_assignment(session, admin, raw_id).assignment
        return url_for("console.assignments.show", assignment_id=assignment.assignment_id)
    if (raw_id := decode_id(Prefix.ROOM, query)) is not None:
        return url_for("console.rooms.show", room_id=read_room(session, admin, raw_id).public_id)
    if decode_id(Prefix.SOURCE, query) is not None:
        source = get_source(session, admin, query)
        return url_for("console.sources.show", source_id=source.public_id)
    if (raw_id := decode_id(Prefix.SCHEDULE, query)) is not None:
        schedule = get_schedule(session, admin, raw_id)
        return url_for("console.schedules.show", schedule_id=schedule.public_id)
    if decode_id(Prefix.AGENT, query) is not None and display_names(
        session, admin.tenant_id, [query]
    ):
        return url_for("console.inboxes.show", agent_id=query)
    return None
