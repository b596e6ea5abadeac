"""Agents' scopes: the matrix, one agent's form, the preview of changes, and their history."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from flask import Blueprint, redirect, render_template, request, url_for
from flask.typing import ResponseReturnValue
from werkzeug import Response

from blueprints.console.access import scope_labels
from blueprints.console.forms import FormError, check_reason, parse_count, read_reason
from blueprints.console.guard import permission_required
from blueprints.console.lookups import load_grants, load_live_agent, load_names, load_slugs
from blueprints.console.responses import render_form, render_form_error
from blueprints.console.user import current_user
from restante.accounts import grants
from restante.accounts.clients import find_client
from restante.accounts.projects import load_projects
from restante.audit.entries import Action
from restante.audit.listing import StoredEntry, list_entries
from restante.errors import ValidationFailed
from restante.permissions.principal import PrincipalKind
from restante.permissions.roles import Permission, SudoRequired
from restante.permissions.scopes import ProjectScope, ScopeAction, parse_scope
from restante.session import Session
from restante_server.extensions import htmx

blueprint = Blueprint("scopes", __name__)

AGENTS_PER_PAGE = 15
MAX_PROJECT_COLUMNS = 8
MAX_PROJECT_ROWS = 40
"""The number of projects in one agent's form."""
ENTRIES_PER_PAGE = 50
MAX_FORM_BYTES = 64 * 1024
MAX_ECHOED_LENGTH = 2_000
TOO_MANY_CHANGES = (
    f"You can apply up to {grants.MAX_CHANGES} changes at a time, so only the first {grants.MAX_CHANGES} "
    "are shown. Nothing was changed."
)
GRANTS_CHANGED = (
    "Someone else changed these scopes after your preview, so nothing was applied. "
    "Review the remaining changes and try again."
)
_WITHDRAWN, _GIVEN, _WHY = "removed: ", "added: ", "reason: "


@blueprint.get("/scopes")
@permission_required(Permission.AGENTS_READ)
def index(session: Session) -> ResponseReturnValue:
    """Show the matrix for one page of agents and as many projects as fit."""
    admin, args = current_user.admin, request.args
    slugs = load_slugs(session)
    name_part = args.get("name", "").strip()[:190]
    project = args["project"] if args.get("project") in slugs else None
    verb = args.get("verb", type=ScopeAction)
    agents, token = grants.list_agent_grants(
        session,
        admin,
        limit=AGENTS_PER_PAGE,
        token=args.get("page"),
        name_part=name_part,
        project=project,
        verb=verb,
    )
    start_slug = args.get("from", "")
    remaining = [project] if project else [slug for slug in slugs if slug >= start_slug]
    columns = [grants.ALL_PROJECTS, *remaining[:MAX_PROJECT_COLUMNS]]
    return render_template(
        "console/access/scopes.html",
        agents=[
            (agent, [scope_labels.build_cell(agent, slug) for slug in columns]) for agent in agents
        ],
        columns=columns,
        next_column=remaining[MAX_PROJECT_COLUMNS] if remaining[MAX_PROJECT_COLUMNS:] else None,
        first_column=not start_slug or project is not None,
        start_slug=start_slug,
        slugs=slugs,
        name_part=name_part,
        project=project,
        verb=verb,
        page_token=token,
        applied=parse_count(args.get("applied", "")),
        **_common_context(),
    )


@blueprint.get("/scopes/history")
@permission_required(Permission.AUDIT_READ)
def history(session: Session) -> ResponseReturnValue:
    """List granted and withdrawn scopes, newest first."""
    admin, agent = current_user.admin, request.args.get("agent") or None
    page = list_entries(
        session,
        admin.tenant_id,
        limit=ENTRIES_PER_PAGE,
        token=request.args.get("page"),
        action=Action.GRANT_ASSIGN,
        target=agent,
    )
    changes = group_grant_changes(page.items)
    ids = [text for change in changes for text in (change.agent, change.actor)]
    return render_template(
        "console/access/scope_history.html",
        entries=changes,
        page_token=page.next_token,
        agent=agent,
        names=load_names(session, [*ids, agent]),
    )


@blueprint.get("/scopes/<agent_id>")
@permission_required(Permission.AGENTS_READ)
def show(session: Session, agent_id: str) -> ResponseReturnValue:
    """Show one agent's scopes as a form. The parameter `preset` preselects actions."""
    args = request.args
    agent = load_grants(session, load_live_agent(session, agent_id))
    slugs = load_slugs(session)
    start_slug = args.get("from", "")
    remaining = [slug for slug in slugs if slug >= start_slug]
    preset = scope_labels.PRESETS_BY_NAME.get(args.get("preset", ""))
    project = args.get("project", "")
    cells = [
        scope_labels.build_cell(agent, slug)
        for slug in [grants.ALL_PROJECTS, *remaining[:MAX_PROJECT_ROWS]]
    ]
    return render_template(
        "console/access/agent_scopes.html",
        agent=agent,
        cells=cells,
        checked_actions={
            cell.project: preset.verbs
            if preset is not None and cell.project == project
            else cell.granted
            for cell in cells
        },
        preset_options=[(option.name, option.title) for option in scope_labels.PRESETS],
        project=project,
        slugs=slugs,
        next_row=remaining[MAX_PROJECT_ROWS] if remaining[MAX_PROJECT_ROWS:] else None,
        start_slug=start_slug,
        **_common_context(),
    )


def _common_context() -> dict[str, Any]:
    return {
        "presets": scope_labels.PRESETS,
        "verbs": list(ScopeAction),
        "badge_labels": scope_labels.BADGE_LABELS,
        "shortcut_keys": scope_labels.SHORTCUT_KEYS,
    }


@blueprint.post("/scopes/preview")
@permission_required(
    Permission.GRANTS_REVOKE,
    max_bytes=MAX_FORM_BYTES,
    draft_label="Preview scope changes",
)
def preview(session: Session) -> Response:
    """List the changes without applying them, as a page or as an htmx fragment for the matrix."""
    changes = _parse_changes(session)
    return _render_preview(session, changes)


@blueprint.post("/scopes/apply")
@permission_required(
    Permission.GRANTS_REVOKE,
    max_bytes=MAX_FORM_BYTES,
    draft_label="Preview scope changes",
    sudo_resume="console.scopes.preview",
)
def apply(session: Session) -> Response:
    """Apply all the changes, or none of them. Only adding a scope requires sudo mode."""
    admin, reason = current_user.admin, read_reason()
    changes = _parse_changes(session)
    if not changes:
        return _render_preview(session, changes, FormError())
    if len(changes) > grants.MAX_CHANGES:
        return _render_preview(session, changes)
    if message := check_reason(grants.MAX_REASON_LENGTH):
        return _reject(session, changes, message)
    if not current_user.in_sudo_mode and any(change.given for change in changes):
        raise SudoRequired
    try:
        stale = grants.change_grants(session, admin, changes, reason=reason)
    except ValidationFailed as exc:
        errors = exc.members.get("errors") or [{}]
        detail = str(errors[0].get("detail", exc.detail)).rstrip(".")
        return _reject(session, changes, f"{detail[:1].upper()}{detail[1:]}.")
    # If all changes are already in effect, as after a double click, there is nothing to review.
    if stale and (remaining := [change for change in changes if change not in stale]):
        return _render_preview(session, remaining, FormError(GRANTS_CHANGED, status=409))
    return redirect(url_for(".index", applied=len(changes)), 303)


def _reject(session: Session, changes: Sequence[grants.ScopeChange], problem: str) -> Response:
    message = f"{problem} Nothing was changed."
    if htmx:
        return render_form_error(message)
    return _render_preview(session, changes, FormError(message))


def _render_preview(
    session: Session, changes: Sequence[grants.ScopeChange], error: FormError | None = None
) -> Response:
    """List the changes by agent. Raise NotFound if an agent is missing or removed."""
    if len(changes) > grants.MAX_CHANGES:
        changes, error = changes[: grants.MAX_CHANGES], FormError(TOO_MANY_CHANGES)
    agents = [load_live_agent(session, agent) for agent in {change.agent for change in changes}]
    is_fragment = htmx.target == "change-list"
    return render_form(
        "console/access/_scope_changes.html"
        if is_fragment
        else "console/access/scope_preview.html",
        error=error,
        agents=sorted(agents, key=lambda agent: agent.name),
        changes=changes,
        is_fragment=is_fragment,
        reason=request.form.get("why", "")[:MAX_ECHOED_LENGTH],
        max_reason_length=grants.MAX_REASON_LENGTH,
    )


def _parse_changes(session: Session) -> list[grants.ScopeChange]:
    """Return the changes that the matrix lists, or that were made in one agent's form."""
    form = request.form
    listed = [
        change for text in form.getlist("change") if (change := grants.parse_grant_change(text))
    ]
    agent = form.get("agent", "")
    if agent:
        listed += _parse_agent_form(session, agent)
    changes = sorted(set(listed))
    known = {grants.ALL_PROJECTS, *load_projects(session, current_user.admin.tenant_id)}
    return [change for change in changes if change.project in known]


def _parse_agent_form(session: Session, agent: str) -> list[grants.ScopeChange]:
    client = find_client(session, current_user.admin.tenant_id, PrincipalKind.AGENT, agent)
    current = grants.get_grants(session, client.id)
    selected = {parse_scope(text) for text in request.form.getlist("grant")}
    displayed = {parse_scope(text) for text in request.form.getlist("had")}
    changes = []
    for project in request.form.getlist("shown"):
        for verb in ScopeAction:
            scope = ProjectScope(project, verb)
            wanted = scope in selected
            if wanted is not (scope in current) and wanted is not (scope in displayed):
                changes.append(grants.ScopeChange(agent, project, verb.value, scope in selected))
    return changes


@dataclass(slots=True)
class GrantChange:
    """One change to one agent's scopes, combined from its audit entries."""

    at: datetime
    agent: str
    actor: str
    request_id: str | None
    withdrawn: list[str] = field(default_factory=list)
    given: list[str] = field(default_factory=list)
    why: str = ""
    other: str = ""

    @property
    def lines(self) -> list[tuple[str, str, str]]:
        """Triples of the kind of change, the project and the actions, removed before added."""
        verbs: dict[tuple[str, str], list[str]] = {}
        for change, scopes in (("removed", self.withdrawn), ("added", self.given)):
            for project, verb in map(_split_scope, scopes):
                verbs.setdefault((change, project), []).append(verb)
        return [(change, project, ", ".join(names)) for (change, project), names in verbs.items()]


def group_grant_changes(entries: Iterable[StoredEntry]) -> list[GrantChange]:
    """Combine consecutive audit entries about the same agent and request, keeping their order."""
    changes: list[GrantChange] = []
    for entry in entries:
        last = changes[-1] if changes else None
        same = (
            last is not None
            and entry.request_id is not None
            and (last.agent, last.request_id) == (entry.target, entry.request_id)
        )
        if last is None or not same:
            actor = entry.actor_id or f"the {entry.actor_kind}"
            last = GrantChange(entry.at, entry.target or "", actor, entry.request_id)
            changes.append(last)
        # The member's own text comes last, and must not be parsed as a change.
        listed, _, why = f"; {entry.reason or ''}".partition(f"; {_WHY}")
        last.why = why or last.why
        for part in listed.split("; "):
            if part.startswith(_WITHDRAWN):
                last.withdrawn = [*_parse_scopes(part, _WITHDRAWN), *last.withdrawn]
            elif part.startswith((_GIVEN, "agent:", "tenant:")):  # Initial grants have no label.
                last.given = [*_parse_scopes(part, _GIVEN), *last.given]
            elif part:
                last.other = part
    return changes


def _parse_scopes(reason: str, label: str) -> list[str]:
    return reason.removeprefix(label).split(", ")


def _split_scope(scope: str) -> tuple[str, str]:
    parts = scope.split(":")
    return (parts[1], parts[2]) if len(parts) == 3 and parts[0] == "agent" else ("", scope)
