"""Dismissal of the first-run checklist, which the overview shows."""

from __future__ import annotations

from flask import Blueprint, redirect
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.common import current_user, permission_required
from blueprints.console.common.responses import home_url
from restante.accounts.tenants import dismiss_checklist
from restante.permissions.roles import Permission

blueprint = Blueprint("checklist", __name__)


@blueprint.post("/overview/checklist/dismiss")
@permission_required(Permission.SETTINGS_WRITE)
def dismiss(session: Session) -> Response:
    """Hide the checklist for all of the tenant's members."""
    dismiss_checklist(session, current_user.admin)
    return redirect(home_url(), 303)
