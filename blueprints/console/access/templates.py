"""Scope templates: named sets of grants that can be applied to agents."""

from __future__ import annotations

from flask import Response, request, url_for

from blueprints.api.call import Affects
from blueprints.console.access.scope_labels import BUILTIN_TEMPLATES
from blueprints.console.access.scopes import render_preview
from blueprints.console.forms import FormError, field_errors
from blueprints.console.guard import permission_required
from blueprints.console.layout import SectionBlueprint, render_page
from blueprints.console.lookups import load_live_agent, load_names, load_slugs
from blueprints.console.responses import redirect
from blueprints.console.user import current_user
from restante.accounts.grants import ALL_PROJECTS, get_grants
from restante.accounts.names import find_agent_id_by_name
from restante.accounts.scope_templates import (
    MAX_RULES,
    TemplateRule,
    add_template,
    list_templates,
    read_template,
    remove_template,
    rules_from_grants,
)
from restante.errors import NotFound, ValidationFailed
from restante.permissions.roles import Permission
from restante.permissions.scopes import ScopeAction
from restante.session import Session
from restante.storage.ids import Prefix, encode_id

blueprint = SectionBlueprint("scope_templates", __name__, section="scopes")

BLANK_ROWS = 4
"""The number of empty rows below the filled ones."""
MAX_AGENTS = 20
MAX_FORM_BYTES = 64 * 1024


@blueprint.get("/scopes/templates")
@permission_required(Permission.AGENTS_READ)
def index(session: Session) -> Response:
    """List the tenant's templates, then the built-in ones."""
    stored = list_templates(session, current_user.admin)
    return render_page(
        "access/scope_templates.html",
        session,
        stored=stored,
        templates=BUILTIN_TEMPLATES,
        agent=request.args.get("agent", "")[:190],
        names=load_names(session, [template.created_by for template in stored]),
    )


@blueprint.get("/scopes/templates/new")
@permission_required(Permission.GRANTS_WRITE)
def new(session: Session) -> Response:
    """Show the form for a template. The parameter `agent` fills it with that agent's grants."""
    rules: list[TemplateRule] = []
    if agent := request.args.get("agent"):
        client = load_live_agent(session, agent)
        rules = rules_from_grants(get_grants(session, client.id))
    return _render_form(session, rules)


@blueprint.post("/scopes/templates/new")
@permission_required(
    Permission.GRANTS_WRITE,
    max_bytes=MAX_FORM_BYTES,
    sudo_label="Save template",
    changes=Affects.SCOPES,
)
def create(session: Session) -> Response:
    """Save a template, or show the form again with more rows."""
    rules = _parse_rules()
    if request.form.get("step") == "more":
        return _render_form(session, rules)
    try:
        verbs = {verb for row in range(MAX_RULES) for verb in request.form.getlist(f"verb-{row}")}
        if not verbs <= {*ScopeAction}:
            raise ValidationFailed.at("/rules", f"must be one of {', '.join(ScopeAction)}")
        template = add_template(
            session, current_user.admin, request.form.get("name", "").strip(), rules
        )
    except ValidationFailed as error:
        return _render_form(session, rules, FormError(errors=field_errors(error)))
    return redirect(url_for(".show", template_id=template.public_id))


@blueprint.get("/scopes/templates/<template_id>")
@permission_required(Permission.AGENTS_READ)
def show(session: Session, template_id: str) -> Response:
    """Show a template's rules and the form that applies it."""
    return _render_template(session, template_id)


@blueprint.post("/scopes/templates/<template_id>/apply")
@permission_required(
    Permission.GRANTS_REVOKE,
    max_bytes=MAX_FORM_BYTES,
    draft_label="Preview template changes",
    changes=Affects.SCOPES,
)
def apply(session: Session, template_id: str) -> Response:
    """Preview what applying the template to the named agents would change."""
    admin = current_user.admin
    template = read_template(session, admin, template_id)
    agent_names = list(dict.fromkeys(filter(None, map(str.strip, _agent_names().splitlines()))))
    if not 1 <= len(agent_names) <= MAX_AGENTS:
        error = f"Enter 1 to {MAX_AGENTS} agent names or IDs, one per line."
        return _render_template(session, template_id, FormError(error))
    slugs, changes = load_slugs(session), []
    for text in agent_names:
        raw_id = find_agent_id_by_name(session, admin.tenant_id, text)
        public_id = text if raw_id is None else encode_id(Prefix.AGENT, raw_id)
        try:
            agent = load_live_agent(session, public_id)
        except NotFound:
            error = f"Agent “{text[:80]}” was not found. Check the name or ID."
            return _render_template(session, template_id, FormError(error))
        current = get_grants(session, agent.id)
        exclusive = request.form.get("alone") == "yes"
        changes += template.changes(agent.public_id, current, slugs, exclusive=exclusive)
    return render_preview(
        session, sorted(changes), default_reason=f"Apply template {template.name}"
    )


@blueprint.post("/scopes/templates/<template_id>/remove")
@permission_required(Permission.GRANTS_WRITE, sudo_label="Delete template", changes=Affects.SCOPES)
def remove(session: Session, template_id: str) -> Response:
    """Delete a template. No agent's scopes change."""
    remove_template(session, current_user.admin, template_id)
    return redirect(url_for(".index"))


def _render_template(
    session: Session, template_id: str, error: FormError | None = None
) -> Response:
    template = read_template(session, current_user.admin, template_id)
    slugs = load_slugs(session)
    return render_page(
        "access/scope_template.html",
        session,
        error=error,
        scope_template=template,
        matching_projects={
            rule.pattern: [slug for slug in (ALL_PROJECTS, *slugs) if rule.matches(slug)]
            for rule in template.rules
        },
        agents=_agent_names(),
        exclusive="alone" in request.form,
        max_agents=MAX_AGENTS,
        names=load_names(session, [template.created_by]),
    )


def _render_form(
    session: Session, rules: list[TemplateRule], error: FormError | None = None
) -> Response:
    rows = [*rules, *(TemplateRule("", ()) for _ in range(BLANK_ROWS))][:MAX_RULES]
    return render_page(
        "access/scope_template_new.html",
        session,
        error=error,
        rows=rows,
        can_add_rows=len(rules) + BLANK_ROWS < MAX_RULES,
        name=request.form.get("name", "")[:190],
        slugs=load_slugs(session),
        verbs=list(ScopeAction),
    )


def _parse_rules() -> list[TemplateRule]:
    """Return a rule for each row of the form that is not empty."""
    form, rules = request.form, []
    for row in range(MAX_RULES):
        pattern = form.get(f"pattern-{row}", "").strip()
        verbs = form.getlist(f"verb-{row}")
        if pattern or verbs:
            rules.append(
                TemplateRule(pattern, tuple(verb for verb in ScopeAction if verb.value in verbs))
            )
    return rules


def _agent_names() -> str:
    return request.values.get("agents", "")[:4_000]
