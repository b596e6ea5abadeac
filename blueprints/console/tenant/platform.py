"""Pages for platform administrators: server status, tenants and the platform's audit log."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from datetime import datetime

from flask import Blueprint, redirect, render_template, request, url_for
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.common import current_user, permission_required, render_form
from blueprints.console.common.forms import FormError, paging
from blueprints.console.common.sensitive_actions import SensitiveAction, Value
from restante import __version__
from restante.accounts.names import display_names
from restante.accounts.suspension import change_suspension
from restante.accounts.tenants import add_tenant, list_tenants, load_tenant_names
from restante.audit.listing import list_entries
from restante.auth.server_keys import list_server_keys
from restante.errors import NotFound, ValidationFailed
from restante.models.auth import ServerKey
from restante.operations.status import database_report, load_system_status
from restante.permissions.roles import Permission
from restante.storage.clock import database_now
from restante_server.extensions import app_state

blueprint = Blueprint("platform", __name__)

TENANTS_PER_PAGE = 25
ENTRIES_PER_PAGE = 15


@blueprint.get("/platform")
@permission_required(Permission.TENANTS_READ)
def index(session: Session) -> str:
    """Show the server's version, database, processes and keys."""
    now = database_now(session)
    keys = list_server_keys(session, now)
    server, revision = database_report(session, current_user.member)
    return render_template(
        "console/tenant/platform.html",
        version=__version__,
        python=".".join(map(str, sys.version_info[:3])),
        public_url=app_state().settings.public_url,
        server=server,
        revision=revision,
        upkeep=load_system_status(session, current_user.member),
        keys=_describe_keys(keys, now),
        rotated_days=app_state().settings.key_rotation_days,
    )


@blueprint.get("/platform/tenants")
@permission_required(Permission.TENANTS_READ)
def tenants(session: Session) -> Response:
    """List tenants."""
    return _render_tenants(session)


@blueprint.post("/platform/tenants")
@permission_required(
    Permission.TENANTS_WRITE,
    sudo=SensitiveAction(
        "Create tenant",
        [Value("name", "Name"), Value.checkbox("unsigned", "Allow unsigned requests", value="ok")],
    ),
)
def create_tenant(session: Session) -> Response:
    """Create a tenant."""
    name = request.form.get("name", "").strip()
    signed = request.form.get("unsigned") != "ok"
    origin = current_user.origin
    try:
        add_tenant(session, current_user.member, name, require_signatures=signed, audit=origin)
    except ValidationFailed as error:
        return _render_tenants(session, FormError(error.members["errors"][0]["detail"]), name=name)
    return redirect(url_for(".tenants"), 303)


@blueprint.post("/platform/tenants/<tenant_id>/suspend")
@permission_required(Permission.TENANTS_SUSPEND)
def suspend_tenant(session: Session, tenant_id: str) -> Response:
    """Suspend a tenant."""
    return _change_suspension(session, tenant_id, suspended=True)


def _name_tenant(session: Session, ids: Mapping[str, str]) -> dict[str, str]:
    tenant_id = ids["tenant_id"]
    if (name := load_tenant_names(session, [tenant_id]).get(tenant_id)) is None:
        raise NotFound
    return {"Tenant": name}


@blueprint.post("/platform/tenants/<tenant_id>/resume")
@permission_required(
    Permission.TENANTS_WRITE,
    sudo=SensitiveAction("Resume tenant", hidden=["page"], targets=_name_tenant),
)
def resume_tenant(session: Session, tenant_id: str) -> Response:
    """Resume a suspended tenant."""
    return _change_suspension(session, tenant_id, suspended=False)


@blueprint.get("/platform/audit")
@permission_required(Permission.PLATFORM_AUDIT_READ)
def audit(session: Session) -> str:
    """List the audit entries that belong to no tenant."""
    page = list_entries(session, None, **paging(ENTRIES_PER_PAGE))
    actors, targets = [e.actor_id for e in page.items], [e.target for e in page.items]
    names = display_names(session, None, actors + targets) | load_tenant_names(session, targets)
    return render_template("console/tenant/platform_audit.html", page=page, names=names)


def _change_suspension(session: Session, tenant_id: str, *, suspended: bool) -> Response:
    member, audit = current_user.member, current_user.origin
    change_suspension(session, member, tenant_id, suspended=suspended, audit=audit)
    return redirect(url_for(".tenants", page=request.form.get("page") or None), 303)


def _describe_keys(keys: Sequence[ServerKey], now: datetime) -> list[tuple[ServerKey, str]]:
    """Pair each key with its role. For each purpose, the oldest key that may sign does so."""
    described, signing = [], set[str]()
    for key in keys:
        if not key.may_sign(now):
            described.append((key, "Verification only"))
        elif key.purpose in signing:
            described.append((key, "Upcoming"))
        else:
            signing.add(key.purpose)
            described.append((key, "Active"))
    return described


def _render_tenants(
    session: Session, error: FormError | None = None, *, name: str = ""
) -> Response:
    page = list_tenants(session, current_user.member, **paging(TENANTS_PER_PAGE))
    return render_form(
        "console/tenant/platform_tenants.html",
        error=error,
        page=page,
        current_page=request.args.get("page", ""),
        tenant_name=name,
    )
