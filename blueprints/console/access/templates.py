"""Scope templates: named sets of grants that can be applied to agents."""

from __future__ import annotations

from typing import Any

from flask import Blueprint, Response, request, url_for

from blueprints.api.call import Affects
from blueprints.console.access.scope_labels import ABBREVIATIONS, BUILTIN_TEMPLATES
from blueprints.console.access.scopes import render_preview
from blueprints.console.forms import field_errors
from blueprints.console.guard import permission_required
from blueprints.console.layout import render_page
from blueprints.console.responses import redirect
from blueprints.console.user import current_user
from restante.accounts.clients import MachineStatus, read_machine
from restante.accounts.grants import EVERY, grants_of
from restante.accounts.names import agent_called, called
from restante.accounts.projects import projects_of
from restante.accounts.scope_templates import (
    MOST_RULES,
    Rule,
    add_template,
    list_templates,
    read_template,
    remove_template,
    rules_like,
)
from restante.errors import NotFound, ValidationFailed
from restante.permissions.principal import PrincipalKind
from restante.permissions.roles import Right
from restante.permissions.scopes import Verb
from restante.storage.ids import Prefix, encode_id
from restante.storage.transaction import Session

blueprint = Blueprint("scope_templates", __name__)

AGENT = PrincipalKind.AGENT
BLANK_ROWS = 4
"""The number of empty rows below the filled ones."""
MAX_AGENTS = 20
MAX_FORM_BYTES = 64 * 1024


@blueprint.get("/scopes/templates")
@permission_required(Right.AGENTS_READ)
def index(session: Session) -> Response:
    """List the tenant's templates, then the built-in ones."""
    admin = current_user.admin
    stored = list_templates(session, admin)
    return render_page(
        "access/scope_templates.html",
        session,
        section="scopes",
        stored=stored,
        templates=BUILTIN_TEMPLATES,
        agent=request.args.get("agent", "")[:190],
        names=called(session, admin.tenant_id, [template.created_by for template in stored]),
        **_common_context(),
    )


@blueprint.get("/scopes/templates/new")
@permission_required(Right.GRANTS_WRITE)
def new(session: Session) -> Response:
    """Show the form for a template. The parameter `agent` fills it with that agent's grants."""
    rules: list[Rule] = []
    if agent := request.args.get("agent"):
        client = read_machine(session, current_user.admin, AGENT, agent)
        if client.status is MachineStatus.REMOVED:
            raise NotFound
        rules = rules_like(grants_of(session, client.id))
    return _render_form(session, rules)


@blueprint.post("/scopes/templates/new")
@permission_required(
    Right.GRANTS_WRITE,
    max_bytes=MAX_FORM_BYTES,
    sudo_label="Keep the template",
    changes=Affects.SCOPES,
)
def create(session: Session) -> Response:
    """Save a template, or show the form again with more rows."""
    rules = _parse_rules()
    if request.form.get("step") == "more":
        return _render_form(session, rules)
    try:
        verbs = {verb for row in range(MOST_RULES) for verb in request.form.getlist(f"verb-{row}")}
        if not verbs <= {*Verb}:
            raise ValidationFailed.at("/rules", "there is no such verb")
        template = add_template(
            session, current_user.admin, request.form.get("name", "").strip(), rules
        )
    except ValidationFailed as error:
        return _render_form(session, rules, status=422, errors=field_errors(error))
    return redirect(url_for("console.scope_templates.show", template_id=template.public_id))


@blueprint.get("/scopes/templates/<template_id>")
@permission_required(Right.AGENTS_READ)
def show(session: Session, template_id: str) -> Response:
    """Show a template's rules and the form that applies it."""
    return _render_template(session, template_id)


@blueprint.post("/scopes/templates/<template_id>/apply")
@permission_required(
    Right.GRANTS_WRITE,
    max_bytes=MAX_FORM_BYTES,
    sudo_label="See what the template would do",
    changes=Affects.SCOPES,
)
def apply(session: Session, template_id: str) -> Response:
    """Preview what applying the template to the named agents would change."""
    admin = current_user.admin
    template = read_template(session, admin, template_id)
    agent_names = list(dict.fromkeys(filter(None, map(str.strip, _agent_names().splitlines()))))
    if not 1 <= len(agent_names) <= MAX_AGENTS:
        error = f"Name 1 to {MAX_AGENTS} agents, one a line."
        return _render_template(session, template_id, status=422, error=error)
    slugs, changes = sorted(projects_of(session, admin.tenant_id)), []
    for text in agent_names:
        raw_id = agent_called(session, admin.tenant_id, text)
        public_id = text if raw_id is None else encode_id(Prefix.AGENT, raw_id)
        try:
            agent = read_machine(session, admin, AGENT, public_id)
            if agent.status is MachineStatus.REMOVED:
                raise NotFound
        except NotFound:
            error = f"There is no agent {text[:190]}. Nothing was changed."
            return _render_template(session, template_id, status=422, error=error)
        current = grants_of(session, agent.id)
        exclusive = request.form.get("alone") == "yes"
        changes += template.changes(agent.public_id, current, slugs, alone=exclusive)
    return render_preview(session, sorted(changes), default_reason=f"template {template.name}")


@blueprint.post("/scopes/templates/<template_id>/remove")
@permission_required(Right.GRANTS_WRITE, sudo_label="Remove the template", changes=Affects.SCOPES)
def remove(session: Session, template_id: str) -> Response:
    """Delete a template. No agent's scopes change."""
    remove_template(session, current_user.admin, template_id)
    return redirect(url_for("console.scope_templates.index"))


def _render_template(
    session: Session,
    template_id: str,
    *,
    status: int = 200,
    error: str | None = None,
) -> Response:
    admin = current_user.admin
    template = read_template(session, admin, template_id)
    slugs = sorted(projects_of(session, admin.tenant_id))
    return render_page(
        "access/scope_template.html",
        session,
        section="scopes",
        status=status,
        scope_template=template,
        matching_projects={
            rule.pattern: [slug for slug in (EVERY, *slugs) if rule.means(slug)]
            for rule in template.rules
        },
        agents=_agent_names(),
        exclusive="alone" in request.form,
        error=error,
        max_agents=MAX_AGENTS,
        names=called(session, admin.tenant_id, [template.created_by]),
        **_common_context(),
    )


def _render_form(
    session: Session,
    rules: list[Rule],
    *,
    status: int = 200,
    errors: dict[str, str] | None = None,
) -> Response:
    rows = [*rules, *(Rule("", ()) for _ in range(BLANK_ROWS))][:MOST_RULES]
    return render_page(
        "access/scope_template_new.html",
        session,
        section="scopes",
        status=status,
        rows=rows,
        can_add_rows=len(rules) + BLANK_ROWS < MOST_RULES,
        name=request.form.get("name", "")[:190],
        errors=errors or {},
        slugs=sorted(projects_of(session, current_user.admin.tenant_id)),
        **_common_context(),
    )


def _parse_rules() -> list[Rule]:
    """Return a rule for each row of the form that is not empty."""
    form, rules = request.form, []
    for row in range(MOST_RULES):
        pattern = form.get(f"pattern-{row}", "").strip()
        verbs = form.getlist(f"verb-{row}")
        if pattern or verbs:
            rules.append(Rule(pattern, tuple(verb for verb in Verb if verb.value in verbs)))
    return rules


def _agent_names() -> str:
    return request.values.get("agents", "")[:4_000]


def _common_context() -> dict[str, Any]:
    may_change = current_user.can(Right.GRANTS_WRITE)
    return {
        "abbreviations": ABBREVIATIONS,
        "may_change": may_change,
        "editable": may_change and current_user.recent,
    }
