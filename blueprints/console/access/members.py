"""Members: who may sign in to this tenant, as what, and where they are signed in."""

from __future__ import annotations

from flask import Blueprint, Response, request

from blueprints.console.forms import field_errors
from blueprints.console.guard import permission_required
from blueprints.console.layout import administrator, render_page
from blueprints.console.responses import redirect
from extensions import house
from restante.errors import ValidationFailed
from restante.identity import members
from restante.identity.operators import Operator
from restante.identity.roles import RULES, Right, Role, Rule, may
from restante.identity.sessions import SignedIn
from restante.storage.transaction import Session

blueprint = Blueprint("members", __name__)

PAGE_SIZE = 50
MAX_LOGINS_SHOWN = 100
ROLE_DESCRIPTIONS = {
    Role.OPERATOR: "sees everything of the tenant; redrives, discards and cancels",
    Role.TENANT_ADMIN: "also agents, scopes, credentials, device logins, callbacks, members and settings",
}


@blueprint.get("/members")
@permission_required(Right.OPERATORS_READ)
def index(session: Session, who: SignedIn) -> Response:
    """A page of them, by e-mail."""
    found = members.list_members(
        session, administrator(who), limit=PAGE_SIZE, token=request.args.get("page")
    )
    return render_page(
        "access/members.html",
        session,
        who,
        here="members",
        members=found.members,
        page_token=found.next_page_token,
        first="page" not in request.args,
        grouped=_roles_come_from_groups(),
    )


@blueprint.get("/members/invite")
@permission_required(Right.OPERATORS_WRITE)
def new(session: Session, who: SignedIn) -> Response:
    """Whom, and as what."""
    return _render_form(session, who)


@blueprint.post("/members/invite")
@permission_required(Right.OPERATORS_WRITE)
def create(session: Session, who: SignedIn) -> Response:
    """A new one, and the link to sign in with, this once."""
    email, role = request.form.get("email", ""), request.form.get("role", "")
    try:
        made, secret = members.invite_member(session, administrator(who), email=email, role=role)
    except ValidationFailed as error:
        return _render_form(session, who, status=422, faults=field_errors(error))
    return _render_link(session, who, made, secret)


@blueprint.get("/members/<operator_id>")
@permission_required(Right.OPERATORS_READ)
def show(session: Session, who: SignedIn, operator_id: str) -> Response:
    """One: what they may, and their sessions."""
    return _render_member(session, who, operator_id)


@blueprint.post("/members/<operator_id>/invitation")
@permission_required(Right.OPERATORS_WRITE)
def reinvite(session: Session, who: SignedIn, operator_id: str) -> Response:
    """Another link for one who has not been here; the one before it is good for nothing."""
    made, secret = members.invite_anew(session, administrator(who), operator_id)
    return _render_link(session, who, made, secret)


@blueprint.post("/members/<operator_id>/role")
@permission_required(Right.OPERATORS_WRITE)
def set_role(session: Session, who: SignedIn, operator_id: str) -> Response:
    """They are that from now on."""
    role = request.form.get("role", "")
    try:
        members.give_role(session, administrator(who), operator_id, role)
    except ValidationFailed as error:
        return _render_member(
            session, who, operator_id, status=422, fault=field_errors(error)["role"]
        )
    except members.LastAdministrator as error:
        return _render_member(session, who, operator_id, status=409, fault=error.detail)
    return _redirect_to_member(operator_id)


@blueprint.post("/members/<operator_id>/disable")
@permission_required(Right.OPERATORS_WRITE)
def disable(session: Session, who: SignedIn, operator_id: str) -> Response:
    """They cannot sign in, and are signed out."""
    try:
        members.disable_member(session, administrator(who), operator_id)
    except members.LastAdministrator as error:
        return _render_member(session, who, operator_id, status=409, fault=error.detail)
    if request.form.get("revoke_logins") == "yes":
        members.revoke_logins_approved_by(session, administrator(who), operator_id)
    return _redirect_to_member(operator_id)


@blueprint.post("/members/<operator_id>/logins/revoke")
@permission_required(Right.OPERATORS_WRITE)
def revoke_logins(session: Session, who: SignedIn, operator_id: str) -> Response:
    """Revoke all device logins that the member approved."""
    members.revoke_logins_approved_by(session, administrator(who), operator_id)
    return _redirect_to_member(operator_id)


@blueprint.post("/members/<operator_id>/enable")
@permission_required(Right.OPERATORS_WRITE)
def enable(session: Session, who: SignedIn, operator_id: str) -> Response:
    """They may sign in again."""
    members.enable_member(session, administrator(who), operator_id)
    return _redirect_to_member(operator_id)


@blueprint.post("/members/<operator_id>/sessions/end")
@permission_required(Right.OPERATORS_WRITE)
def end_sessions(session: Session, who: SignedIn, operator_id: str) -> Response:
    """All of theirs."""
    members.end_sessions_of(session, administrator(who), operator_id)
    return _redirect_to_member(operator_id)


@blueprint.post("/members/<operator_id>/sessions/<session_id>/end")
@permission_required(Right.OPERATORS_WRITE)
def end_session(session: Session, who: SignedIn, operator_id: str, session_id: str) -> Response:
    """One of theirs."""
    members.end_session_of(session, administrator(who), operator_id, session_id)
    return _redirect_to_member(operator_id)


def _describe_permission(rule: Rule) -> str:
    """What somebody may by it: the roles' table says more, of services."""
    return rule.meaning.partition(" (a service ")[0].removesuffix(", and no more")


def _redirect_to_member(operator_id: str) -> Response:
    return redirect(f"/members/{operator_id}")


def _roles_come_from_groups() -> bool:
    """Whether groups of the identity provider say who is what."""
    return bool(house().settings.oidc_groups)


def _render_form(
    session: Session, who: SignedIn, *, status: int = 200, faults: dict[str, str] | None = None
) -> Response:
    return render_page(
        "access/member_invite.html",
        session,
        who,
        here="members",
        status=status,
        email=request.form.get("email", "")[:254],
        role=request.form.get("role", Role.OPERATOR.value),
        words=ROLE_DESCRIPTIONS,
        faults=faults or {},
        grouped=_roles_come_from_groups(),
    )


def _render_link(session: Session, who: SignedIn, made: Operator, secret: str) -> Response:
    return render_page(
        "access/member_invite_link.html",
        session,
        who,
        here="members",
        made=made,
        url=f"{house().settings.public_url}/sign-in/{secret}",
    )


def _render_member(
    session: Session,
    who: SignedIn,
    operator_id: str,
    *,
    status: int = 200,
    fault: str | None = None,
) -> Response:
    admin = administrator(who)
    found = members.read_member(session, admin, operator_id)
    may_change = may(who.operator.role, Right.OPERATORS_WRITE)
    logins = members.logins_approved_by(session, admin, found, limit=MAX_LOGINS_SHOWN + 1)
    return render_page(
        "access/member.html",
        session,
        who,
        here="members",
        status=status,
        member=found,
        sessions=members.sessions_of(session, admin, found),
        logins=logins[:MAX_LOGINS_SHOWN],
        more_logins=len(logins) > MAX_LOGINS_SHOWN,
        may_approve=may(found.operator.role, Right.DEVICES_APPROVE),
        words=ROLE_DESCRIPTIONS,
        fault=fault,
        grouped=_roles_come_from_groups(),
        rights=[
            _describe_permission(rule)
            for rule in RULES.values()
            if found.operator.role in rule.roles
        ],
        denied=[
            _describe_permission(rule)
            for rule in RULES.values()
            if Role.TENANT_ADMIN in rule.roles and found.operator.role not in rule.roles
        ],
        may_change=may_change,
        last_admin=members.is_last_administrator(session, admin, found.operator),
        proof_needed=may_change and not who.recent,
    )
