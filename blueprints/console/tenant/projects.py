"""Projects and their settings."""

from __future__ import annotations

from typing import Any

from flask import Response, request, url_for
from werkzeug.datastructures import MultiDict

from blueprints.console.forms import (
    FormChanges,
    FormError,
    conflict_errors,
    field_errors,
    find_form_changes,
    fingerprints,
    submitted_fingerprints,
)
from blueprints.console.guard import permission_required
from blueprints.console.layout import SectionBlueprint, render_page
from blueprints.console.lookups import load_names
from blueprints.console.responses import redirect
from blueprints.console.user import current_user
from restante.accounts.names import find_agent_id_by_name
from restante.accounts.operators import Administrator
from restante.accounts.projects import (
    OPERATORS,
    OnQuarantine,
    ProjectSettings,
    add_project,
    change_project,
    list_projects,
    read_project,
)
from restante.errors import RecipientRefused, ValidationFailed
from restante.permissions.roles import Permission
from restante.storage.ids import Prefix, encode_id
from restante.storage.transaction import Session

blueprint = SectionBlueprint("projects", __name__, section="projects")

PAGE_SIZE = 50
UNIT_SECONDS = {"min": 60, "h": 3_600, "d": 86_400}
"""The length of each unit in which a duration can be entered."""
POLICY_LABELS = {OnQuarantine.SKIP: "Continue", OnQuarantine.HOLD: "Hold"}


@blueprint.get("/projects")
@permission_required(Permission.AGENTS_READ)
def index(session: Session) -> Response:
    """List one page of projects, sorted by slug."""
    return _render_list(session)


@blueprint.post("/projects")
@permission_required(Permission.AGENTS_WRITE)
def create(session: Session) -> Response:
    """Create a project and redirect to its settings."""
    slug = request.form.get("slug", "").strip()
    try:
        project = add_project(
            session, current_user.admin, slug, keep_payload_seconds=read_payload_retention()
        )
    except ValidationFailed as error:
        return _render_list(session, FormError(errors=field_errors(error)), slug=slug[:64])
    return redirect(url_for(".show", slug=project.slug))


@blueprint.get("/projects/<slug>")
@permission_required(Permission.AGENTS_READ)
def show(session: Session, slug: str) -> Response:
    """Show a project's settings."""
    return _render_project(session, read_project(session, current_user.admin, slug))


@blueprint.post("/projects/<slug>")
@permission_required(Permission.AGENTS_WRITE)
def update(session: Session, slug: str) -> Response:
    """Save the edited settings, unless someone else has changed one of them in the meantime."""
    admin, form = current_user.admin, request.form
    project = read_project(session, admin, slug, locked=True)
    try:
        changes = find_form_changes(
            form, _parse_form(session, admin.tenant_id, project), _current_values(project)
        )
        if changes.conflicts:
            return _render_conflict(session, project, changes)
        if changes.changed:
            change_project(session, admin, slug, changes.changed)
    except ValidationFailed as error:
        return _render_project(
            session, project, status=422, errors=field_errors(error), submitted=form
        )
    except RecipientRefused:
        message = "Enter the name of an agent that has a scope in this project"
        errors = {"unread_escalate_to": message}
        return _render_project(session, project, status=422, errors=errors, submitted=form)
    return redirect(url_for(".show", slug=project.slug, set="yes"))


def read_payload_retention() -> int:
    """Return the seconds for which a new project keeps payloads, from the form's checkbox."""
    return 7 * UNIT_SECONDS["d"] if request.form.get("keep_payloads") == "yes" else 0


def _render_conflict(session: Session, project: ProjectSettings, changes: FormChanges) -> Response:
    """Show the operator's edits, with the current value next to each conflicting field."""
    current = _form_values(session, current_user.admin, project)
    descriptions = current | {
        "on_quarantine": POLICY_LABELS[project.on_quarantine],
        "unread_after_seconds": f"{current['unread_after_seconds']} {current['unit']}"
        if project.unread_after_seconds
        else "never",
        "unread_escalate_to": current["unread_escalate_to"] or "operators",
    }
    names = {*changes.changed, *({"unit"} if "unread_after_seconds" in changes.changed else ())}
    fields = current | {name: request.form.get(name, "")[:190] for name in names}
    return _render_project(
        session,
        project,
        status=409,
        errors=conflict_errors(changes.conflicts, descriptions),
        fields=fields,
    )


def _current_values(project: ProjectSettings) -> dict[str, Any]:
    """Return the current settings in the form that `_parse_form` returns."""
    return {
        "on_quarantine": project.on_quarantine,
        "unread_after_seconds": project.unread_after_seconds,
        "unread_escalate_to": project.unread_escalate_to,
        "max_hops": project.max_hops,
        "keep_payload_seconds": project.keep_payload_seconds,
    }


def _parse_form(session: Session, tenant_id: bytes, project: ProjectSettings) -> dict[str, Any]:
    """Return the submitted settings. Raise ValidationFailed or RecipientRefused if they are invalid."""
    form = request.form
    policy, after = form.get("on_quarantine", ""), form.get("unread_after_seconds", "").strip()
    if policy not in list(OnQuarantine):
        raise ValidationFailed.at("/on_quarantine", "Select Continue or Hold")
    if after and not (after.isascii() and after.isdigit() and len(after) < 10):
        raise ValidationFailed.at(
            "/unread_after_seconds", "Enter a whole number, or leave this empty"
        )
    numbers = {name: _parse_number(name, project) for name in ("max_hops", "keep_payload_seconds")}
    agent_name = form.get("unread_escalate_to", "").strip()
    escalate_to = OPERATORS
    if agent_name:
        agent_id = find_agent_id_by_name(session, tenant_id, agent_name[:190])
        if agent_id is None:
            raise RecipientRefused
        escalate_to = encode_id(Prefix.AGENT, agent_id)
    seconds = int(after) * UNIT_SECONDS.get(form.get("unit", ""), 1) if after else None
    return {
        "on_quarantine": OnQuarantine(policy),
        "unread_after_seconds": seconds,
        "unread_escalate_to": escalate_to,
        **numbers,
    }


def _parse_number(name: str, project: ProjectSettings) -> int:
    text = request.form.get(name, str(getattr(project, name))).replace(",", "").strip()
    if not (text.isascii() and text.isdigit() and len(text) < 10):
        raise ValidationFailed.at(f"/{name}", "Enter a whole number")
    return int(text)


def _render_list(session: Session, error: FormError | None = None, *, slug: str = "") -> Response:
    admin = current_user.admin
    page = list_projects(session, admin, limit=PAGE_SIZE, token=request.args.get("page"))
    return render_page(
        "tenant/projects.html",
        session,
        error=error,
        projects=page.items,
        page_token=page.next_token,
        names=load_names(session, [project.unread_escalate_to for project in page.items]),
        slug=slug,
    )


def _render_project(
    session: Session,
    project: ProjectSettings,
    *,
    status: int = 200,
    errors: dict[str, str] | None = None,
    fields: dict[str, str] | None = None,
    submitted: MultiDict[str, str] | None = None,
) -> Response:
    """Render the page. With `submitted`, the form keeps its submitted values and fingerprints."""
    current = _form_values(session, current_user.admin, project)
    if submitted is not None:
        fields = {name: submitted.get(name, "")[:190] for name in current}
    return render_page(
        "tenant/project.html",
        session,
        project=project,
        escalation_agent=current["unread_escalate_to"],
        fields=current if fields is None else fields,
        fingerprints=fingerprints(_current_values(project))
        if submitted is None
        else submitted_fingerprints(submitted),
        error=FormError(errors=errors, status=status),
        saved="set" in request.args,
    )


def _form_values(
    session: Session, admin: Administrator, project: ProjectSettings
) -> dict[str, str]:
    """Return the current settings as the form displays them."""
    names = load_names(session, [project.unread_escalate_to])
    number, unit = _split_duration(project.unread_after_seconds)
    return {
        "on_quarantine": project.on_quarantine.value,
        "unread_after_seconds": number,
        "unit": unit,
        "unread_escalate_to": names.get(project.unread_escalate_to, ""),
        "max_hops": str(project.max_hops),
        "keep_payload_seconds": str(project.keep_payload_seconds),
    }


def _split_duration(seconds: int | None) -> tuple[str, str]:
    """Return a duration in the largest unit that divides it, such as (`90`, `min`)."""
    if seconds is None:
        return "", "h"
    units = [unit for unit, length in UNIT_SECONDS.items() if seconds % length == 0]
    unit = units[-1] if units else "s"
    return str(seconds // UNIT_SECONDS.get(unit, 1)), unit
