"""An agent's tabs, such as its streams, memory, metrics and A2A endpoint, and its removal."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from flask import Blueprint, redirect, request, url_for
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.callbacks.commands import load_agent_commands
from blueprints.console.common import current_user, permission_required, render_form
from blueprints.console.common.forms import (
    FormError,
    check_reason,
    paging,
    parse_count,
    read_reason,
)
from blueprints.console.common.history_charts import load_charts
from blueprints.console.common.lookups import (
    describe_access,
    load_live_client,
    load_names,
    load_slugs,
)
from blueprints.console.common.saved_forms import resume_with
from restante.accounts.agents import change_agent
from restante.accounts.grants import get_grants
from restante.accounts.redaction import RedactedJson
from restante.accounts.tenants import load_protocols
from restante.audit.listing import list_entries
from restante.auth.credentials import list_credentials
from restante.callbacks.callbacks import list_for_review
from restante.callbacks.monitoring.health import load_health
from restante.coordination.assignment_listing import COUNT_CAP, count_held
from restante.coordination.memory_listing import list_memory, read_value
from restante.errors import NotFound
from restante.lifecycle import Status
from restante.models.accounts import AgentProtocol, Client, ClientStatus, PrincipalKind
from restante.models.schedules import Schedule
from restante.models.sources import Source
from restante.notifications.registry import MAX_STREAMS_PER_AGENT
from restante.operations.offboarding import set_status
from restante.permissions.roles import Permission
from restante.reporting.events.event_labels import load_labels
from restante.reporting.inboxes.inbox_events import list_events
from restante.reporting.inboxes.overviews import (
    INBOX_COUNT_CAP,
    InboxOverview,
    list_streams,
    read_inbox,
)
from restante.schedules.offboarding import list_dependent_schedules
from restante.sources.manage import list_sources_of
from restante_server.extensions import app_state

blueprint = Blueprint("agent", __name__)

EVENTS_PER_PAGE = 20
MAX_CALLBACKS_SHOWN = 25
ENTRIES_PER_PAGE = 50
KEYS_PER_PAGE = 25
MAX_KEY_LENGTH = 200
MAX_REMOVAL_REASON_LENGTH = 300
"""The audit entry must hold both the reason and the agent's name."""
REMOVAL_COUNT_CAP = 50


@dataclass(frozen=True, slots=True)
class AgentPage:
    """A page under one of an agent's tabs."""

    name: str
    title: str
    endpoint: str


TABS = {
    "Inbox": (
        AgentPage("inbox", "Events", "console.inboxes.show"),
        AgentPage("in-flight", "Leases", "console.agent.in_flight"),
        AgentPage("memory", "Memory", "console.agent.memory"),
    ),
    "Activity": (
        AgentPage("metrics", "Metrics", "console.agent.metrics"),
        AgentPage("streams", "Open streams", "console.agent.streams"),
        AgentPage("callbacks", "Webhook callbacks", "console.agent.callbacks"),
        AgentPage("history", "Audit log", "console.agent.history"),
    ),
    "Connect": (AgentPage("connect", "Connect", "console.connect.show"),),
    "Scopes": (AgentPage("grants", "Scopes", "console.scopes.show"),),
    "Credentials": (AgentPage("credentials", "Credentials", "console.credentials.index"),),
    "Settings": (
        AgentPage("settings", "Profile and limits", "console.agent_settings.show"),
        AgentPage("a2a", "A2A", "console.agent.a2a"),
    ),
}
"""A tab opens its first page. Every member of the tenant may view all of them."""
_TAB_OF_PAGE = {page.name: title for title, pages in TABS.items() for page in pages}


def render_agent_page(session: Session, inbox: InboxOverview, tab: str, **context: Any) -> Response:
    """Render `agent_<tab>.html` with the agent's header and tabs."""
    is_removed = inbox.agent.status is ClientStatus.REMOVED
    grants_access = tab in ("connect", "credentials") or inbox.agent.status is ClientStatus.DISABLED
    return render_form(
        f"console/inboxes/agent_{tab.replace('-', '_')}.html",
        section="inboxes",
        inbox=inbox,
        tab=tab,
        tabs=TABS,
        current_tab=_TAB_OF_PAGE[tab],
        count_cap=INBOX_COUNT_CAP,
        may_erase=current_user.can(Permission.DATA_ERASE) and is_removed,
        may_change=current_user.can(Permission.AGENTS_WRITE) and not is_removed,
        access=describe_access(session, inbox.agent) if grants_access else {},
        **context,
    )


def show_access(session: Session, ids: Mapping[str, str]) -> dict[str, str]:
    """Return the status and the scopes of the agent in a form's URL, or raise NotFound."""
    return describe_access(session, load_live_client(session, PrincipalKind.AGENT, ids["agent_id"]))


def load_inbox(session: Session, agent_id: str) -> InboxOverview:
    """Return the agent with its event counts, or raise NotFound."""
    return read_inbox(session, current_user.admin, agent_id)


@blueprint.get("/inboxes/<agent_id>/in-flight")
@permission_required(Permission.EVENTS_READ)
def in_flight(session: Session, agent_id: str) -> Response:
    """List the events that the agent has claimed, with the time left on each lease."""
    inbox = load_inbox(session, agent_id)
    page = list_events(
        session,
        current_user.admin,
        inbox.agent,
        Status.CLAIMED,
        newest_first=False,
        **paging(EVENTS_PER_PAGE),
    )
    return render_agent_page(
        session,
        inbox,
        "in-flight",
        in_flight=page.items,
        projects=load_slugs(session),
        labels=load_labels(session, current_user.admin, [event.event_id for event in page.items]),
        page_token=page.next_token,
    )


@blueprint.get("/inboxes/<agent_id>/streams")
@permission_required(Permission.EVENTS_READ)
def streams(session: Session, agent_id: str) -> Response:
    """List the agent's open streams."""
    inbox = load_inbox(session, agent_id)
    found = list_streams(session, current_user.admin, inbox.agent)
    return render_agent_page(
        session, inbox, "streams", streams=found, max_streams=MAX_STREAMS_PER_AGENT
    )


@blueprint.get("/inboxes/<agent_id>/callbacks")
@permission_required(Permission.CALLBACKS_READ)
def callbacks(session: Session, agent_id: str) -> Response:
    """List the agent's callbacks."""
    inbox = load_inbox(session, agent_id)
    page = list_for_review(
        session, current_user.admin, limit=MAX_CALLBACKS_SHOWN, agent_id=inbox.agent.id
    )
    return render_agent_page(
        session,
        inbox,
        "callbacks",
        listed=load_health(session, current_user.admin, page.items),
        commands=load_agent_commands(session, inbox.agent.id),
    )


@blueprint.get("/inboxes/<agent_id>/history")
@permission_required(Permission.AUDIT_READ)
def history(session: Session, agent_id: str) -> Response:
    """List the audit entries about the agent, newest first."""
    inbox, admin = load_inbox(session, agent_id), current_user.admin
    page = list_entries(
        session, admin.tenant_id, target=inbox.agent.public_id, **paging(ENTRIES_PER_PAGE)
    )
    return render_agent_page(
        session,
        inbox,
        "history",
        entries=page.items,
        page_token=page.next_token,
        names=load_names(session, [entry.actor_id for entry in page.items]),
    )


@blueprint.get("/inboxes/<agent_id>/memory")
@permission_required(Permission.EVENTS_READ)
def memory(session: Session, agent_id: str) -> Response:
    """List the agent's memory keys, without their values."""
    return _render_memory(session, agent_id)


@blueprint.post("/inboxes/<agent_id>/memory")
@permission_required(Permission.EVENTS_READ)
def show_memory_value(session: Session, agent_id: str) -> Response:
    """Show one memory value. This is a POST because it writes an audit entry."""
    inbox, form = load_inbox(session, agent_id), request.form
    project, key = form.get("of", "")[:64], form.get("shown", "")[:MAX_KEY_LENGTH]
    value = read_value(session, current_user.admin, inbox.agent, project=project, key=key)
    return _render_memory(session, agent_id, revealed=(project, key, value))


def _render_memory(
    session: Session,
    agent_id: str,
    *,
    revealed: tuple[str, str, RedactedJson] | None = None,
) -> Response:
    inbox, admin, args = load_inbox(session, agent_id), current_user.admin, request.values
    slugs = load_slugs(session)
    project = args["project"] if args.get("project") in slugs else None
    key = args.get("key", "").strip()[:MAX_KEY_LENGTH]
    entries, token = list_memory(
        session,
        admin,
        inbox.agent,
        limit=KEYS_PER_PAGE,
        token=args.get("page") or None,
        project=project,
        key=key or None,
    )
    return render_agent_page(
        session,
        inbox,
        "memory",
        entries=entries,
        page_token=token,
        page=args.get("page") or "",
        slugs=slugs,
        project=project,
        key=key,
        revealed=revealed,
        names=load_names(session, [entry.writer for entry in entries]),
    )


@blueprint.get("/inboxes/<agent_id>/remove")
@permission_required(Permission.AGENTS_WRITE)
def confirm_removal(session: Session, agent_id: str) -> Response:
    """Show what removing the agent would affect."""
    return _render_removal(session, agent_id)


def _show_use(session: Session, ids: Mapping[str, str]) -> dict[str, str]:
    agent = load_inbox(session, ids["agent_id"]).agent
    sources = list_sources_of(session, current_user.admin, agent.public_id)
    return _describe_use(agent, list_dependent_schedules(session, agent), sources)


def _describe_use(
    agent: Client, schedules: list[Schedule], sources: list[Source]
) -> dict[str, str]:
    return {
        "Status": agent.status,
        "Schedules": "\n".join(schedule.name for schedule in schedules),
        "Sources": "\n".join(source.name for source in sources),
    }


def _count_unfinished(inbox: InboxOverview) -> int:
    return sum(inbox.counts[s] for s in (Status.PENDING, Status.SCHEDULED, Status.CLAIMED))


def _resume_removal(session: Session, agent_id: str) -> Response:
    return _render_removal(session, agent_id)


@blueprint.post("/inboxes/<agent_id>/remove")
@permission_required(
    Permission.AGENTS_WRITE,
    shows=_show_use,
    draft_label="Remove agent",
    resume=resume_with(_resume_removal),
)
def remove(session: Session, agent_id: str) -> Response:
    """Remove the agent permanently, after checking the reason, the typed name and the count.

    A busy inbox would never keep its count, so the second attempt also covers later events.
    """
    inbox = load_inbox(session, agent_id)
    agent, counted = inbox.agent, parse_count(request.form.get("counted", ""))
    if error := check_reason(MAX_REMOVAL_REASON_LENGTH):
        return _render_removal(session, agent_id, FormError(error, field="audit_reason"))
    if request.form.get("typed", "").split() != agent.name.split():  # HTML shows spaces as one
        error = "The name does not match. Type the agent's name exactly as shown."
        return _render_removal(session, agent_id, FormError(error, field="typed"))
    if counted is not None and _count_unfinished(inbox) > counted:
        error = (
            "More events arrived after you opened this page, so nothing was changed. Review the "
            "new counts. If you continue, events that arrive from now on are cancelled too."
        )
        return _render_removal(session, agent_id, FormError(error, status=409))
    admin, kind = current_user.admin, PrincipalKind.AGENT
    changed = set_status(session, admin, kind, agent_id, ClientStatus.REMOVED, reason=read_reason())
    return redirect(url_for("console.inboxes.show", agent_id=changed.public_id), 303)


def _render_removal(session: Session, agent_id: str, error: FormError | None = None) -> Response:
    admin = current_user.admin
    inbox = load_inbox(session, agent_id)
    if inbox.agent.status is ClientStatus.REMOVED:
        raise NotFound
    credentials = list_credentials(
        session, admin, PrincipalKind.AGENT, agent_id, limit=REMOVAL_COUNT_CAP
    )
    callbacks = list_for_review(session, admin, limit=REMOVAL_COUNT_CAP, agent_id=inbox.agent.id)
    schedules = list_dependent_schedules(session, inbox.agent)
    sources = list_sources_of(session, admin, inbox.agent.public_id)
    return render_form(
        "console/inboxes/agent_remove.html",
        error=error,
        inbox=inbox,
        agent=inbox.agent,
        count_cap=INBOX_COUNT_CAP,
        shown=_describe_use(inbox.agent, schedules, sources),
        counted="" if error and error.status == 409 else _count_unfinished(inbox),
        in_flight=count_held(session, admin, inbox.agent.id),
        assignment_count_cap=COUNT_CAP,
        grants=len(get_grants(session, inbox.agent.id)),
        credentials=len(credentials.items),
        callbacks=len(callbacks.items),
        schedules=schedules,
        sources=sources,
        reason=request.form.get("audit_reason", "")[:MAX_REMOVAL_REASON_LENGTH],
        max_reason_length=MAX_REMOVAL_REASON_LENGTH,
    )


@blueprint.get("/inboxes/<agent_id>/metrics")
@permission_required(Permission.EVENTS_READ)
def metrics(session: Session, agent_id: str) -> Response:
    """Show the agent's charts for the `range` and `project` in the query."""
    inbox = load_inbox(session, agent_id)
    return render_agent_page(session, inbox, "metrics", history=load_charts(session, inbox))


@blueprint.get("/inboxes/<agent_id>/a2a")
@permission_required(Permission.AGENTS_READ)
def a2a(session: Session, agent_id: str) -> Response:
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
def turn_on_a2a(session: Session, agent_id: str) -> Response:
    """Publish the agent's card and accept A2A requests for it."""
    agent = change_agent(session, current_user.admin, agent_id, {"a2a": True})
    return redirect(url_for(".a2a", agent_id=agent.public_id), 303)


@blueprint.post("/inboxes/<agent_id>/a2a/off")
@permission_required(Permission.AGENTS_WRITE)
def turn_off_a2a(session: Session, agent_id: str) -> Response:
    """Make the agent's card and A2A endpoint return 404. Its events stay in the inbox."""
    agent = change_agent(session, current_user.admin, agent_id, {"a2a": False})
    return redirect(url_for(".a2a", agent_id=agent.public_id), 303)
