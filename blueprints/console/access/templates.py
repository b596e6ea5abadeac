"""Templates of scopes: sets of verbs that always are there, and those that the tenant keeps under a name."""

from __future__ import annotations

from typing import Any

from flask import Blueprint, Response, request

from blueprints.console.access.scope_labels import ABBREVIATIONS, BUILTIN_TEMPLATES
from blueprints.console.access.scopes import render_preview
from blueprints.console.forms import field_errors
from blueprints.console.guard import permission_required
from blueprints.console.layout import administrator, render_page
from blueprints.console.responses import redirect
from restante.errors import NotFound, ValidationFailed
from restante.identity.called import agent_called, called
from restante.identity.grant_list import EVERY
from restante.identity.grants import grants_of
from restante.identity.machine_list import MachineStatus, read_machine
from restante.identity.principal import PrincipalKind
from restante.identity.projects import projects_of
from restante.identity.roles import Right, may
from restante.identity.scope_templates import (
    MOST_RULES,
    Rule,
    add_template,
    list_templates,
    read_template,
    remove_template,
    rules_like,
)
from restante.identity.scopes import Verb
from restante.identity.sessions import SignedIn
from restante.storage.ids import Prefix, encode_id
from restante.storage.transaction import Session

blueprint = Blueprint("scope_templates", __name__)

AGENT = PrincipalKind.AGENT
BLANK_ROWS = 4
"""So many stay empty under those that are filled in."""
MAX_AGENTS = 20
MAX_FORM_BYTES = 64 * 1024


@blueprint.get("/scopes/templates")
@permission_required(Right.AGENTS_READ)
def index(session: Session, who: SignedIn) -> Response:
    """Those of the tenant, then those that are always there."""
    admin = administrator(who)
    stored = list_templates(session, admin)
    return render_page(
        "access/scope_templates.html",
        session,
        who,
        here="scopes",
        stored=stored,
        templates=BUILTIN_TEMPLATES,
        agent=request.args.get("agent", "")[:190],
        names=called(session, admin.tenant_id, [one.created_by for one in stored]),
        **_common_context(who),
    )


@blueprint.get("/scopes/templates/new")
@permission_required(Right.GRANTS_WRITE)
def new(session: Session, who: SignedIn) -> Response:
    """A name and rules; those of an agent are filled in where one is named."""
    rules: list[Rule] = []
    if agent := request.args.get("agent"):
        found = read_machine(session, administrator(who), AGENT, agent)
        if found.status is MachineStatus.REMOVED:
            raise NotFound
        rules = rules_like(grants_of(session, found.id))
    return _render_form(session, who, rules)


@blueprint.post("/scopes/templates/new")
@permission_required(Right.GRANTS_WRITE, most_bytes=MAX_FORM_BYTES)
def create(session: Session, who: SignedIn) -> Response:
    """Keep it under its name."""
    rules = _parse_rules()
    if request.form.get("step") == "more":
        return _render_form(session, who, rules)
    try:
        named = {verb for row in range(MOST_RULES) for verb in request.form.getlist(f"verb-{row}")}
        if not named <= {*Verb}:
            raise ValidationFailed.at("/rules", "there is no such verb")
        made = add_template(
            session, administrator(who), request.form.get("name", "").strip(), rules
        )
    except ValidationFailed as error:
        return _render_form(session, who, rules, status=422, faults=field_errors(error))
    return redirect(f"/scopes/templates/{made.public_id}")


@blueprint.get("/scopes/templates/<template_id>")
@permission_required(Right.AGENTS_READ)
def show(session: Session, who: SignedIn, template_id: str) -> Response:
    """One: what it gives where, and to whom it is applied."""
    return _render_template(session, who, template_id)


@blueprint.post("/scopes/templates/<template_id>/apply")
@permission_required(Right.GRANTS_WRITE, most_bytes=MAX_FORM_BYTES)
def apply(session: Session, who: SignedIn, template_id: str) -> Response:
    """What would change by it, and who loses what; nothing is saved by that."""
    admin = administrator(who)
    found = read_template(session, admin, template_id)
    wanted = list(dict.fromkeys(filter(None, map(str.strip, _agent_names().splitlines()))))
    if not 1 <= len(wanted) <= MAX_AGENTS:
        fault = f"Name 1 to {MAX_AGENTS} agents, one a line."
        return _render_template(session, who, template_id, status=422, fault=fault)
    slugs, changes = sorted(projects_of(session, admin.tenant_id)), []
    for text in wanted:
        raw = agent_called(session, admin.tenant_id, text)
        named = text if raw is None else encode_id(Prefix.AGENT, raw)
        try:
            machine = read_machine(session, admin, AGENT, named)
            if machine.status is MachineStatus.REMOVED:
                raise NotFound
        except NotFound:
            fault = f"There is no agent {text[:190]}. Nothing was changed."
            return _render_template(session, who, template_id, status=422, fault=fault)
        held = grants_of(session, machine.id)
        alone = request.form.get("alone") == "yes"
        changes += found.changes(machine.public_id, held, slugs, alone=alone)
    return render_preview(session, who, sorted(changes), why=f"template {found.name}")


@blueprint.post("/scopes/templates/<template_id>/remove")
@permission_required(Right.GRANTS_WRITE)
def remove(session: Session, who: SignedIn, template_id: str) -> Response:
    """Forget it; nobody's scopes change."""
    remove_template(session, administrator(who), template_id)
    return redirect("/scopes/templates")


def _render_template(
    session: Session,
    who: SignedIn,
    template_id: str,
    *,
    status: int = 200,
    fault: str | None = None,
) -> Response:
    admin = administrator(who)
    found = read_template(session, admin, template_id)
    slugs = sorted(projects_of(session, admin.tenant_id))
    return render_page(
        "access/scope_template.html",
        session,
        who,
        here="scopes",
        status=status,
        kept=found,
        means={
            rule.pattern: [slug for slug in (EVERY, *slugs) if rule.means(slug)]
            for rule in found.rules
        },
        agents=_agent_names(),
        alone="alone" in request.form,
        fault=fault,
        most_agents=MAX_AGENTS,
        names=called(session, admin.tenant_id, [found.created_by]),
        **_common_context(who),
    )


def _render_form(
    session: Session,
    who: SignedIn,
    rules: list[Rule],
    *,
    status: int = 200,
    faults: dict[str, str] | None = None,
) -> Response:
    rows = [*rules, *(Rule("", ()) for _ in range(BLANK_ROWS))][:MOST_RULES]
    return render_page(
        "access/scope_template_new.html",
        session,
        who,
        here="scopes",
        status=status,
        rows=rows,
        more=len(rules) + BLANK_ROWS < MOST_RULES,
        name=request.form.get("name", "")[:190],
        faults=faults or {},
        slugs=sorted(projects_of(session, administrator(who).tenant_id)),
        **_common_context(who),
    )


def _parse_rules() -> list[Rule]:
    """Those rows in which something is filled in."""
    form, found = request.form, []
    for row in range(MOST_RULES):
        pattern = form.get(f"pattern-{row}", "").strip()
        verbs = form.getlist(f"verb-{row}")
        if pattern or verbs:
            found.append(Rule(pattern, tuple(verb for verb in Verb if verb.value in verbs)))
    return found


def _agent_names() -> str:
    return request.values.get("agents", "")[:4_000]


def _common_context(who: SignedIn) -> dict[str, Any]:
    may_change = may(who.operator.role, Right.GRANTS_WRITE)
    return {"short": ABBREVIATIONS, "may_change": may_change, "editable": may_change and who.recent}
