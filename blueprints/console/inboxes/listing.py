"""The list of inboxes and its export, the page of one inbox, and pausing or disabling agents."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from flask import Blueprint, flash, redirect, render_template, request, url_for
from sqlalchemy.orm import Session
from werkzeug import Response
from werkzeug.datastructures import MultiDict

from blueprints.console.common import current_user, forms, permission_required, render_form
from blueprints.console.common.filter_bar import with_query
from blueprints.console.common.filters import plural
from blueprints.console.common.history_charts import load_charts
from blueprints.console.common.lookups import load_slugs
from blueprints.console.common.responses import (
    CSV_MEDIA_TYPE,
    attachment,
    format_csv_header,
    format_csv_row,
)
from blueprints.console.common.search_steps import is_search_step, search_paging
from blueprints.console.inboxes.agent import render_agent_page, show_access
from restante.accounts.agents import pause_agent, pause_agents
from restante.accounts.clients import get_client
from restante.audit.entries import Action
from restante.inbox.state.deliver_now import load_failed_claims
from restante.lifecycle import Status
from restante.models.accounts import Client, ClientStatus, PrincipalKind
from restante.operations.offboarding import set_status
from restante.permissions.roles import Permission
from restante.reporting.events.event_labels import load_labels
from restante.reporting.inboxes import inbox_events, overviews
from restante.reporting.inboxes.diagnosis import diagnose_inboxes
from restante.reporting.inboxes.inbox_notes import load_notes
from restante.reporting.inboxes.overviews import INBOX_COUNT_CAP, InboxOverview
from restante.reporting.inboxes.wait_details import load_details
from restante.storage.clock import format_timestamp
from restante.storage.pagination import Page
from restante.storage.remembered import remember_reads
from restante_server.extensions import run_transaction

blueprint = Blueprint("inboxes", __name__)

INBOXES_PER_PAGE = 25
EVENTS_PER_PAGE = 25
AGENT = PrincipalKind.AGENT
ORDERS = ("newest", "oldest")
STATE_LABELS = {
    overviews.InboxCategory.ACTIVE: "Active",
    overviews.InboxCategory.AWAY: "Offline",
    overviews.InboxCategory.AWAY_WITH_MAIL: "Offline with pending events",
    overviews.InboxCategory.PAUSED: "Paused",
    overviews.InboxCategory.FULL: f"At least {overviews.NEARLY_FULL:.0%} full",
    overviews.InboxCategory.DISABLED: "Disabled",
    overviews.InboxCategory.REMOVED: "Removed",
}
DEFAULT_SORT = overviews.InboxSort.PENDING
"""The fullest inboxes come first by default."""
MAX_EXPORTED_AGENTS = 10_000
AGENTS_PER_TRANSACTION = 200
_COUNTED = (Status.SCHEDULED, Status.PENDING, Status.CLAIMED, Status.QUARANTINED)
EXPORT_COLUMNS = (
    *("agent_id", "name", "status", "paused", "projects"),
    *_COUNTED,
    *("oldest_pending_at", "last_seen_at"),
)


@blueprint.get("/inboxes")
@permission_required(Permission.EVENTS_READ)
def index(session: Session) -> str:
    """List one page of inboxes, filtered and sorted by the query string."""
    query = parse_inbox_query(request.args)
    page: Page[overviews.InboxOverview] = Page([])
    if not query.errors:
        page = query.load_page(session, **forms.paging(INBOXES_PER_PAGE))
    return render_template(
        "console/inboxes/list.html",
        inboxes=page.items,
        diagnoses=diagnose_inboxes(session, current_user.admin, page.items),
        page_token=page.next_token,
        query=query,
        columns=COLUMNS,
        page=request.args.get("page"),
        state_labels=STATE_LABELS,
        slugs=load_slugs(session),
        projects=overviews.load_granted_projects(session, page.items),
        count_cap=overviews.INBOX_COUNT_CAP,
    )


@blueprint.get("/inboxes/<agent_id>")
@permission_required(Permission.EVENTS_READ)
def show(session: Session, agent_id: str) -> Response:
    """Show an inbox's events by state."""
    remember_reads(session)
    admin, state = current_user.admin, forms.read_state_filter(Status, "status")
    if is_search_step():
        agent = get_client(session, admin.tenant_id, AGENT, agent_id)
        events = _load_events(session, agent, state)
        return render_form("console/inboxes/agent_inbox.html", **events)
    inbox = overviews.read_inbox(session, admin, agent_id)
    diagnosis = diagnose_inboxes(session, admin, [inbox])[inbox.agent.id]
    return render_agent_page(
        session,
        inbox,
        "inbox",
        history=load_charts(session, inbox, filtered=False),
        finished=inbox_events.count_finished(session, inbox.agent),
        diagnosis=diagnosis,
        notes=load_notes(session, admin, inbox),
        waits=[load_details(session, admin.tenant_id, wait) for wait in diagnosis.waits],
        **_load_events(session, inbox.agent, state),
    )


def _load_events(session: Session, agent: Client, state: Status | None) -> dict[str, Any]:
    """Return the template variables for the list of events on an inbox's page."""
    admin = current_user.admin
    # The scheduled event that is due next matters most.
    default_order = "oldest" if state is Status.SCHEDULED else "newest"
    order = request.args["order"] if request.args.get("order") in ORDERS else default_order
    retrying = state is Status.PENDING and "retrying" in request.args
    page = inbox_events.list_events(
        session,
        admin,
        agent,
        state,
        newest_first=order == "newest",
        only_delayed=retrying,
        **search_paging(EVENTS_PER_PAGE),
    )
    event_ids = [row.event_id for row in page.items]
    return {
        "agent": agent,
        "state": state,
        "order": order,
        "rows": page.items,
        "page_token": page.next_token,
        "search": page.progress,
        "labels": load_labels(session, admin, event_ids),
        "projects": load_slugs(session),
        "retrying": retrying,
        "failures": load_failed_claims(session, agent, event_ids) if retrying else {},
    }


@blueprint.post("/inboxes/<agent_id>/pause")
@permission_required(Permission.INBOXES_PAUSE)
def pause(session: Session, agent_id: str) -> Response:
    """Pause the agent. Its claims return nothing, but its inbox still receives events."""
    return _redirect_to_inbox(pause_agent(session, current_user.admin, agent_id))


@blueprint.post("/inboxes/<agent_id>/resume")
@permission_required(Permission.INBOXES_PAUSE)
def resume(session: Session, agent_id: str) -> Response:
    """Resume a paused agent."""
    return _redirect_to_inbox(pause_agent(session, current_user.admin, agent_id, paused=False))


@blueprint.post("/inboxes/<agent_id>/disable")
@permission_required(Permission.AGENTS_WRITE)
def disable(session: Session, agent_id: str) -> Response:
    """Disable the agent. Its tokens and streams end within a second, and its events are kept."""
    agent = set_status(session, current_user.admin, AGENT, agent_id, ClientStatus.DISABLED)
    url = url_for("console.agent_settings.show", agent_id=agent.public_id, _anchor="access")
    return redirect(url, 303)


@blueprint.post("/inboxes/<agent_id>/enable")
@permission_required(Permission.AGENTS_WRITE, shows=show_access, draft_label="Enable agent")
def enable(session: Session, agent_id: str) -> Response:
    """Enable a disabled agent."""
    agent = set_status(session, current_user.admin, AGENT, agent_id, ClientStatus.ACTIVE)
    return _redirect_to_inbox(agent)


def _redirect_to_inbox(agent: Client) -> Response:
    return redirect(url_for(".show", agent_id=agent.public_id, _anchor="actions"), 303)


class Column(NamedTuple):
    """A table column. `sort` is None if it is not sortable, and `descending` is its first order."""

    title: str
    sort: overviews.InboxSort | None = None
    descending: bool = False
    is_number: bool = True


COLUMNS = (
    Column("Agent", overviews.InboxSort.NAME, is_number=False),
    Column("Status", overviews.InboxSort.SEEN, is_number=False),
    Column("Waiting for", is_number=False),
    Column("Pending", overviews.InboxSort.PENDING, descending=True),
    Column("Oldest pending", overviews.InboxSort.OLDEST, descending=True),
    Column("In progress", overviews.InboxSort.CLAIMED, descending=True),
    Column("Quarantined", overviews.InboxSort.QUARANTINED, descending=True),
    Column("Projects", is_number=False),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class InboxQuery:
    """The filter and sort order of the inbox table."""

    state: overviews.InboxCategory | None = None
    name_part: str = ""
    project: str = ""
    sort: overviews.InboxSort = DEFAULT_SORT
    reverse: bool = False
    errors: Mapping[str, str] = field(default_factory=dict)
    """Errors by field. An invalid filter matches no inbox."""

    @property
    def is_filtered(self) -> bool:
        """Whether a filter is set."""
        return bool(any(self.filters.values()) or self.errors)

    @property
    def filters(self) -> dict[str, str | None]:
        """The query parameters of the filters."""
        return {"name": self.name_part, "project": self.project, "state": self.state}

    @property
    def order(self) -> dict[str, str]:
        """The query parameters of the sort order. They are empty for the default order."""
        sort = "" if self.sort is DEFAULT_SORT else self.sort
        return {"sort": sort, "order": "back" if self.reverse else ""}

    def load_page(
        self, session: Session, *, limit: int, token: str | None
    ) -> Page[overviews.InboxOverview]:
        """Return one page of the matching inboxes."""
        return overviews.list_inboxes(
            session,
            current_user.admin,
            limit=limit,
            token=token,
            category=self.state,
            name_part=self.name_part,
            project=self.project,
            sort_by=self.sort,
            reverse=self.reverse,
        )

    def url(self, page: str | None = None, **extra: object) -> str:
        """Return the table's URL with the current filter and order, for a page token if given."""
        path = url_for("console.inboxes.index")
        return with_query(path, self.filters, self.order, {"page": page}, extra)

    def sort_url(self, column: Column) -> str:
        """Return the URL that sorts by a column, or reverses the order if it is already sorted by it."""
        reverse = column.sort is self.sort and not self.reverse
        return replace(self, sort=column.sort or DEFAULT_SORT, reverse=reverse).url()

    def aria_sort(self, column: Column) -> str | None:
        """Return `ascending` or `descending`, or None if the table is sorted by another column."""
        if column.sort is not self.sort:
            return None
        return "descending" if column.descending is not self.reverse else "ascending"


def parse_inbox_query(args: MultiDict[str, str]) -> InboxQuery:
    """Parse the query string. An unknown sort order falls back to the default."""
    state = args.get("state", type=overviews.InboxCategory)
    return InboxQuery(
        state=state,
        name_part=args.get("name", "").strip()[:190],
        project=args.get("project", "").strip()[:190],
        sort=args.get("sort", DEFAULT_SORT, type=overviews.InboxSort),
        reverse=args.get("order") == "back",
        errors={"state": forms.INVALID_CHOICE} if args.get("state") and state is None else {},
    )


@blueprint.post("/inboxes/pause")
@permission_required(Permission.INBOXES_PAUSE)
def pause_selected(session: Session) -> Response:
    """Pause the selected agents."""
    return _set_paused(session, paused=True)


@blueprint.post("/inboxes/resume")
@permission_required(Permission.INBOXES_PAUSE)
def resume_selected(session: Session) -> Response:
    """Resume the selected agents."""
    return _set_paused(session, paused=False)


def _set_paused(session: Session, *, paused: bool) -> Response:
    """Change the agents, and return to the page of the list that the form's URL describes."""
    query, agent_ids = parse_inbox_query(request.args), set(request.form.getlist("agent"))
    page = request.args.get("page")
    if not 0 < len(agent_ids) <= INBOXES_PER_PAGE:
        detail = f"Go back and select 1 to {INBOXES_PER_PAGE} agents. Nothing was changed."
        raise forms.InvalidInput(detail, title="No agents selected", back_url=query.url(page))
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
        raise forms.InvalidInput(forms.join_errors(query.errors), back_url=query.url())
    by_name = replace(
        query, sort=overviews.InboxSort.NAME, reverse=False
    )  # Counts change between pages.
    rows, token = list[str](), None

    def load_rows(session: Session) -> Page[str]:
        page = by_name.load_page(session, limit=AGENTS_PER_TRANSACTION, token=token)
        projects = overviews.load_granted_projects(session, page.items)
        return page.map(lambda inbox: _format_row(inbox, projects[inbox.agent.id]))

    while len(rows) <= MAX_EXPORTED_AGENTS:
        loaded, token = run_transaction(load_rows)
        rows += loaded
        if token is None:
            break
    if len(rows) > MAX_EXPORTED_AGENTS:
        detail = f"More than {MAX_EXPORTED_AGENTS:,} agents match. Add a filter, and export again."
        raise forms.InvalidInput(detail, title="Too many agents", back_url=query.url())
    reason = f"Agents exported: {len(rows)}"
    run_transaction(lambda session: admin.record(session, Action.AGENT_EXPORT, reason=reason))
    return attachment([format_csv_header(EXPORT_COLUMNS), *rows], CSV_MEDIA_TYPE, "agents.csv")


def _format_row(inbox: InboxOverview, projects: list[str]) -> str:
    agent, counts = inbox.agent, (inbox.counts[status] for status in _COUNTED)
    return format_csv_row(
        (
            agent.public_id,
            agent.name,
            agent.status,
            "true" if agent.paused else "false",
            " ".join(projects),
            *(f"{INBOX_COUNT_CAP}+" if count > INBOX_COUNT_CAP else str(count) for count in counts),
            format_timestamp(inbox.oldest_pending_at),
            format_timestamp(agent.last_seen_at),
        )
    )
