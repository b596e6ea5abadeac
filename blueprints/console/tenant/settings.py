"""The tenant's settings, shown next to those of the server and the projects."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from flask import Response, request, url_for
from werkzeug.datastructures import MultiDict

from blueprints.console.forms import (
    FormError,
    conflict_errors,
    field_errors,
    find_form_changes,
    fingerprints,
    submitted_fingerprints,
)
from blueprints.console.guard import permission_required
from blueprints.console.layout import SectionBlueprint, render_page
from blueprints.console.responses import redirect
from blueprints.console.user import current_user
from restante.accounts.projects import list_projects
from restante.accounts.tenants import TenantSettings, change_settings, read_settings
from restante.errors import ValidationFailed
from restante.permissions.protocols import AgentProtocol
from restante.permissions.roles import Permission
from restante.storage.transaction import Session
from restante_server.extensions import app_state

blueprint = SectionBlueprint("settings", __name__, section="settings")

MAX_PROJECTS_SHOWN = 20
"""The number of projects whose quarantine policy is listed."""
MAX_TEXT_LENGTH = 16_000


@blueprint.get("/settings")
@permission_required(Permission.SETTINGS_WRITE)
def index(session: Session) -> Response:
    """Show the settings form."""
    return _render_settings(session)


@blueprint.post("/settings")
@permission_required(Permission.SETTINGS_WRITE, max_bytes=4 * MAX_TEXT_LENGTH)
def update(session: Session) -> Response:
    """Save the edited settings, unless someone else has changed one of them in the meantime."""
    admin, form = current_user.admin, request.form
    current = read_settings(session, admin, locked=True)
    try:
        changes = find_form_changes(form, _parse_form(form), _current_values(current))
        if changes.conflicts:
            return _render_conflict(session, current, changes.changed, changes.conflicts)
        if changes.changed:
            change_settings(session, admin, changes.changed)
    except ValidationFailed as error:
        return _render_settings(
            session,
            status=422,
            errors=field_errors(error),
            fields=_submitted_values(form),
            hashes=submitted_fingerprints(form),
        )
    return redirect(url_for(".index", set="yes"))


def _render_conflict(
    session: Session,
    current: TenantSettings,
    changed: Mapping[str, Any],
    conflicts: Iterable[str],
) -> Response:
    """Show the operator's edits, with the current value next to each conflicting field."""
    fields = _form_values(current)
    descriptions = {name: _describe_value(value) for name, value in fields.items()}
    submitted = _submitted_values(request.form)
    fields |= {name: submitted[name] for name in changed}
    return _render_settings(
        session, status=409, errors=conflict_errors(conflicts, descriptions), fields=fields
    )


def _describe_value(value: Any) -> str:
    """Format a field's value for an error message."""
    if isinstance(value, bool):
        return "on" if value else "off"
    return ", ".join(value if isinstance(value, list) else str(value).splitlines()) or "empty"


def _parse_form(form: MultiDict[str, str]) -> dict[str, Any]:
    """Return the submitted settings. Raise ValidationFailed if the limit is not a number."""
    limit = form.get("max_pending", "").replace(",", "").strip()
    if limit and not (limit.isascii() and limit.isdigit() and len(limit) < 12):
        raise ValidationFailed.at("/max_pending", "Enter a whole number, or leave this empty")
    return {
        "require_signatures": form.get("require_signatures") == "yes",
        "allowed_origins": _parse_lines(form, "allowed_origins"),
        "max_pending": int(limit) if limit else None,
        "redacted_paths": _parse_lines(form, "redacted_paths"),
        "protocols": _parse_protocols(form),
    }


def _current_values(settings: TenantSettings) -> dict[str, Any]:
    """Return the current settings in the form that `_parse_form` returns."""
    return {
        "require_signatures": settings.require_signatures,
        "allowed_origins": sorted(settings.allowed_origins),
        "max_pending": settings.max_pending,
        "redacted_paths": sorted(settings.redacted_paths),
        "protocols": list(settings.protocols),
    }


def _parse_protocols(form: MultiDict[str, str]) -> list[AgentProtocol]:
    return [protocol for protocol in AgentProtocol if form.get(f"protocol_{protocol}") == "yes"]


def _parse_lines(form: MultiDict[str, str], name: str) -> list[str]:
    return sorted({line for text in form.get(name, "").splitlines() if (line := text.strip())})


def _render_settings(
    session: Session,
    *,
    status: int = 200,
    errors: dict[str, str] | None = None,
    fields: dict[str, Any] | None = None,
    hashes: dict[str, str] | None = None,
) -> Response:
    """Render the page. The form's fields and fingerprints default to the current settings."""
    admin = current_user.admin
    projects = list_projects(session, admin, limit=MAX_PROJECTS_SHOWN)
    current = read_settings(session, admin)
    return render_page(
        "tenant/settings.html",
        session,
        settings=current,
        fields=_form_values(current) if fields is None else fields,
        fingerprints=fingerprints(_current_values(current)) if hashes is None else hashes,
        error=FormError(errors=errors, status=status),
        saved="set" in request.args,
        server=app_state().settings,
        projects=projects.items,
        more_projects=projects.next_token is not None,
    )


def _form_values(settings: TenantSettings) -> dict[str, Any]:
    return {
        "require_signatures": settings.require_signatures,
        "allowed_origins": "\n".join(settings.allowed_origins),
        "max_pending": settings.max_pending or "",
        "redacted_paths": "\n".join(settings.redacted_paths),
        "protocols": list(settings.protocols),
    }


def _submitted_values(form: MultiDict[str, str]) -> dict[str, Any]:
    return {
        "require_signatures": form.get("require_signatures") == "yes",
        "allowed_origins": form.get("allowed_origins", "")[:MAX_TEXT_LENGTH],
        "max_pending": form.get("max_pending", "")[:20],
        "redacted_paths": form.get("redacted_paths", "")[:MAX_TEXT_LENGTH],
        "protocols": _parse_protocols(form),
    }
