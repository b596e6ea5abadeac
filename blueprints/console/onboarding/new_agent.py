"""The form that creates an agent with its scopes and, if needed, its project.

The consent page links here with `next`, which is the approval to return to, and with the scopes that
its client asked for in `requested`. The device page has the same fields in its own form.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any
from urllib.parse import urlsplit

from flask import Blueprint, abort, redirect, request, url_for
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.access.scope_labels import PRESETS, PRESETS_BY_NAME
from blueprints.console.common import current_user, permission_required, render_form
from blueprints.console.common.edit_form import split_words
from blueprints.console.common.forms import FormError, field_errors
from blueprints.console.common.lookups import load_slugs
from blueprints.console.common.new_secrets import redirect_with_secret
from blueprints.console.common.responses import NEXT_FIELD, match_rule, safe_next_url
from blueprints.console.common.sensitive_actions import SensitiveAction, Value
from blueprints.console.inboxes.agent_settings import MAX_FORM_BYTES
from restante.accounts.agents import add_agent
from restante.accounts.enrollment import EnrolledClient
from restante.accounts.grants import ALL_PROJECTS, MAX_GRANTS
from restante.accounts.projects import add_project
from restante.errors import LimitReached, ValidationFailed
from restante.permissions.roles import Permission
from restante.permissions.scopes import ProjectScope, parse_scope

blueprint = Blueprint("new_agent", __name__)

DEFAULT_PRESET = "consumer_publisher"
_NOT_CHOSEN = "?"
"""The value of the prompt in the list of projects. An empty value creates a project."""
_CONSENT = "console.consent.show"
_ERRORS = {
    "name": ("name", "The name"),
    "project": ("project", "The project"),
    "slug": ("new_project", "The project's name"),
    "preset": ("preset", "The preset"),
    "grants": ("preset", "The list of scopes is invalid:"),
    "capabilities": ("capabilities", "Capabilities"),
}
"""For each field that a validation error can name, the form's field and the start of the sentence."""
FORM_VALUES = (
    Value("name", "Name"),
    Value("project", "Project"),
    Value("new_project", "New project"),
    Value("preset", "Scopes", {preset.name: ", ".join(preset.actions) for preset in PRESETS}),
    Value("scope", "Other scopes"),
    Value("capabilities", "Capabilities"),
)


@blueprint.get("/inboxes/new")
@permission_required(Permission.GRANTS_WRITE)
def new(session: Session) -> Response:
    """Show the form."""
    return _render_form(load_slugs(session))


@blueprint.post("/inboxes/new")
@permission_required(
    Permission.GRANTS_WRITE,
    sudo=SensitiveAction("Create agent", FORM_VALUES, hidden=[NEXT_FIELD, "requested"]),
    max_bytes=MAX_FORM_BYTES,
)
def create(session: Session) -> Response:
    """Create the agent once. Then show its secret, or return to the approval that needs no secret."""
    approval_url, slugs = _find_approval_url(), load_slugs(session)
    try:
        agent = create_from_form(session, slugs, with_secret=approval_url is None)
    except (ValidationFailed, LimitReached) as error:
        # Raising rolls the transaction back, so that no new project is left behind.
        abort(_render_form(slugs, describe_error(error)))
    public_id = agent.public_id
    if approval_url is not None:
        return redirect(f"{urlsplit(approval_url).path}?agent={public_id}", 303)
    url = url_for("console.connect.show", agent_id=public_id, project=_read_project(), new="agent")
    return redirect_with_secret(session, url, agent.client_secret)


def _read_project() -> str:
    return request.form.get("project") or request.form.get("new_project", "").strip()


def create_from_form(
    session: Session, slugs: Sequence[str], *, with_secret: bool
) -> EnrolledClient:
    """Create the submitted agent. The caller must roll back on ValidationFailed or LimitReached."""
    admin, form, project = current_user.admin, request.form, _read_project()
    grants, errors = [], []
    try:
        grants = [*map(str, _prepare_scopes(session, slugs, project)), *form.getlist("scope")]
    except ValidationFailed as error:
        errors += error.members["errors"]
    # Continue after an error, so that the form also reports the agent's own fields.
    try:
        agent = add_agent(
            session,
            admin,
            name=form.get("name", "").strip(),
            grants=grants,
            capabilities=split_words(form.get("capabilities", "")),
            with_secret=with_secret,
        )
    except ValidationFailed as error:
        errors += error.members["errors"]
    if errors:
        raise ValidationFailed(errors=errors)
    return agent


def _prepare_scopes(session: Session, slugs: Sequence[str], project: str) -> list[ProjectScope]:
    """Create the project if it is new, and return the chosen preset's scopes."""
    if project == _NOT_CHOSEN:
        raise ValidationFailed.at("/project", "is required. Choose a project from the list")
    if project not in slugs:
        if request.form.get("project"):
            raise ValidationFailed.at("/project", "does not exist. Choose a project from the list")
        add_project(session, current_user.admin, project)
    preset = PRESETS_BY_NAME.get(request.form.get("preset", ""))
    if preset is None:
        raise ValidationFailed.at("/preset", "does not exist. Choose a preset from the list")
    return [ProjectScope(project, action) for action in preset.actions]


def _find_approval_url() -> str | None:
    """Return the `next` parameter if it leads to the consent page."""
    url = safe_next_url(request.values.get(NEXT_FIELD))
    rule = None if url is None else match_rule(urlsplit(url).path, "GET")
    return url if rule is not None and rule.endpoint == _CONSENT else None


def describe_error(error: ValidationFailed | LimitReached) -> FormError:
    """Assign an error of `create_from_form` to the fields."""
    if isinstance(error, LimitReached):
        field = "new_project" if error.members["kind"] == "projects" else "name"
        return FormError(errors={field: error.detail}, status=409)
    errors = {}
    for name, problem in field_errors(error).items():
        field, subject = _ERRORS[name]
        errors[field] = f"{subject} {problem}"
    return FormError(errors=errors)


def build_fields(slugs: Sequence[str], requested: str) -> dict[str, Any]:
    """Return the template variables of the form, for a client that requested these scopes.

    The fields keep what was submitted. At first, the project is that of the first scope or the URL.
    """
    parsed = map(parse_scope, dict.fromkeys(requested.split()[:MAX_GRANTS]))
    scopes = [scope for scope in parsed if isinstance(scope, ProjectScope)]
    named = [scope.project for scope in scopes if scope.project != ALL_PROJECTS]
    choices = [(slug, slug) for slug in slugs]
    if len(slugs) > 1:  # A default must not choose among projects.
        choices.insert(0, (_NOT_CHOSEN, "Choose a project"))
    choices.append(("", "Create a project…"))
    project = next(iter(named), request.args.get("project") or choices[0][0])
    field = "project" if project in dict(choices) else "new_project"
    submitted, texts = "name" in request.form, list(map(str, scopes))
    values = request.form.to_dict() if submitted else {field: project, "preset": DEFAULT_PRESET}
    fields = ("name", "project", "new_project", "preset", "capabilities")
    return {
        "values": {name: values.get(name, "") for name in fields},
        "slugs": slugs,
        "project_choices": choices,
        "presets": PRESETS,
        "requested_scopes": texts,
        "checked_scopes": request.form.getlist("scope") if submitted else texts,
    }


def _render_form(slugs: Sequence[str], error: FormError | None = None) -> Response:
    url = _find_approval_url()
    fields = build_fields(slugs, request.values.get("requested", "") if url else "")
    return render_form("console/onboarding/new_agent.html", error=error, approval_url=url, **fields)
