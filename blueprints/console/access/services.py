"""Services, which are API clients without an inbox, with their scopes and credentials."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from flask import Blueprint, flash, redirect, render_template, request, url_for
from flask.typing import ResponseReturnValue
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.access.scope_editor import load_editor
from blueprints.console.common import current_user, new_secrets, permission_required, render_form
from blueprints.console.common.forms import FormError, field_errors, paging
from blueprints.console.common.lookups import describe_access
from blueprints.console.common.sensitive_actions import SensitiveAction, Value
from blueprints.console.onboarding.snippets import format_environment
from restante.accounts.clients import list_clients, read_client
from restante.accounts.default_project import find_only_project
from restante.accounts.grants import get_grants
from restante.accounts.services import add_service
from restante.auth import credentials
from restante.errors import TooManyKeys, ValidationFailed
from restante.models.accounts import ClientStatus, PrincipalKind
from restante.operations.offboarding import set_status
from restante.permissions.roles import Permission
from restante.permissions.scopes import parse_scopes
from restante.reporting.alerts.outboxes import dismiss_report, list_reports
from restante.reporting.inboxes.refusals import (
    CurrentRefusal,
    list_refused_senders,
    list_refused_services,
)
from restante.storage.clock import database_now
from restante_server.extensions import app_state

blueprint = Blueprint("services", __name__)

PAGE_SIZE = 50
MAX_CREDENTIALS = credentials.MAX_SECRETS + credentials.MAX_PUBLIC_KEYS
SERVICE = PrincipalKind.SERVICE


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
        refused_ids=_list_refused_ids(session),
        name_part=name_part,
        selected_status=status,
        statuses=list(ClientStatus),
    )


@blueprint.get("/services/new")
@permission_required(Permission.GRANTS_WRITE)
def new(session: Session) -> Response:
    """Show the form for a new service, which by default publishes in the tenant's only project."""
    slug = find_only_project(session, current_user.admin.tenant_id)
    return _render_form(session, [f"agent:{slug}:publish"] if slug else [])


@blueprint.post("/services/new")
@permission_required(
    Permission.GRANTS_WRITE,
    sudo=SensitiveAction(
        "Create service", [Value("name", "Name"), Value("grant", "Scopes", default="None")]
    ),
)
def create(session: Session) -> Response:
    """Create a service, and show its secret once."""
    name, scopes = request.form.get("name", "").strip(), request.form.getlist("grant")
    try:
        service = add_service(session, current_user.admin, name=name, scopes=scopes)
    except ValidationFailed as error:
        return _render_form(session, scopes, FormError(errors=field_errors(error)))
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


def _show_access(session: Session, ids: Mapping[str, str]) -> dict[str, str]:
    service = read_client(session, current_user.admin, SERVICE, ids["service_id"])
    return describe_access(session, service)


@blueprint.post("/services/<service_id>/credentials")
@permission_required(
    Permission.CREDENTIALS_WRITE,
    sudo=SensitiveAction("Create client secret"),
    shows=_show_access,
)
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
@permission_required(Permission.AGENTS_WRITE, shows=_show_access, draft_label="Enable service")
def enable(session: Session, service_id: str) -> Response:
    """Enable a disabled service."""
    return _change_status(session, service_id, ClientStatus.ACTIVE)


@blueprint.post("/services/<service_id>/remove")
@permission_required(Permission.AGENTS_WRITE, shows=_show_access, draft_label="Remove service")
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


def _list_refused_ids(session: Session) -> set[bytes]:
    """Return the ids of the tenant's clients that are refused, or whose publishes are."""
    senders = list_refused_senders(session, database_now(session), current_user.admin.tenant_id)
    return {*_load_refusals(session), *(sender.id for sender in senders)}


def _load_refusals(session: Session) -> dict[bytes, CurrentRefusal]:
    """Return why the server refuses services of the tenant, by their ids."""
    refused = list_refused_services(session, current_user.admin.tenant_id, database_now(session))
    return {item.client.id: item.refusal for item in refused}


def _change_status(session: Session, service_id: str, status: ClientStatus) -> Response:
    changed = set_status(session, current_user.admin, SERVICE, service_id, status)
    return redirect(url_for(".show", service_id=changed.public_id), 303)


def _render_form(
    session: Session, scopes: Iterable[str], error: FormError | None = None
) -> Response:
    return render_form(
        "console/access/service_new.html",
        error=error,
        name=request.form.get("name", "")[:190],
        editor=load_editor(session, SERVICE, parse_scopes(scopes)),
    )


def _render_service(session: Session, service_id: str, error: FormError | None = None) -> Response:
    admin = current_user.admin
    service = read_client(session, admin, SERVICE, service_id)
    page = credentials.list_credentials(session, admin, SERVICE, service_id, limit=MAX_CREDENTIALS)
    secrets = [credential for credential in page.items if credential.kind == "client_secret"]
    return render_form(
        "console/access/service.html",
        shown=_show_access(session, {"service_id": service_id}),
        error=error,
        service=service,
        editor=load_editor(session, SERVICE, get_grants(session, service.id)),
        refusal=_load_refusals(session).get(service.id),
        is_refused=service.id in _list_refused_ids(session),
        outboxes=list_reports(session, admin, service),
        credentials=page.items,
        can_add_secret=len(secrets) < credentials.MAX_SECRETS,
    )
