"""Approval of device logins (RFC 8628).

A link with a code shows the request, but never approves it. Against phishing, the member must
confirm that the device shows the same code (sections 3.3.1 and 5.4).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from flask import Blueprint, abort, render_template, request
from flask.typing import ResponseReturnValue
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.access.scope_labels import describe_scope
from blueprints.console.common import current_user, permission_required, render_form
from blueprints.console.common.forms import FormError
from blueprints.console.common.lookups import load_slugs
from blueprints.console.common.sensitive_actions import SensitiveAction, Value, name_targets
from blueprints.console.common.shown import SHOWN_FIELD, list_differences
from blueprints.console.onboarding import new_agent
from restante.auth.oauth.device_approval import (
    DeviceRequest,
    DeviceReview,
    find_device_request,
    format_user_code,
    list_agent_choices,
    review_device,
)
from restante.auth.oauth.device_approval import approve as approve_device
from restante.auth.oauth.device_approval import deny as deny_device
from restante.auth.oauth.refresh_tokens import FAMILY_LIFETIME
from restante.egress.addresses import get_network
from restante.errors import LimitReached, NotFound, ValidationFailed
from restante.ids import Prefix, decode_id
from restante.permissions.roles import Permission
from restante.permissions.token_scopes import MAX_SCOPES, InvalidScope

blueprint = Blueprint("device", __name__)

_MAX_CODE_LENGTH = 64
_UNKNOWN_AGENT_ID = bytes(16)
_NEW_AGENT = "new"
_CONFIDENTIAL = "a device code"
NO_AGENT = "That agent does not exist or is no longer active. Select another agent."
_REVIEW, _PICKER = "console/login/device_review.html", "console/login/device_agent.html"
_NOW_EXISTS = "Someone has just created an agent with this name. Review its scopes."
_SCOPES_CHANGED = "The agent's scopes changed after you opened this page. Review them again."
_NOT_CONFIRMED = "To approve the device, confirm that it shows exactly this code."


@blueprint.get("/device")
@permission_required(Permission.DEVICES_APPROVE)
def new(session: Session) -> ResponseReturnValue:
    """Show the request whose code is in the link, or ask for a code."""
    if _user_code():
        return _render_review(session, _find_device(session))
    return render_template("console/login/device_code.html", user_code="")


@blueprint.post("/device")
@permission_required(
    Permission.DEVICES_APPROVE,
    sudo=SensitiveAction("Review device request", confidential=_CONFIDENTIAL),
)
def confirm(session: Session) -> ResponseReturnValue:
    """Show the device and the scopes that approving it would grant."""
    return _render_review(session, _find_device(session))


def _name_agent(session: Session, fields: Mapping[str, str]) -> dict[str, str]:
    """Name the chosen agent. The code is not looked up, because a wrong one would not be counted."""
    if not (agent_id := fields.get("agent")):
        return {"Agent": "The agent that the device asked for"}
    return {} if agent_id == _NEW_AGENT else name_targets(session, {"agent_id": agent_id})


@blueprint.post("/device/approve")
@permission_required(
    Permission.DEVICES_APPROVE,
    sudo=SensitiveAction(
        "Approve device",
        [
            Value("user_code", "Code on the device"),
            *(value for value in new_agent.FORM_VALUES if value.name != "scope"),
            Value("scope", "Scopes of this login", default="All that the device requests"),
        ],
        hidden=["agent", "same", "shown"],
        targets=_name_agent,
    ),
)
def approve(session: Session) -> ResponseReturnValue:
    """Approve the device login with the selected scopes, after creating its agent if it is new."""
    device = _find_device(session)
    if device is None or device.decided or request.form.get("same") != "yes":
        return _render_review(session, device, FormError(errors={"same": _NOT_CONFIRMED}))
    if _agent() == _NEW_AGENT:
        return _create_and_approve(session, device)
    try:
        if _has_other_scopes(session, device):
            return _render_review(
                session, device, FormError(errors={"scope": _SCOPES_CHANGED}, status=409)
            )
        return _approve_as(session, decode_id(Prefix.AGENT, _agent()))
    except InvalidScope as error:
        return _render_review(
            session, device, FormError(errors={"scope": error.detail}, status=409)
        )
    except NotFound:
        # Nothing was changed. The review page shows why the approval is not possible.
        return _render_review(session, device, FormError(status=409))


@blueprint.post("/device/refuse")
@permission_required(
    Permission.DEVICES_APPROVE,
    sudo=SensitiveAction("Deny device request", confidential=_CONFIDENTIAL),
)
def deny(session: Session) -> ResponseReturnValue:
    """Deny the device login."""
    device = deny_device(
        session, current_user.member, user_code=_user_code(), audit=current_user.origin
    )
    return _render_decision(device)


def _find_device(session: Session) -> DeviceRequest | None:
    """Look up the code. A wrong code counts towards the rate limit, also in a link."""
    member, audit = current_user.member, current_user.origin
    return find_device_request(session, _user_code(), member=member, audit=audit)


def _has_other_scopes(session: Session, device: DeviceRequest) -> bool:
    """Return whether the page offered other scopes. A login that gets all of them follows the agent."""
    if SHOWN_FIELD not in request.form:
        return False
    agent_id = decode_id(Prefix.AGENT, _agent()) or _UNKNOWN_AGENT_ID
    review = review_device(session, current_user.admin.tenant_id, device, principal_id=agent_id)
    return bool(list_differences(_show_scopes(review)))


def _show_scopes(review: DeviceReview) -> dict[str, str]:
    return {"Scopes": " ".join(map(str, review.granted_scopes))}


def _approve_as(session: Session, agent_id: bytes | None) -> ResponseReturnValue:
    device = approve_device(
        session,
        current_user.member,
        user_code=_user_code(),
        principal_id=agent_id,
        scopes=_selected_scopes(),
        audit=current_user.origin,
    )
    return _render_decision(device)


def _create_and_approve(session: Session, device: DeviceRequest) -> ResponseReturnValue:
    if device.principal_id is not None:
        return _render_review(session, device, FormError(errors={"same": _NOW_EXISTS}, status=409))
    slugs = load_slugs(session)
    try:
        agent = new_agent.create_from_form(session, slugs, with_secret=False)
        return _approve_as(session, agent.id)
    except (ValidationFailed, LimitReached) as error:
        problem = new_agent.describe_error(error)
    except InvalidScope as error:
        problem = FormError(errors={"scope": error.detail})
    # Raising rolls the transaction back, so that no new agent or project is left behind.
    fields = new_agent.build_fields(slugs, device.authorization.requested_scopes or "")
    return abort(_render_step(_REVIEW, device, problem, **fields))


def _render_review(
    session: Session, device: DeviceRequest | None, error: FormError | None = None
) -> ResponseReturnValue:
    """Render the approval form, or first the list of agents if the member has to choose one."""
    if device is None or device.decided:
        return _render_decision(device)
    tenant_id, agent = current_user.admin.tenant_id, device.principal_id
    if agent is None and (
        device.authorization.requested_agent
        or _agent() == _NEW_AGENT
        or not (_agent() or list_agent_choices(session, tenant_id).agents)
    ):
        slugs = load_slugs(session)
        fields = new_agent.build_fields(slugs, device.authorization.requested_scopes or "")
        return _render_step(_REVIEW, device, error, **fields)
    agent = agent or decode_id(Prefix.AGENT, _agent()) or _UNKNOWN_AGENT_ID
    try:
        review = review_device(session, tenant_id, device, principal_id=agent)
    except NotFound:
        error = FormError(NO_AGENT) if _agent() else error
        return _render_step(_PICKER, device, error, **load_agent_picker(session, tenant_id))
    scopes, selected = list(map(describe_scope, review.granted_scopes)), _selected_scopes()
    if selected is None:
        selected = [label.scope for label in scopes]
    fields = {"review": review, "scopes": scopes, "selected": selected, "max_scopes": MAX_SCOPES}
    return _render_step(_REVIEW, device, error, shown=_show_scopes(review), **fields)


def _render_step(
    template: str, device: DeviceRequest, error: FormError | None, **fields: Any
) -> Response:
    return render_form(
        template,
        error=error,
        code=format_user_code(_user_code()),
        device=device,
        login_lifetime=FAMILY_LIFETIME,
        ip_address=request.remote_addr,
        is_other_network=get_network(device.authorization.address)
        != get_network(request.remote_addr),
        **fields,
    )


def load_agent_picker(session: Session, tenant_id: bytes) -> dict[str, Any]:
    """Return the variables of `_agent_picker.html`, for the search and page that the form names."""
    name_prefix = request.form.get("named", "")[:190].strip()
    after = request.form.get("after", "")[:190]
    choices = list_agent_choices(session, tenant_id, search=name_prefix, after=after)
    return {"name_prefix": name_prefix, "after": after, "choices": choices}


def _render_decision(device: DeviceRequest | None) -> ResponseReturnValue:
    """Show the decision, or ask for the code again if no device has it."""
    if device is None:
        html = render_template(
            "console/login/device_code.html", user_code=_user_code(), unknown=True
        )
        return html, 404
    return render_template("console/login/device_result.html", device=device)


def _user_code() -> str:
    return request.values.get("user_code", "")[:_MAX_CODE_LENGTH]


def _agent() -> str:
    return request.form.get("agent", "")


def _selected_scopes() -> list[str] | None:
    """Return the selected scopes, or None if the form had no list to select from."""
    form = request.form
    return form.getlist("scope") if "shown" in form or "scope" in form else None
