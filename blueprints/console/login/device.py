"""The page on which an operator lets an agent's device log in (RFC 8628), or refuses it.

Opening a link decides nothing and looks nothing up (sections 3.3.1 and 5.4): the code is sent by its
form, and whoever approves says that the device shows it. All forms work without scripts.
"""

from __future__ import annotations

from flask import Blueprint, Response, request

from blueprints.console.access.scope_labels import describe_scope
from blueprints.console.guard import audit_origin, permission_required
from blueprints.console.responses import SESSION_COOKIE, read_cookie, render
from restante.errors import NotFound
from restante.identity.device_review import choices, review
from restante.identity.devices import Device, look_up
from restante.identity.devices import approve as approve_device
from restante.identity.devices import deny as deny_device
from restante.identity.logins import FAMILY_LIFETIME
from restante.identity.requested_scopes import InvalidScope
from restante.identity.roles import Right
from restante.identity.scopes import parse_scope
from restante.identity.sessions import SignedIn
from restante.identity.user_codes import as_shown
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, decode_id
from restante.storage.transaction import Session

blueprint = Blueprint("device", __name__)

_MAX_CODE_LENGTH = 64
_UNKNOWN_AGENT_ID = bytes(16)
_NO_AGENT = "There is no such agent, or it is not active any more."
_NOT_CONFIRMED = "Nothing was approved: say that the device shows exactly this code."


@blueprint.get("/device")
@permission_required(Right.DEVICES_APPROVE)
def new(session: Session, who: SignedIn) -> Response:
    """Which code the device shows; one that came with a link stands there already."""
    return _shown(
        "login/device_code.html", who, typed=request.args.get("user_code", "")[:_MAX_CODE_LENGTH]
    )


@blueprint.post("/device")
@permission_required(Right.DEVICES_APPROVE)
def confirm(session: Session, who: SignedIn) -> Response:
    """Which device that is, and what approving it would do."""
    return _render_review(session, who)


@blueprint.post("/device/approve")
@permission_required(Right.DEVICES_APPROVE)
def approve(session: Session, who: SignedIn) -> Response:
    """Let it log in."""
    if request.form.get("same") != "yes":
        return _render_review(session, who, fault=_NOT_CONFIRMED)
    try:
        found = approve_device(
            session,
            who.operator,
            user_code=_user_code(),
            principal_id=_chosen_agent_id(),
            by=audit_origin(request, who),
        )
    except (InvalidScope, NotFound):
        # nothing was changed; the page says why it cannot be
        return _render_review(session, who, status=409)
    return _render_unknown_code(who) if found is None else _render_decision(who, found)


@blueprint.post("/device/refuse")
@permission_required(Right.DEVICES_APPROVE)
def deny(session: Session, who: SignedIn) -> Response:
    """Tell it that it may not."""
    found = deny_device(
        session, who.operator, user_code=_user_code(), by=audit_origin(request, who)
    )
    return _render_unknown_code(who) if found is None else _render_decision(who, found)


def _render_review(
    session: Session, who: SignedIn, *, fault: str | None = None, status: int | None = None
) -> Response:
    found = look_up(session, _user_code(), operator=who.operator, by=audit_origin(request, who))
    tenant_id = who.operator.tenant_id
    if found is None or tenant_id is None:
        return _render_unknown_code(who)
    if found.decided:
        return _render_decision(who, found)
    status = status or (422 if fault else 200)
    agent = found.principal_id or _chosen_agent_id()
    if agent is None and not request.form.get("agent"):
        return _render_agent_picker(session, who, tenant_id, found, status=status, fault=fault)
    try:
        seen = review(session, tenant_id, found, principal_id=agent or _UNKNOWN_AGENT_ID)
    except NotFound:
        return _render_agent_picker(session, who, tenant_id, found, status=422, fault=_NO_AGENT)
    return _shown(
        "login/device_review.html",
        who,
        status,
        code=as_shown(_user_code()),
        device=found,
        review=seen,
        picked=found.principal_id is None,
        gets=[describe_scope(scope) for scope in seen.gets],
        left_out=[describe_scope(scope) for scope in seen.left_out],
        keeps=FAMILY_LIFETIME,
        address=request.remote_addr,
        fault=fault,
    )


def _render_agent_picker(
    session: Session,
    who: SignedIn,
    tenant_id: bytes,
    found: Device,
    *,
    status: int,
    fault: str | None,
) -> Response:
    """The device says of no agent that it is it: somebody has to say which it shall be."""
    named, after = request.form.get("named", "")[:190].strip(), request.form.get("after", "")[:190]
    return _shown(
        "login/device_agent.html",
        who,
        status,
        code=as_shown(_user_code()),
        device=found,
        named=named,
        after=after,
        choices=choices(session, tenant_id, named=named, after=after),
        now=database_now(session),
        address=request.remote_addr,
        fault=fault,
    )


def _render_unknown_code(who: SignedIn) -> Response:
    return _shown("login/device_code.html", who, 404, typed=_user_code(), unknown=True)


def _render_decision(who: SignedIn, found: Device) -> Response:
    scopes = [parse_scope(text) for text in (found.granted_scopes or "").split()]
    gets = [describe_scope(scope) for scope in scopes if scope is not None]
    return _shown("login/device_result.html", who, device=found, gets=gets)


def _shown(template: str, who: SignedIn, status: int = 200, **shown: object) -> Response:
    cookie = read_cookie(request, SESSION_COOKIE)
    return render(template, status, signed_in=who, cookie=cookie, **shown)


def _user_code() -> str:
    return request.form.get("user_code", "")[:_MAX_CODE_LENGTH]


def _chosen_agent_id() -> bytes | None:
    return decode_id(Prefix.AGENT, request.form.get("agent", ""))
