"""Actions on the list of agents: pause or resume the selected agents, and export the list."""

from __future__ import annotations

from dataclasses import replace

from flask import Blueprint, flash, redirect, request
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.common.csv_format import CSV_MEDIA_TYPE, format_csv_row
from blueprints.console.common.filters import plural
from blueprints.console.common.forms import InvalidInput, join_errors
from blueprints.console.common.guard import permission_required
from blueprints.console.common.responses import attachment
from blueprints.console.common.user import current_user
from blueprints.console.inboxes.listing import INBOXES_PER_PAGE, parse_inbox_query
from restante.accounts.agents import pause_agents
from restante.audit.entries import Action
from restante.lifecycle import Status
from restante.permissions.roles import Permission
from restante.reporting import inboxes
from restante.storage.clock import format_timestamp
from restante.storage.pagination import Page
from restante_server.extensions import run_transaction

blueprint = Blueprint("agent_list_actions", __name__)

MAX_EXPORTED_AGENTS = 10_000
AGENTS_PER_TRANSACTION = 200
_COUNTED = (Status.SCHEDULED, Status.PENDING, Status.CLAIMED, Status.QUARANTINED)
EXPORT_COLUMNS = (
    *("agent_id", "name", "status", "paused", "projects"),
    *_COUNTED,
    *("oldest_pending_at", "last_seen_at"),
)


@blueprint.post("/inboxes/pause")
@permission_required(Permission.AGENTS_WRITE)
def pause(session: Session) -> Response:
    """Pause the selected agents."""
    return _set_paused(session, paused=True)


@blueprint.post("/inboxes/resume")
@permission_required(Permission.AGENTS_WRITE)
def resume(session: Session) -> Response:
    """Resume the selected agents."""
    return _set_paused(session, paused=False)


def _set_paused(session: Session, *, paused: bool) -> Response:
    """Change the agents, and return to the page of the list that the form's URL describes."""
    query, agent_ids = parse_inbox_query(request.args), set(request.form.getlist("agent"))
    page = request.args.get("page")
    if not 0 < len(agent_ids) <= INBOXES_PER_PAGE:
        detail = f"Go back and select 1 to {INBOXES_PER_PAGE} agents. Nothing was changed."
        raise InvalidInput(detail, title="No agents selected", back_url=query.url(page))
    count = pause_agents(session, current_user.admin, agent_ids, paused=paused)
    changed = plural(count, "inbox", "inboxes")
    if count:
        note = "A paused inbox still receives events, but its agent cannot claim them."
        flash(f"Paused {changed}. {note}" if paused else f"Resumed {changed}.")
    return redirect(query.url(page), 303)


@blueprint.post("/inboxes/export")
@permission_required(Permission.EVENTS_READ, own_transactions=True)
def export() -> Response:
    """Return the agents that match the filter as CSV. This is a POST because it is audited."""
    admin, query = current_user.admin, parse_inbox_query(request.args)
    if query.errors:
        raise InvalidInput(join_errors(query.errors), back_url=query.url())
    by_name = replace(
        query, sort=inboxes.InboxSort.NAME, reverse=False
    )  # Counts change between pages.
    rows, token = list[str](), None

    def load_rows(session: Session) -> Page[str]:
        page = by_name.load_page(session, limit=AGENTS_PER_TRANSACTION, token=token)
        projects = inboxes.load_granted_projects(session, page.items)
        return page.map(lambda inbox: _format_row(inbox, projects[inbox.agent.id]))

    while len(rows) <= MAX_EXPORTED_AGENTS:
        loaded, token = run_transaction(load_rows)
        rows += loaded
        if token is None:
            break
    if len(rows) > MAX_EXPORTED_AGENTS:
        detail = f"More than {MAX_EXPORTED_AGENTS:,} agents match. Add a filter, and export again."
        raise InvalidInput(detail, title="Too many agents", back_url=query.url())
    reason = f"Agents exported: {len(rows)}"
    run_transaction(lambda session: admin.record(session, Action.AGENT_EXPORT, reason=reason))
    return attachment([format_csv_row(EXPORT_COLUMNS), *rows], CSV_MEDIA_TYPE, "agents.csv")


def _format_row(inbox: inboxes.InboxOverview, projects: list[str]) -> str:
    agent, counts = inbox.agent, (inbox.counts[status] for status in _COUNTED)
    return format_csv_row(
        (
            agent.public_id,
            agent.name,
            agent.status,
            "true" if agent.paused else "false",
            " ".join(projects),
            *(
                f"{inboxes.INBOX_COUNT_CAP}+" if n > inboxes.INBOX_COUNT_CAP else str(n)
                for n in counts
            ),
            format_timestamp(inbox.oldest_pending_at),
            format_timestamp(agent.last_seen_at),
        )
    )
