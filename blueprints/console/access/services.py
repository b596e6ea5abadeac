"""Services: producers and administrators without an inbox; what they may do, and by what they come in."""

from __future__ import annotations

from collections.abc import Mapping

from flask import Blueprint, Response, request
from werkzeug.datastructures import MultiDict

from blueprints.console.forms import (
    ALREADY_SUBMITTED,
    field_errors,
    new_form_key,
    previous_result,
    save_result,
)
from blueprints.console.guard import permission_required
from blueprints.console.layout import administrator, render_page
from blueprints.console.responses import redirect
from extensions import house
from restante.bridges.push_credentials import MAX_LIVE
from restante.errors import TooManyKeys, ValidationFailed
from restante.identity.grants import grants_of
from restante.identity.machine_credentials import (
    MOST_PUBLIC_KEYS,
    MOST_SECRETS,
    add_secret,
    list_credentials,
    revoke_credential,
)
from restante.identity.machine_list import MachineStatus, list_machines, read_machine
from restante.identity.machine_status import set_status
from restante.identity.principal import PrincipalKind
from restante.identity.roles import Right, may
from restante.identity.scopes import TenantScope
from restante.identity.service_enrolment import enrol_service
from restante.identity.sessions import SignedIn
from restante.storage.transaction import Session

blueprint = Blueprint("services", __name__)

PAGE_SIZE = 50
MAX_CREDENTIALS = MOST_SECRETS + MOST_PUBLIC_KEYS + MAX_LIVE  # All that a service can have.
SERVICE = PrincipalKind.SERVICE
SCOPE_DESCRIPTIONS: Mapping[TenantScope, str] = {
    TenantScope.EVENTS_PUBLISH: "publish to every agent, in every project",
    TenantScope.EVENTS_READ: "see what became of every event",
    TenantScope.EVENTS_CANCEL: "cancel events",
    TenantScope.MEMORY_WRITE: "write the memory of every agent",
    TenantScope.AGENTS_READ: "see agents, services, projects and credentials, never a secret",
    TenantScope.AGENTS_WRITE: "make and change agents, services, projects and settings",
    TenantScope.GRANTS_READ: "see what agents may do",
    TenantScope.GRANTS_WRITE: "assign what agents may do",
    TenantScope.CALLBACKS_READ: "see callbacks",
    TenantScope.CALLBACKS_WRITE: "approve, reject and suspend callbacks",
    TenantScope.QUARANTINE_READ: "see quarantined events, payloads too",
    TenantScope.QUARANTINE_WRITE: "redrive, amend and discard quarantined events",
    TenantScope.AUDIT_READ: "read the audit",
}
"""What producers need first."""
SCOPE_GROUPS = {
    "Events and memory": ("events", "memory"),
    "Agents and scopes": ("agents", "grants"),
    "Callbacks": ("callbacks",),
    "Quarantine and audit": ("quarantine", "audit"),
}
PRIVILEGED_SCOPES = (TenantScope.AGENTS_WRITE, TenantScope.GRANTS_WRITE)
"""Whoever has one of these changes what others are and may do."""


@blueprint.get("/services")
@permission_required(Right.AGENTS_READ)
def index(session: Session, who: SignedIn) -> Response:
    """A page of them, by name."""
    asked = request.args
    begins, status = asked.get("name", "").strip()[:190], asked.get("state", type=MachineStatus)
    found = list_machines(
        session,
        administrator(who),
        SERVICE,
        limit=PAGE_SIZE,
        token=asked.get("page"),
        status=status,
        begins=begins,
    )
    return render_page(
        "access/services.html",
        session,
        who,
        here="services",
        services=found.machines,
        page_token=found.next_page_token,
        first="page" not in asked,
        begins=begins,
        wanted=status,
        statuses=list(MachineStatus),
        may_create=may(who.operator.role, Right.GRANTS_WRITE),
    )


@blueprint.get("/services/new")
@permission_required(Right.GRANTS_WRITE)
def new(session: Session, who: SignedIn) -> Response:
    """What a new one is called and may do."""
    return _render_form(session, who)


@blueprint.post("/services/new")
@permission_required(Right.GRANTS_WRITE)
def create(session: Session, who: SignedIn) -> Response:
    """A new one, and its secret, this once."""
    name, scopes = request.form.get("name", "").strip(), _parse_scopes(request.form)
    try:
        made = enrol_service(session, administrator(who), name=name, scopes=scopes)
    except ValidationFailed as error:
        return _render_form(session, who, status=422, faults=field_errors(error))
    return _render_secret(session, who, made.public_id, made.client_secret, new=True)


@blueprint.get("/services/<service_id>")
@permission_required(Right.AGENTS_READ)
def show(session: Session, who: SignedIn, service_id: str) -> Response:
    """What one may do, and what it proves itself by."""
    return _render_service(session, who, service_id)


@blueprint.post("/services/<service_id>/credentials")
@permission_required(Right.CREDENTIALS_WRITE)
def create_secret(session: Session, who: SignedIn, service_id: str) -> Response:
    """Another secret, this once; the one before it stays good until it is revoked."""
    if previous_result(session, who) is not None:
        return _render_service(session, who, service_id, status=409, fault=ALREADY_SUBMITTED)
    try:
        made = add_secret(session, administrator(who), SERVICE, service_id)
    except TooManyKeys as error:
        return _render_service(session, who, service_id, status=409, fault=error.detail)
    save_result(session, who, made.public_id.encode())
    return _render_secret(session, who, service_id, made.secret or "", new=False)


@blueprint.post("/services/<service_id>/credentials/<credential_id>/revoke")
@permission_required(Right.CREDENTIALS_WRITE)
def revoke(session: Session, who: SignedIn, service_id: str, credential_id: str) -> Response:
    """It proves nothing any more."""
    revoke_credential(session, administrator(who), SERVICE, service_id, credential_id)
    return redirect(f"/services/{service_id}#credentials")


@blueprint.post("/services/<service_id>/disable")
@permission_required(Right.AGENTS_WRITE)
def disable(session: Session, who: SignedIn, service_id: str) -> Response:
    """Its tokens end within a second."""
    return _change_status(session, who, service_id, MachineStatus.DISABLED)


@blueprint.post("/services/<service_id>/enable")
@permission_required(Right.AGENTS_WRITE)
def enable(session: Session, who: SignedIn, service_id: str) -> Response:
    """It gets tokens again."""
    return _change_status(session, who, service_id, MachineStatus.ACTIVE)


@blueprint.post("/services/<service_id>/remove")
@permission_required(Right.AGENTS_WRITE)
def remove(session: Session, who: SignedIn, service_id: str) -> Response:
    """For good."""
    return _change_status(session, who, service_id, MachineStatus.REMOVED)


def _change_status(
    session: Session, who: SignedIn, service_id: str, status: MachineStatus
) -> Response:
    changed = set_status(session, administrator(who), SERVICE, service_id, status)
    return redirect(f"/services/{changed.public_id}")


def _render_form(
    session: Session, who: SignedIn, *, status: int = 200, faults: dict[str, str] | None = None
) -> Response:
    form = request.form
    return render_page(
        "access/service_new.html",
        session,
        who,
        here="services",
        status=status,
        groups=_group_scopes(),
        far=PRIVILEGED_SCOPES,
        name=form.get("name", "")[:190],
        ticked=form.getlist("scope"),
        more=form.get("more", "")[:4_000],
        faults=faults or {},
    )


def _render_service(
    session: Session,
    who: SignedIn,
    service_id: str,
    *,
    status: int = 200,
    fault: str | None = None,
) -> Response:
    admin, role = administrator(who), who.operator.role
    found = read_machine(session, admin, SERVICE, service_id)
    held = list_credentials(session, admin, SERVICE, service_id, limit=MAX_CREDENTIALS)
    secrets = [one for one in held.credentials if one.kind == "client_secret"]
    return render_page(
        "access/service.html",
        session,
        who,
        here="services",
        status=status,
        service=found,
        scopes=[
            (text, _describe_scope(text)) for text in sorted(map(str, grants_of(session, found.id)))
        ],
        credentials=held.credentials,
        fault=fault,
        form_key=new_form_key(),
        room=len(secrets) < MOST_SECRETS,
        may_change=may(role, Right.AGENTS_WRITE),
        may_credentials=may(role, Right.CREDENTIALS_WRITE),
    )


def _render_secret(
    session: Session, who: SignedIn, service_id: str, secret: str, *, new: bool
) -> Response:
    found = read_machine(session, administrator(who), SERVICE, service_id)
    return render_page(
        "access/service_secret.html",
        session,
        who,
        here="services",
        service=found,
        secret=secret,
        new=new,
        url=house().settings.public_url,
    )


def _group_scopes() -> dict[str, list[tuple[TenantScope, str]]]:
    """By what they are about → (scope, words), as a form shows them."""
    return {
        title: [
            (scope, words)
            for scope, words in SCOPE_DESCRIPTIONS.items()
            if scope.split(":")[1] in parts
        ]
        for title, parts in SCOPE_GROUPS.items()
    }


def _describe_scope(scope: str) -> str:
    """Of a scope as it is written; nothing where it explains itself."""
    return next((words for known, words in SCOPE_DESCRIPTIONS.items() if known.value == scope), "")


def _parse_scopes(form: MultiDict[str, str]) -> list[str]:
    """Those ticked, then those typed one a line, as they are written."""
    typed = form.get("more", "").split()
    return list(dict.fromkeys([*form.getlist("scope"), *typed]))
