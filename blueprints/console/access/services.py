"""Services, which are API clients without an inbox, with their scopes and credentials."""

from __future__ import annotations

from collections.abc import Mapping

from flask import Blueprint, flash, redirect, render_template, request, url_for
from flask.typing import ResponseReturnValue
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.common import current_user, new_secrets, permission_required, render_form
from blueprints.console.common.forms import FormError, field_errors, paging, submit_once
from blueprints.console.onboarding.snippets import format_environment
from restante.accounts.clients import list_clients, read_client
from restante.accounts.grants import get_grants
from restante.accounts.services import add_service
from restante.auth import credentials
from restante.errors import TooManyKeys, ValidationFailed
from restante.models.accounts import ClientStatus, PrincipalKind
from restante.operations.offboarding import set_status
from restante.permissions.roles import Permission
from restante.permissions.scopes import TenantScope
from restante.reporting.outboxes import dismiss_report, list_reports
from restante_server.extensions import app_state

blueprint = Blueprint("services", __name__)

PAGE_SIZE = 50
MAX_CREDENTIALS = credentials.MAX_SECRETS + credentials.MAX_PUBLIC_KEYS
SERVICE = PrincipalKind.SERVICE
SCOPE_DESCRIPTIONS: Mapping[str, str] = {
    TenantScope.EVENTS_PUBLISH: "Publish events to any agent in any project",
    TenantScope.EVENTS_READ: "View the status of any event",
    TenantScope.EVENTS_CANCEL: "Cancel events",
    TenantScope.MEMORY_WRITE: "Write the memory of any agent",
    TenantScope.DATA_ERASE: "Permanently erase events and the data of removed agents",
    TenantScope.AGENTS_READ: "View agents, services, projects and credentials (without secrets)",
    TenantScope.AGENTS_WRITE: "Create and update agents, services, projects and settings",
    TenantScope.GRANTS_READ: "View agents' scopes",
    TenantScope.GRANTS_WRITE: "Change agents' scopes",
    TenantScope.CALLBACKS_READ: "View callbacks",
    TenantScope.CALLBACKS_WRITE: "Approve, reject and suspend callbacks",
    TenantScope.SOURCES_READ: "View sources",
    TenantScope.SOURCES_WRITE: "Create, change and delete sources",
    TenantScope.QUARANTINE_READ: "View quarantined events and their payloads",
    TenantScope.QUARANTINE_WRITE: "Redrive, amend and discard quarantined events",
    TenantScope.AUDIT_READ: "View the audit log",
}
"""The scopes that producers need come first."""
SCOPE_GROUPS = {
    "Events and memory": ("events", "memory", "data"),
    "Agents and scopes": ("agents", "grants"),
    "Webhooks": ("callbacks", "sources"),
    "Quarantine and audit log": ("quarantine", "audit"),
}
PRIVILEGED_SCOPES = (TenantScope.AGENTS_WRITE, TenantScope.GRANTS_WRITE)
"""These scopes allow changing other clients and their grants."""


@blueprint.get("/services")
@permission_required(Permission.AGENTS_READ)
def index(session: Session) -> str:
    """List one page of services, sorted by name."""
    args = request.args
    name_part, status = args.get("name", "").strip()[:190], args.get("state", type=ClientStatus)
    page = list_clients(
        session,
        current_user.admin,
        SERVICE,
        status=status,
        name_part=name_part,
        **paging(PAGE_SIZE),
    )
    return render_template(
        "console/access/services.html",
        page=page,
        name_part=name_part,
        selected_status=status,
        statuses=list(ClientStatus),
    )


@blueprint.get("/services/new")
@permission_required(Permission.GRANTS_WRITE)
def new(session: Session) -> Response:
    """Show the form for a new service."""
    return _render_form()


@blueprint.post("/services/new")
@permission_required(Permission.GRANTS_WRITE, sudo_label="Create service")
@submit_once
def create(session: Session) -> Response:
    """Create a service, and show its secret once."""
    name, typed = request.form.get("name", "").strip(), request.form.get("more", "").split()
    scopes = list(dict.fromkeys([*request.form.getlist("scope"), *typed]))
    try:
        service = add_service(session, current_user.admin, name=name, scopes=scopes)
    except ValidationFailed as error:
        return _render_form(FormError(errors=field_errors(error)))
    url = url_for(".show", service_id=service.public_id, new="service")
    return new_secrets.redirect_with_secret(session, url, service.client_secret)


@blueprint.get("/services/<service_id>")
@permission_required(Permission.AGENTS_READ)
def show(session: Session, service_id: str) -> ResponseReturnValue:
    """Show a service's scopes and credentials, or the secret that was just created."""
    if not (secret := new_secrets.take_secret(session)):
        return _render_service(session, service_id)
    service = read_client(session, current_user.admin, SERVICE, service_id)
    return render_template(
        "console/access/service_secret.html",
        service=service,
        secret=secret,
        new=request.args["new"] == "service",
        environment=format_environment(app_state().settings.public_url, service.public_id, secret),
    )


@blueprint.post("/services/<service_id>/credentials")
@permission_required(
    Permission.CREDENTIALS_WRITE,
    sudo_label="Create client secret",
)
@submit_once
def create_secret(session: Session, service_id: str) -> Response:
    """Create another secret and show it once. Earlier secrets stay valid until they are revoked."""
    url = url_for(".show", service_id=service_id, new="secret")
    try:
        _, secret = credentials.add_secret(session, current_user.admin, SERVICE, service_id)
    except TooManyKeys as error:
        return _render_service(session, service_id, FormError(error.detail, status=409))
    return new_secrets.redirect_with_secret(session, url, secret)


@blueprint.post("/services/<service_id>/credentials/<credential_id>/revoke")
@permission_required(Permission.CREDENTIALS_REVOKE)
def revoke(session: Session, service_id: str, credential_id: str) -> Response:
    """Revoke a credential."""
    credentials.revoke_credential(session, current_user.admin, SERVICE, service_id, credential_id)
    return redirect(url_for(".show", service_id=service_id, _anchor="credentials"), 303)


@blueprint.post("/services/<service_id>/disable")
@permission_required(Permission.AGENTS_WRITE)
def disable(session: Session, service_id: str) -> Response:
    """Disable the service. Its tokens stop working at once."""
    return _change_status(session, service_id, ClientStatus.DISABLED)


@blueprint.post("/services/<service_id>/enable")
@permission_required(Permission.AGENTS_WRITE)
def enable(session: Session, service_id: str) -> Response:
    """Enable a disabled service."""
    return _change_status(session, service_id, ClientStatus.ACTIVE)


@blueprint.post("/services/<service_id>/remove")
@permission_required(Permission.AGENTS_WRITE)
def remove(session: Session, service_id: str) -> Response:
    """Remove the service permanently."""
    return _change_status(session, service_id, ClientStatus.REMOVED)


@blueprint.post("/services/<service_id>/outbox/dismiss")
@permission_required(Permission.EVENTS_DISCARD)
def dismiss_outbox(session: Session, service_id: str) -> Response:
    """Dismiss the alerts of an outbox. The ID is an agent's if the relay runs as an agent."""
    dismiss_report(session, current_user.admin, service_id, request.form.get("outbox", ""))
    flash("Dismissed the outbox's alerts until its relay reports again.")
    return redirect(url_for("console.overview.index"), 303)


def _change_status(session: Session, service_id: str, status: ClientStatus) -> Response:
    changed = set_status(session, current_user.admin, SERVICE, service_id, status)
    return redirect(url_for(".show", service_id=changed.public_id), 303)


def _render_form(error: FormError | None = None) -> Response:
    form = request.form
    groups = {
        title: [item for item in SCOPE_DESCRIPTIONS.items() if item[0].split(":")[1] in parts]
        for title, parts in SCOPE_GROUPS.items()
    }
    return render_form(
        "console/access/service_new.html",
        error=error,
        groups=groups,
        privileged_scopes=PRIVILEGED_SCOPES,
        name=form.get("name", "")[:190],
        checked_scopes=form.getlist("scope"),
        extra_scopes=form.get("more", "")[:4_000],
    )


def _render_service(session: Session, service_id: str, error: FormError | None = None) -> Response:
    admin = current_user.admin
    service = read_client(session, admin, SERVICE, service_id)
    page = credentials.list_credentials(session, admin, SERVICE, service_id, limit=MAX_CREDENTIALS)
    secrets = [credential for credential in page.items if credential.kind == "client_secret"]
    return render_form(
        "console/access/service.html",
        error=error,
        service=service,
        scopes=[
            (text, SCOPE_DESCRIPTIONS.get(text, ""))
            for text in sorted(map(str, get_grants(session, service.id)))
        ],
        outboxes=list_reports(session, admin, service),
        credentials=page.items,
        can_add_secret=len(secrets) < credentials.MAX_SECRETS,
    )
