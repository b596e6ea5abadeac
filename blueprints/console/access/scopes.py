"""Scopes: who may do what, by agent and project; one agent's as a form; what was assigned, and why."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from flask import Blueprint, Response, request

from blueprints.console.access.scope_labels import (
    ABBREVIATIONS,
    BUILTIN_TEMPLATES,
    BUILTIN_TEMPLATES_BY_NAME,
    SHORTCUT_KEYS,
    build_cell,
)
from blueprints.console.guard import permission_required
from blueprints.console.layout import administrator, render_page
from blueprints.console.responses import redirect
from restante.audit.actions import Action
from restante.audit.listing import Recorded, list_entries
from restante.errors import NotFound, ValidationFailed
from restante.identity.administrators import Administrator
from restante.identity.called import called
from restante.identity.grant_changes import (
    MOST_CHANGES,
    REASON_CHARACTERS,
    Change,
    change_grants,
    read_change,
)
from restante.identity.grant_list import EVERY, Granted, list_granted
from restante.identity.grants import grants_of
from restante.identity.machine_list import MachineStatus, find_machine, read_machine
from restante.identity.principal import PrincipalKind
from restante.identity.projects import projects_of
from restante.identity.roles import Right, may
from restante.identity.scopes import ProjectScope, Verb, parse_scope
from restante.identity.sessions import SignedIn
from restante.inbox.grant_effects import AGENTS, COUNTED, effects_of
from restante.storage.transaction import Session

blueprint = Blueprint("scopes", __name__)

AGENTS_PER_PAGE = 15
MAX_PROJECT_COLUMNS = 8
MAX_PROJECT_ROWS = 40
"""Projects in an agent's form."""
ENTRIES_PER_PAGE = 50
MAX_FORM_BYTES = 64 * 1024
MAX_ECHOED_LENGTH = 2_000
REASON_REQUIRED = "Say why: it is kept in the audit. Nothing was changed."
TOO_MANY_CHANGES = (
    f"At most {MOST_CHANGES} changes go at once. These are the first; nothing was changed."
)
GRANTS_CHANGED = (
    "What is granted has changed since these were counted, so nothing was done. "
    "This is what is left of it."
)
_WITHDRAWN, _GIVEN, _WHY = "withdrawn: ", "given: ", "why: "


@blueprint.get("/scopes")
@permission_required(Right.AGENTS_READ)
def index(session: Session, who: SignedIn) -> Response:
    """A page of agents, and as many projects as fit beside each other."""
    admin, asked = administrator(who), request.args
    slugs = sorted(projects_of(session, admin.tenant_id))
    begins = asked.get("name", "").strip()[:190]
    project = asked["project"] if asked.get("project") in slugs else None
    verb = asked.get("verb", type=Verb)
    agents, token = list_granted(
        session,
        admin,
        limit=AGENTS_PER_PAGE,
        token=asked.get("page"),
        begins=begins,
        project=project,
        verb=verb,
    )
    begin = asked.get("from", "")
    rest = [project] if project else [slug for slug in slugs if slug >= begin]
    columns = [EVERY, *rest[:MAX_PROJECT_COLUMNS]]
    applied = asked.get("applied", "")
    return render_page(
        "access/scopes.html",
        session,
        who,
        here="scopes",
        agents=[(one, [build_cell(one, slug) for slug in columns]) for one in agents],
        columns=columns,
        next_column=rest[MAX_PROJECT_COLUMNS] if rest[MAX_PROJECT_COLUMNS:] else None,
        first_column=not begin or project is not None,
        begin=begin,
        slugs=slugs,
        begins=begins,
        project=project,
        verb=verb,
        verbs=list(Verb),
        page_token=token,
        first="page" not in asked,
        applied=int(applied) if applied.isascii() and applied.isdigit() else None,
        **_common_context(who),
    )


@blueprint.get("/scopes/history")
@permission_required(Right.AUDIT_READ)
def history(session: Session, who: SignedIn) -> Response:
    """What was assigned and withdrawn, newest first."""
    admin, agent = administrator(who), request.args.get("agent") or None
    page = list_entries(
        session,
        admin.tenant_id,
        limit=ENTRIES_PER_PAGE,
        token=request.args.get("page"),
        action=Action.GRANT_ASSIGN,
        target=agent,
    )
    found = group_grant_changes(page.entries)
    ids = [text for one in found for text in (one.agent, one.actor)]
    return render_page(
        "access/scope_history.html",
        session,
        who,
        here="scopes",
        entries=found,
        page_token=page.next_page_token,
        first="page" not in request.args,
        agent=agent,
        names=called(session, admin.tenant_id, [*ids, agent]),
    )


@blueprint.get("/scopes/<agent_id>")
@permission_required(Right.AGENTS_READ)
def show(session: Session, who: SignedIn, agent_id: str) -> Response:
    """One agent's, as a form; a template of the address is ticked there, and nothing is saved by that."""
    admin, asked = administrator(who), request.args
    machine = read_machine(session, admin, PrincipalKind.AGENT, agent_id)
    if machine.status is MachineStatus.REMOVED:
        raise NotFound
    one = Granted(machine.id, machine.name, machine.status, grants_of(session, machine.id))
    slugs = sorted(projects_of(session, admin.tenant_id))
    begin = asked.get("from", "")
    rest = [slug for slug in slugs if slug >= begin]
    template = BUILTIN_TEMPLATES_BY_NAME.get(asked.get("template", ""))
    project = asked.get("project", "")
    cells = [build_cell(one, slug) for slug in [EVERY, *rest[:MAX_PROJECT_ROWS]]]
    return render_page(
        "access/agent_scopes.html",
        session,
        who,
        here="scopes",
        agent=one,
        cells=cells,
        ticked={
            cell.project: template.verbs
            if template is not None and cell.project == project
            else cell.granted
            for cell in cells
        },
        chosen=template,
        project=project,
        slugs=slugs,
        next_row=rest[MAX_PROJECT_ROWS] if rest[MAX_PROJECT_ROWS:] else None,
        begin=begin,
        **_common_context(who),
    )


def _common_context(who: SignedIn) -> dict[str, Any]:
    may_change = may(who.operator.role, Right.GRANTS_WRITE)
    return {
        "templates": BUILTIN_TEMPLATES,
        "short": ABBREVIATIONS,
        "keys": SHORTCUT_KEYS,
        "may_change": may_change,
        "editable": may_change and who.recent,
    }


@blueprint.post("/scopes/preview")
@permission_required(Right.GRANTS_WRITE, most_bytes=MAX_FORM_BYTES)
def preview(session: Session, who: SignedIn) -> Response:
    """Who would lose and gain what: a page, or for the matrix the part of it (htmx)."""
    changes = _parse_changes(session, administrator(who))
    return render_preview(session, who, changes)


@blueprint.post("/scopes/apply")
@permission_required(Right.GRANTS_WRITE, most_bytes=MAX_FORM_BYTES)
def apply(session: Session, who: SignedIn) -> Response:
    """Carry them out."""
    admin, reason = administrator(who), request.form.get("why", "").strip()
    changes = _parse_changes(session, admin)
    if not changes:
        return render_preview(session, who, changes, status=422)
    if len(changes) > MOST_CHANGES:
        return render_preview(session, who, changes)
    if not reason or len(reason) > REASON_CHARACTERS:
        return render_preview(session, who, changes, status=422, fault=REASON_REQUIRED)
    try:
        unfit = change_grants(session, admin, changes, reason=reason)
    except ValidationFailed as error:
        faults = error.members.get("errors") or [{}]
        fault = f"{faults[0].get('detail', error.detail)}. Nothing was changed."
        return render_preview(session, who, changes, status=422, fault=fault.capitalize())
    if unfit:
        left = [one for one in changes if one not in unfit]
        return render_preview(session, who, left, status=409, fault=GRANTS_CHANGED)
    return redirect(f"/scopes?applied={len(changes)}")


def render_preview(
    session: Session,
    who: SignedIn,
    changes: Sequence[Change],
    *,
    status: int = 200,
    fault: str | None = None,
    why: str = "",
) -> Response:
    """The page of what these would do. `why`: what stands there as the reason before one is given."""
    if len(changes) > MOST_CHANGES:
        changes, status, fault = changes[:MOST_CHANGES], 422, TOO_MANY_CHANGES
    part = "HX-Request" in request.headers
    return render_page(
        "access/_scope_effects.html" if part else "access/scope_preview.html",
        session,
        who,
        here="scopes",
        status=status,
        effects=effects_of(session, administrator(who), changes),
        changes=changes,
        part=part,
        fault=fault,
        reason=request.form.get("why", why)[:MAX_ECHOED_LENGTH],
        most=COUNTED,
        most_agents=AGENTS,
        most_reason=REASON_CHARACTERS,
        short=ABBREVIATIONS,
    )


def _parse_changes(session: Session, admin: Administrator) -> list[Change]:
    """Those named one by one, or what was changed in an agent's form and is otherwise now."""
    form = request.form
    named = [change for text in form.getlist("change") if (change := read_change(text))]
    agent = form.get("agent", "")
    if agent:
        named += _parse_agent_form(session, admin, agent)
    changes = sorted(set(named))
    known = {EVERY, *projects_of(session, admin.tenant_id)}
    return [change for change in changes if change.project in known]


def _parse_agent_form(session: Session, admin: Administrator, agent: str) -> list[Change]:
    found = find_machine(session, admin.tenant_id, PrincipalKind.AGENT, agent)
    held = grants_of(session, found.id)
    ticked = {parse_scope(text) for text in request.form.getlist("grant")}
    had = {parse_scope(text) for text in request.form.getlist("had")}
    changes = []
    for project in request.form.getlist("shown"):
        for verb in Verb:
            scope = ProjectScope(project, verb)
            wanted = scope in ticked
            if wanted is not (scope in held) and wanted is not (scope in had):
                changes.append(Change(agent, project, verb.value, scope in ticked))
    return changes


@dataclass(slots=True)
class GrantChange:
    """One decision about one agent."""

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
        """(what was done, the project or nothing, the verbs or the scope), withdrawn before given."""
        told = [("withdrawn", *_split_scope(scope)) for scope in self.withdrawn]
        told += [("given", *_split_scope(scope)) for scope in self.given]
        places = dict.fromkeys((done, project) for done, project, _ in told)
        return [
            (done, project, ", ".join(verb for *place, verb in told if place == [done, project]))
            for done, project in places
        ]


def group_grant_changes(entries: Iterable[Recorded]) -> list[GrantChange]:
    """Newest first, as the entries come."""
    found: list[GrantChange] = []
    for entry in entries:
        last = found[-1] if found else None
        same = (
            last is not None
            and entry.request_id is not None
            and (last.agent, last.request_id) == (entry.target, entry.request_id)
        )
        if last is None or not same:
            actor = entry.actor_id or f"the {entry.actor_kind}"
            last = GrantChange(entry.at, entry.target or "", actor, entry.request_id)
            found.append(last)
        reason = entry.reason or ""
        if reason.startswith(_WITHDRAWN):
            last.withdrawn = [*_parse_scopes(reason, _WITHDRAWN), *last.withdrawn]
        elif reason.startswith(_GIVEN):
            last.given = [*_parse_scopes(reason, _GIVEN), *last.given]
        elif reason.startswith(_WHY):
            last.why = reason.removeprefix(_WHY)
        elif reason.startswith(("agent:", "tenant:")):  # it was made with them
            last.given = [*_parse_scopes(reason, ""), *last.given]
        elif reason:
            last.other = reason
    return found


def _parse_scopes(reason: str, label: str) -> list[str]:
    return reason.removeprefix(label).split(", ")


def _split_scope(scope: str) -> tuple[str, str]:
    parts = scope.split(":")
    return (parts[1], parts[2]) if len(parts) == 3 and parts[0] == "agent" else ("", scope)
