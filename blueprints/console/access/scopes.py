"""Scopes: the list of agents, an agent's editor, and the preview and history of any client's changes."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime

from flask import Blueprint, flash, redirect, render_template, request, url_for
from markupsafe import Markup
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.access.scope_editor import load_editor
from blueprints.console.common import current_user, permission_required, render_form
from blueprints.console.common.forms import FormError, check_reason, paging, read_reason
from blueprints.console.common.lookups import load_live_client, load_names, load_slugs
from blueprints.console.common.search_steps import search_paging
from blueprints.console.common.sensitive_actions import REASON, SensitiveAction, Value
from blueprints.console.common.shown import require_unchanged
from blueprints.console.inboxes.agent import load_inbox, render_agent_page
from restante.accounts import grants
from restante.audit.entries import Action
from restante.audit.listing import search_entries
from restante.errors import ValidationFailed
from restante.ids import Prefix, decode_id
from restante.models.accounts import Client, PrincipalKind
from restante.models.audit import AuditEntry
from restante.permissions.roles import Permission
from restante.permissions.scopes import Scope, ScopeAction, parse_scopes
from restante.reporting.inboxes.grant_effects import describe_callback_changes, describe_effects

blueprint = Blueprint("scopes", __name__)

AGENTS_PER_PAGE = 15
ENTRIES_PER_PAGE = 50
MAX_FORM_BYTES = 64 * 1024
MAX_ECHOED_LENGTH = 2_000
_WITHDRAWN, _GIVEN, _REASON = "removed: ", "added: ", "reason: "


@blueprint.get("/scopes")
@permission_required(Permission.AGENTS_READ)
def index(session: Session) -> str:
    """List one page of agents with their scopes."""
    admin, args = current_user.admin, request.args
    slugs = load_slugs(session)
    name_part = args.get("name", "").strip()[:190]
    project = args["project"] if args.get("project") in slugs else None
    action = args.get("action", type=ScopeAction)
    agents, token = grants.list_agent_grants(
        session,
        admin,
        name_part=name_part,
        project=project,
        action=action,
        **paging(AGENTS_PER_PAGE),
    )
    return render_template(
        "console/access/scopes.html",
        agents=[(agent, grants.group_by_project(agent.grants)) for agent in agents],
        filters={"name": name_part, "project": project, "tag": action},
        slugs=slugs,
        actions=list(ScopeAction),
        page_token=token,
    )


@blueprint.get("/scopes/history")
@permission_required(Permission.AUDIT_READ)
def history(session: Session) -> str:
    """List granted and withdrawn scopes, newest first."""
    admin, agent = current_user.admin, request.args.get("agent") or None
    page = search_entries(
        session,
        admin.tenant_id,
        action=Action.GRANT_ASSIGN,
        target=agent,
        **search_paging(ENTRIES_PER_PAGE),
    )
    changes = group_grant_changes(page.items)
    ids = [text for change in changes for text in (change.agent, change.actor)]
    return render_template(
        "console/access/scope_history.html",
        entries=changes,
        page_token=page.next_token,
        search=page.progress,
        agent=agent,
        names=load_names(session, [*ids, agent]),
    )


@blueprint.get("/inboxes/<agent_id>/grants")
@permission_required(Permission.AGENTS_READ)
def show(session: Session, agent_id: str) -> Response:
    """Show the editor of an agent's scopes, starting with the projects in which it has any."""
    inbox = load_inbox(session, agent_id)
    editor = load_editor(session, PrincipalKind.AGENT, grants.get_grants(session, inbox.agent.id))
    return render_agent_page(session, inbox, "grants", editor=editor)


@blueprint.post("/scopes/preview")
@permission_required(
    Permission.GRANTS_REVOKE,
    max_bytes=MAX_FORM_BYTES,
    draft_label="Preview scope changes",
)
def preview(session: Session) -> Response:
    """Show the changes and their effects without applying them."""
    return _render_preview(session)


def _name_client(session: Session, fields: Mapping[str, str]) -> dict[str, str]:
    client = _load_client(session, fields)
    return {client.kind.capitalize(): client.name}


@blueprint.post("/scopes/apply")
@permission_required(
    Permission.GRANTS_REVOKE,
    max_bytes=MAX_FORM_BYTES,
    sudo=SensitiveAction(
        "Change scopes",
        [Value("grant", "Add"), Value("previous_grant", "Remove"), REASON],
        hidden=["client"],
        targets=_name_client,
        is_conditional=True,
    ),
)
def apply(session: Session) -> Response:
    """Apply all the changes, or none of them. Only adding a scope requires sudo mode."""
    client, added, removed = _read_changes(session)
    if message := check_reason(grants.MAX_REASON_LENGTH):
        return _render_preview(session, FormError(f"{message} Nothing was changed."))
    if added:
        require_unchanged(_show_callbacks(session, client, added, removed))
    admin, reason = current_user.admin, read_reason()
    try:
        grants.change_grants(
            session,
            admin,
            client.public_id,
            kind=client.kind,
            added=added,
            removed=removed,
            reason=reason,
        )
    except ValidationFailed as exc:
        detail = exc.members["errors"][0]["detail"].rstrip(".")
        return _render_preview(session, FormError(f"Scopes: {detail}. Nothing was changed."))
    history_url = url_for(".history", agent=client.public_id)
    flash(Markup('Changes applied. <a href="{}">View history</a>').format(history_url))
    return redirect(_build_editor_url(client), 303)


def _show_callbacks(
    session: Session, client: Client, added: frozenset[Scope], removed: frozenset[Scope]
) -> dict[str, str]:
    before = grants.get_grants(session, client.id)
    lines = describe_callback_changes(
        session, client.tenant_id, client.id, before=before, after=before - removed | added
    )
    return {"Effect on callbacks": "\n".join(lines)}


def _build_editor_url(client: Client) -> str:
    if client.kind is PrincipalKind.SERVICE:
        return url_for("console.services.show", service_id=client.public_id)
    return url_for(".show", agent_id=client.public_id)


def _render_preview(session: Session, error: FormError | None = None) -> Response:
    client, added, removed = _read_changes(session)
    tenant_id, before = current_user.admin.tenant_id, grants.get_grants(session, client.id)
    after = before - removed | added
    return render_form(
        "console/access/scope_preview.html",
        error=error,
        client=client,
        editor_url=_build_editor_url(client),
        effects=describe_effects(session, tenant_id, client.id, before=before, after=after),
        shown=_show_callbacks(session, client, added, removed),
        added=sorted(map(str, added)),
        removed=sorted(map(str, removed)),
        reason=request.form.get("audit_reason", "")[:MAX_ECHOED_LENGTH],
        max_reason_length=grants.MAX_REASON_LENGTH,
    )


def _load_client(session: Session, fields: Mapping[str, str]) -> Client:
    client_id = fields.get("client", "")
    kind = PrincipalKind.SERVICE if decode_id(Prefix.SERVICE, client_id) else PrincipalKind.AGENT
    return load_live_client(session, kind, client_id)


def _read_changes(session: Session) -> tuple[Client, frozenset[Scope], frozenset[Scope]]:
    """Return the form's client, the scopes to add and the scopes to remove. Raises NotFound.

    Only what the member edited counts, so a change that someone else made meanwhile is kept.
    """
    client = _load_client(session, request.form)
    current = grants.get_grants(session, client.id)
    selected, displayed = (
        parse_scopes(request.form.getlist(name)) for name in ("grant", "previous_grant")
    )
    return client, selected - displayed - current, (displayed - selected) & current


@dataclass(slots=True)
class GrantChange:
    """One change to one agent's scopes, combined from its audit entries."""

    at: datetime
    agent: str
    actor: str
    request_id: str | None
    withdrawn: list[str] = field(default_factory=list)
    given: list[str] = field(default_factory=list)
    reason: str = ""
    other: str = ""

    @property
    def lines(self) -> list[tuple[str, str, str]]:
        """Triples of the kind of change, the project and the actions, removed before added."""
        actions: dict[tuple[str, str], list[str]] = {}
        for change, scopes in (("removed", self.withdrawn), ("added", self.given)):
            for project, action in map(_split_scope, scopes):
                actions.setdefault((change, project), []).append(action)
        return [(change, project, ", ".join(names)) for (change, project), names in actions.items()]


def group_grant_changes(entries: Iterable[AuditEntry]) -> list[GrantChange]:
    """Combine consecutive audit entries about the same agent and request, keeping their order."""
    changes: list[GrantChange] = []
    for entry in entries:
        previous = (changes[-1].agent, changes[-1].request_id) if changes else None
        if entry.request_id is None or (entry.target, entry.request_id) != previous:
            actor = entry.actor_id or f"the {entry.actor_kind}"
            changes.append(GrantChange(entry.at, entry.target or "", actor, entry.request_id))
        last = changes[-1]
        # The member's own text comes last, and must not be parsed as a change.
        listed, _, reason = f"; {entry.reason or ''}".partition(f"; {_REASON}")
        last.reason = reason or last.reason
        for part in listed.split("; "):
            if part.startswith(_WITHDRAWN):
                last.withdrawn = [*part.removeprefix(_WITHDRAWN).split(", "), *last.withdrawn]
            elif part.startswith((_GIVEN, "agent:", "tenant:")):  # Initial grants have no label.
                last.given = [*part.removeprefix(_GIVEN).split(", "), *last.given]
            elif part:
                last.other = part
    return changes


def _split_scope(scope: str) -> tuple[str, str]:
    parts = scope.split(":")
    return (parts[1], parts[2]) if len(parts) == 3 and parts[0] == "agent" else ("", scope)
