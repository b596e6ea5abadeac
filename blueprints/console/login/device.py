"""Approval of device logins (RFC 8628).

Opening a link neither looks up nor approves a code (sections 3.3.1 and 5.4). The operator must submit
the code, and confirm that the device shows it.
"""

from __future__ import annotations

from typing import Any

from flask import Response, request

from blueprints.console.access.scope_labels import describe_scope
from blueprints.console.forms import FormError
from blueprints.console.guard import permission_required
from blueprints.console.layout import SectionBlueprint, render_page
from blueprints.console.user import current_user
from restante.auth.oauth.device_approval import (
    DeviceRequest,
    find_device_request,
    format_user_code,
    list_agent_choices,
    review_device,
)
from restante.auth.oauth.device_approval import approve as approve_device
from restante.auth.oauth.device_approval import deny as deny_device
from restante.auth.oauth.refresh_tokens import FAMILY_LIFETIME
from restante.errors import NotFound
from restante.permissions.roles import Permission
from restante.permissions.scopes import parse_scope
from restante.permissions.token_scopes import InvalidScope
from restante.session import Session
from restante.storage.ids import Prefix, decode_id

blueprint = SectionBlueprint("device", __name__, section="inboxes")

_MAX_CODE_LENGTH = 64
_UNKNOWN_AGENT_ID = bytes(16)
NO_AGENT = "That agent does not exist or is no longer active. Select another agent."
_NOT_CONFIRMED = "To approve the device, confirm that it shows exactly this code."


@blueprint.get("/device")
@permission_required(Permission.DEVICES_APPROVE)
def new(session: Session) -> Response:
    """Ask for the user code, filled in from the link if there is one."""
    user_code = request.args.get("user_code", "")[:_MAX_CODE_LENGTH]
    return render_page("login/device_code.html", session, user_code=user_code)


@blueprint.post("/device")
@permission_required(Permission.DEVICES_APPROVE, sudo_label="Review device request")
def confirm(session: Session) -> Response:
    """Show the device and the scopes that approving it would grant."""
    return render_review(session, _user_code(), _agent())


@blueprint.post("/device/approve")
@permission_required(Permission.DEVICES_APPROVE, sudo_label="Approve device")
def approve(session: Session) -> Response:
    """Approve the device login."""
    if request.form.get("same") != "yes":
        return render_review(session, _user_code(), _agent(), FormError(_NOT_CONFIRMED))
    try:
        device = approve_device(
            session,
            current_user.operator,
            user_code=_user_code(),
            principal_id=decode_id(Prefix.AGENT, _agent()),
            audit=current_user.origin,
        )
    except (InvalidScope, NotFound):
        # Nothing was changed. The review page shows why the approval is not possible.
        return render_review(session, _user_code(), _agent(), FormError(status=409))
    return _render_decision(session, _user_code(), device)


@blueprint.post("/device/refuse")
@permission_required(Permission.DEVICES_APPROVE, sudo_label="Deny device request")
def deny(session: Session) -> Response:
    """Deny the device login."""
    device = deny_device(
        session, current_user.operator, user_code=_user_code(), audit=current_user.origin
    )
    return _render_decision(session, _user_code(), device)


def render_review(
    session: Session, user_code: str, agent_id: str, error: FormError | None = None
) -> Response:
    """Look up a code and render its review. Only a POST may call this.

    `agent_id` is the public id of the operator's choice, or empty. It applies only if the device
    names no agent.
    """
    device = find_device_request(
        session, user_code, operator=current_user.operator, audit=current_user.origin
    )
    if device is None or device.decided:
        return _render_decision(session, user_code, device)
    if device.principal_id is None and not agent_id:
        return _render_agent_picker(session, user_code, device, error)
    agent = device.principal_id or decode_id(Prefix.AGENT, agent_id) or _UNKNOWN_AGENT_ID
    try:
        details = review_device(session, current_user.admin.tenant_id, device, principal_id=agent)
    except NotFound:
        return _render_agent_picker(session, user_code, device, FormError(NO_AGENT))
    return render_page(
        "login/device_review.html",
        session,
        error=error,
        code=format_user_code(user_code),
        device=device,
        review=details,
        agent_chosen=device.principal_id is None,
        granted_scopes=[describe_scope(scope) for scope in details.granted_scopes],
        omitted_scopes=[describe_scope(scope) for scope in details.omitted_scopes],
        login_lifetime=FAMILY_LIFETIME,
        ip_address=request.remote_addr,
    )


def _render_agent_picker(
    session: Session, user_code: str, device: DeviceRequest, error: FormError | None = None
) -> Response:
    """Ask the operator to choose an agent, because the device did not name one."""
    return render_page(
        "login/device_agent.html",
        session,
        error=error,
        code=format_user_code(user_code),
        device=device,
        ip_address=request.remote_addr,
        **load_agent_picker(session, current_user.admin.tenant_id),
    )


def load_agent_picker(session: Session, tenant_id: bytes) -> dict[str, Any]:
    """Return the variables of `_agent_picker.html`, for the search and page that the form names."""
    name_prefix = request.form.get("named", "")[:190].strip()
    after = request.form.get("after", "")[:190]
    choices = list_agent_choices(session, tenant_id, search=name_prefix, after=after)
    return {"name_prefix": name_prefix, "after": after, "choices": choices}


def _render_decision(session: Session, user_code: str, device: DeviceRequest | None) -> Response:
    """Show the decision, or ask for the code again if no device has it."""
    if device is None:
        return render_page(
            "login/device_code.html", session, status=404, user_code=user_code, unknown=True
        )
    scopes = [parse_scope(text) for text in (device.granted_scopes or "").split()]
    labels = [describe_scope(scope) for scope in scopes if scope is not None]
    return render_page("login/device_result.html", session, device=device, granted_scopes=labels)


def _user_code() -> str:
    return request.form.get("user_code", "")[:_MAX_CODE_LENGTH]


def _agent() -> str:
    return request.form.get("agent", "")
