"""The tenant's settings, shown next to those of the server and the projects."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial

from flask import Blueprint, flash, redirect, request, url_for
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.common import current_user, edit_form, permission_required, render_form
from blueprints.console.common.saved_forms import resume_with
from restante.accounts.projects import list_projects
from restante.accounts.tenants import change_settings, read_settings
from restante.models.accounts import AgentProtocol, Tenant
from restante.permissions.roles import Permission
from restante_server.extensions import app_state

blueprint = Blueprint("settings", __name__)

MAX_PROJECTS_SHOWN = 20
"""The number of projects whose quarantine policy is listed."""
MAX_FORM_BYTES = 64_000


class ProtocolsField(edit_form.EditField):
    """One checkbox for each protocol, such as `protocol_mcp`."""

    def format(self, value: Iterable[AgentProtocol]) -> str:
        return ", ".join(value)

    def process_formdata(self, valuelist: list[str]) -> None:
        self.data = [p for p in AgentProtocol if request.form.get(f"protocol_{p}") == "yes"]


class SettingsForm(edit_form.EditForm):
    """The settings that apply to all of a tenant's projects."""

    require_signatures = edit_form.CheckboxField()
    allowed_origins = edit_form.LinesField()
    max_pending = edit_form.WholeNumberField(optional=True)
    redacted_paths = edit_form.LinesField()
    protocols = ProtocolsField()


@blueprint.get("/settings")
@permission_required(Permission.SETTINGS_WRITE)
def index(session: Session) -> Response:
    """Show the settings form."""
    return _show_form(session)


def _show_form(session: Session) -> Response:
    settings = read_settings(session, current_user.admin)
    return _render_settings(session, settings, SettingsForm(settings))


@blueprint.post("/settings")
@permission_required(
    Permission.SETTINGS_WRITE, resume=resume_with(_show_form), max_bytes=MAX_FORM_BYTES
)
def update(session: Session) -> Response:
    """Save the edited settings, unless someone else has changed one of them in the meantime."""
    settings = read_settings(session, current_user.admin, locked=True)
    form = SettingsForm(settings)
    if form.save(partial(change_settings, session, current_user.admin)):
        flash("Settings saved.")
        return redirect(url_for(".index"), 303)
    return _render_settings(session, settings, form)


def _render_settings(session: Session, settings: Tenant, form: SettingsForm) -> Response:
    projects = list_projects(session, current_user.admin, limit=MAX_PROJECTS_SHOWN)
    return render_form(
        "console/tenant/settings.html",
        settings=settings,
        form=form,
        server=app_state().settings,
        projects=projects.items,
        more_projects=projects.next_token is not None,
    )
