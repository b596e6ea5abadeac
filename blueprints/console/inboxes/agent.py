"""What stands around each page of one agent: who it is, what may be done to it, and its tabs."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from flask import Blueprint, Response, request

from blueprints.console.access.callbacks import callback_host
from blueprints.console.access.scope_labels import ABBREVIATIONS, build_cell
from blueprints.console.guard import permission_required
from blueprints.console.json_format import MAX_DISPLAY_BYTES, format_json, with_redaction_labels
from blueprints.console.layout import administrator, render_page
from blueprints.console.responses import redirect
from extensions import house
from restante.audit.listing import list_entries
from restante.coordination.assignment_list import COUNTED, count_held
from restante.coordination.memory_browser import list_memory, read_value
from restante.errors import NotFound
from restante.identity.called import called
from restante.identity.grant_list import EVERY, Granted
from restante.identity.grants import grants_of
from restante.identity.machine_credentials import list_credentials
from restante.identity.machine_list import Machine, MachineStatus
from restante.identity.machine_status import set_status
from restante.identity.principal import PrincipalKind
from restante.identity.projects import projects_of
from restante.identity.roles import Right, may
from restante.identity.sessions import SignedIn
from restante.inbox.inbox_events import list_events
from restante.inbox.inbox_list import MOST, InboxLine, read_inbox
from restante.inbox.lifecycle import Status
from restante.inbox.reachability import POLLS
from restante.signals.stream_list import list_streams
from restante.signals.streams import MOST_OF_AN_AGENT
from restante.storage.transaction import Session
from restante.webhooks.reviewing import list_for_review

blueprint = Blueprint("agent", __name__)

EVENTS_PER_PAGE = 25
MAX_CALLBACKS_SHOWN = 25
ENTRIES_PER_PAGE = 50
KEYS_PER_PAGE = 25
MAX_KEY_LENGTH = 200
MAX_REMOVAL_REASON_LENGTH = 300
"""It is told in the audit behind the agent's name."""
REMOVAL_COUNT_CAP = 50


@dataclass(frozen=True, slots=True)
class Tab:
    """A page of an agent, for who has the right. `path`: behind its inbox's address."""

    name: str
    title: str
    path: str
    right: Right


TABS = (
    Tab("inbox", "Inbox", "", Right.EVENTS_READ),
    Tab("in-flight", "In flight", "/in-flight", Right.EVENTS_READ),
    Tab("streams", "Streams", "/streams", Right.EVENTS_READ),
    Tab("grants", "Grants", "/grants", Right.AGENTS_READ),
    Tab("credentials", "Credentials", "/credentials", Right.AGENTS_READ),
    Tab("callbacks", "Callbacks", "/callbacks", Right.CALLBACKS_READ),
    Tab("memory", "Memory", "/memory", Right.EVENTS_READ),
    Tab("history", "History", "/history", Right.AUDIT_READ),
)


def render_agent_page(
    template: str,
    session: Session,
    who: SignedIn,
    line: InboxLine,
    *,
    tab: str,
    status: int = 200,
    **shown: Any,
) -> Response:
    """The answer with one of its pages."""
    role = who.operator.role
    return render_page(
        template,
        session,
        who,
        here="inboxes",
        status=status,
        line=line,
        tab=tab,
        tabs=[one for one in TABS if may(role, one.right)],
        most=MOST,
        polls=POLLS,
        may_change=may(role, Right.AGENTS_WRITE) and line.agent.status is not MachineStatus.REMOVED,
        **shown,
    )


def load_inbox(session: Session, who: SignedIn, agent_id: str) -> InboxLine:
    """The agent with what is in its inbox. Raises NotFound."""
    return read_inbox(session, administrator(who), agent_id)


def load_grants(session: Session, agent: Machine) -> Granted:
    """An agent that was found, with its grants."""
    return Granted(agent.id, agent.name, agent.status, grants_of(session, agent.id))


@blueprint.get("/inboxes/<agent_id>/in-flight")
@permission_required(Right.EVENTS_READ)
def in_flight(session: Session, who: SignedIn, agent_id: str) -> Response:
    """What it holds, and for how long still."""
    line = load_inbox(session, who, agent_id)
    held, token = list_events(
        session,
        administrator(who),
        line.agent,
        Status.CLAIMED,
        limit=EVENTS_PER_PAGE,
        token=request.args.get("page"),
    )
    return render_agent_page(
        "inboxes/agent_in_flight.html",
        session,
        who,
        line,
        tab="in-flight",
        held=held,
        page_token=token,
        first="page" not in request.args,
    )


@blueprint.get("/inboxes/<agent_id>/streams")
@permission_required(Right.EVENTS_READ)
def streams(session: Session, who: SignedIn, agent_id: str) -> Response:
    """Where it listens."""
    line = load_inbox(session, who, agent_id)
    return render_agent_page(
        "inboxes/agent_streams.html",
        session,
        who,
        line,
        tab="streams",
        streams=list_streams(session, administrator(who), line.agent),
        most_streams=MOST_OF_AN_AGENT,
    )


@blueprint.get("/inboxes/<agent_id>/grants")
@permission_required(Right.AGENTS_READ)
def grants(session: Session, who: SignedIn, agent_id: str) -> Response:
    """What it may do, by project."""
    line = load_inbox(session, who, agent_id)
    one = load_grants(session, line.agent)
    slugs = [EVERY, *sorted(projects_of(session, administrator(who).tenant_id))]
    cells = [build_cell(one, slug) for slug in slugs]
    return render_agent_page(
        "inboxes/agent_grants.html",
        session,
        who,
        line,
        tab="grants",
        cells=[cell for cell in cells if cell.granted or cell.through],
        number=len(one.grants),
        short=ABBREVIATIONS,
        may_assign=may(who.operator.role, Right.GRANTS_WRITE),
    )


@blueprint.get("/inboxes/<agent_id>/callbacks")
@permission_required(Right.CALLBACKS_READ)
def callbacks(session: Session, who: SignedIn, agent_id: str) -> Response:
    """Where it is told, or given its mail."""
    line = load_inbox(session, who, agent_id)
    page = list_for_review(
        session, administrator(who), limit=MAX_CALLBACKS_SHOWN, agent_id=line.agent.id
    )
    return render_agent_page(
        "inboxes/agent_callbacks.html",
        session,
        who,
        line,
        tab="callbacks",
        callbacks=page.callbacks,
        host_of=callback_host,
    )


@blueprint.get("/inboxes/<agent_id>/history")
@permission_required(Right.AUDIT_READ)
def history(session: Session, who: SignedIn, agent_id: str) -> Response:
    """What was done to it, newest first, from the audit."""
    line, admin = load_inbox(session, who, agent_id), administrator(who)
    page = list_entries(
        session,
        admin.tenant_id,
        limit=ENTRIES_PER_PAGE,
        token=request.args.get("page"),
        target=line.agent.public_id,
    )
    return render_agent_page(
        "inboxes/agent_history.html",
        session,
        who,
        line,
        tab="history",
        entries=page.entries,
        page_token=page.next_page_token,
        first="page" not in request.args,
        names=called(session, admin.tenant_id, [entry.actor_id for entry in page.entries]),
    )


@blueprint.get("/inboxes/<agent_id>/memory")
@permission_required(Right.EVENTS_READ)
def memory(session: Session, who: SignedIn, agent_id: str) -> Response:
    """Its keys, without their values."""
    return _render_memory(session, who, agent_id)


@blueprint.post("/inboxes/<agent_id>/memory")
@permission_required(Right.EVENTS_READ)
def show_memory_value(session: Session, who: SignedIn, agent_id: str) -> Response:
    """The same with the value of one: that it was shown is in the audit, so no link leads here."""
    line, form = load_inbox(session, who, agent_id), request.form
    project, key = form.get("of", "")[:64], form.get("shown", "")[:MAX_KEY_LENGTH]
    found = read_value(session, administrator(who), line.agent, project=project, key=key)
    return _render_memory(session, who, agent_id, shown=(project, key, found))


def _render_memory(
    session: Session,
    who: SignedIn,
    agent_id: str,
    *,
    shown: tuple[str, str, bytes] | None = None,
) -> Response:
    line, admin, asked = load_inbox(session, who, agent_id), administrator(who), request.values
    slugs = sorted(projects_of(session, admin.tenant_id))
    project = asked["project"] if asked.get("project") in slugs else None
    key = asked.get("key", "").strip()[:MAX_KEY_LENGTH]
    entries, token = list_memory(
        session,
        admin,
        line.agent,
        limit=KEYS_PER_PAGE,
        token=asked.get("page") or None,
        project=project,
        key=key or None,
    )
    text = None if shown is None else with_redaction_labels(format_json(shown[2]))
    return render_agent_page(
        "inboxes/agent_memory.html",
        session,
        who,
        line,
        tab="memory",
        entries=entries,
        page_token=token,
        page=asked.get("page") or "",
        first="page" not in asked,
        slugs=slugs,
        project=project,
        key=key,
        shown=None if shown is None else shown[:2],
        text=text,
        cut=shown is not None and len(shown[2]) > MAX_DISPLAY_BYTES,
        most_shown=MAX_DISPLAY_BYTES,
        names=called(session, admin.tenant_id, [one.writer for one in entries]),
    )


@blueprint.get("/inboxes/<agent_id>/remove")
@permission_required(Right.AGENTS_WRITE)
def confirm_removal(session: Session, who: SignedIn, agent_id: str) -> Response:
    """What it would mean."""
    return _render_removal(session, who, agent_id)


@blueprint.post("/inboxes/<agent_id>/remove")
@permission_required(Right.AGENTS_WRITE)
def remove(session: Session, who: SignedIn, agent_id: str) -> Response:
    """For good."""
    reason = request.form.get("why", "").strip()
    agent = load_inbox(session, who, agent_id).agent
    if not 0 < len(reason) <= MAX_REMOVAL_REASON_LENGTH:
        fault = f"Say why, in at most {MAX_REMOVAL_REASON_LENGTH} characters. Nothing was done."
        return _render_removal(session, who, agent_id, status=422, fault=fault, field="why")
    if request.form.get("typed", "").split() != agent.name.split():  # HTML shows spaces as one
        fault = "That is not its name. Nothing was done."
        return _render_removal(session, who, agent_id, status=422, fault=fault, field="typed")
    admin, kind = administrator(who), PrincipalKind.AGENT
    changed = set_status(session, admin, kind, agent_id, MachineStatus.REMOVED, reason=reason)
    return redirect(f"/inboxes/{changed.public_id}")


def _render_removal(
    session: Session,
    who: SignedIn,
    agent_id: str,
    *,
    status: int = 200,
    fault: str | None = None,
    field: str | None = None,
) -> Response:
    admin, settings = administrator(who), house().settings
    line = load_inbox(session, who, agent_id)
    if line.agent.status is MachineStatus.REMOVED:
        raise NotFound
    credentials = list_credentials(
        session, admin, PrincipalKind.AGENT, agent_id, limit=REMOVAL_COUNT_CAP
    )
    webhooks = list_for_review(session, admin, limit=REMOVAL_COUNT_CAP, agent_id=line.agent.id)
    return render_page(
        "inboxes/agent_remove.html",
        session,
        who,
        here="inboxes",
        status=status,
        line=line,
        agent=line.agent,
        most=MOST,
        held=count_held(session, admin, line.agent.id),
        most_held=COUNTED,
        grants=len(grants_of(session, line.agent.id)),
        credentials=len(credentials.credentials),
        webhooks=len(webhooks.callbacks),
        retention_days=settings.retention_days,
        keeps=settings.retention_unsettled == "keep",
        reason=request.form.get("why", "")[:MAX_REMOVAL_REASON_LENGTH],
        most_reason=MAX_REMOVAL_REASON_LENGTH,
        fault=fault,
        field=field,
    )
