"""The tenant's members, with their roles, passkeys and sessions."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from flask import Blueprint, redirect, render_template, request, url_for
from flask.typing import ResponseReturnValue
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.common import current_user, forms, permission_required, render_form
from blueprints.console.common.new_secrets import redirect_with_secret, take_secret
from blueprints.console.common.sensitive_actions import SensitiveAction, Value
from restante.errors import ValidationFailed
from restante.members import manage
from restante.members.links import MemberDisabled, find_invitation, list_dependent_emails
from restante.members.sessions import accepts_method
from restante.models.members import LoginMethod, Member, Role
from restante.permissions.roles import RULES, Permission, role_allows
from restante.questions.invitations import invite_answerer, list_question_inboxes
from restante.questions.listing import list_inboxes
from restante_server.extensions import app_state

blueprint = Blueprint("members", __name__)

PAGE_SIZE = 50
MAX_LOGINS_SHOWN = 100
MAX_DEPENDENTS_SHOWN = 5
RECOVERY_UNAVAILABLE = (
    "Recovery links are turned off, because this server uses an identity provider. Recover the "
    "account at the provider."
)
ROLE_DESCRIPTIONS = {
    Role.REVIEWER: "Can only answer questions, in the question inboxes to which you add the member.",
    Role.OPERATOR: "Can view the tenant's agents and events, and redrive, discard or cancel events.",
    Role.TENANT_ADMIN: "Has all operator permissions. Can also manage agents, scopes, credentials, "
    "device logins, callbacks, members and settings.",
}
_ROLE = Value(
    "role", "Role", {role: role.replace("_", " ").capitalize() for role in ROLE_DESCRIPTIONS}
)


@blueprint.get("/members")
@permission_required(Permission.MEMBERS_READ)
def index(session: Session) -> str:
    """List one page of members, sorted by email address."""
    page = manage.list_members(session, current_user.admin, **forms.paging(PAGE_SIZE))
    return render_template("console/access/members.html", page=page)


@blueprint.get("/members/invite")
@permission_required(Permission.MEMBERS_WRITE)
def new(session: Session) -> Response:
    """Show the invitation form."""
    return _render_form(session)


@blueprint.post("/members/invite")
@permission_required(
    Permission.MEMBERS_WRITE,
    sudo=SensitiveAction(
        "Invite member", [Value("email", "Email"), _ROLE, Value("inbox", "Question inboxes")]
    ),
)
def create(session: Session) -> ResponseReturnValue:
    """Invite a member, and show the sign-in link once."""
    email, role = request.form.get("email", ""), request.form.get("role", "")
    try:
        member, secret = invite_answerer(
            session,
            current_user.admin,
            email=email,
            role=role,
            inbox_names=request.form.getlist("inbox"),
        )
    except ValidationFailed as error:
        return _render_form(session, forms.FormError(errors=forms.field_errors(error)))
    return _redirect_to_link(session, member, secret, "invitation")


@blueprint.get("/members/<member_id>")
@permission_required(Permission.MEMBERS_READ)
def show(session: Session, member_id: str) -> ResponseReturnValue:
    """Show a member's permissions, sessions and logins, or the link that was just created."""
    if (secret := take_secret(session)) is not None:
        return _render_link(session, member_id, secret)
    return _render_member(session, member_id)


def _show_role(session: Session, ids: Mapping[str, str]) -> dict[str, str]:
    return _describe_role(manage.read_member(session, current_user.admin, ids["member_id"]))


def _describe_role(member: Member) -> dict[str, str]:
    return {"Role": member.role.replace("_", " ").capitalize()}


@blueprint.post("/members/<member_id>/invitation")
@permission_required(
    Permission.MEMBERS_WRITE, sudo=SensitiveAction("Create new invitation link"), shows=_show_role
)
def reinvite(session: Session, member_id: str) -> ResponseReturnValue:
    """Replace the invitation link of a member who has never signed in."""
    member, secret = manage.reinvite_member(session, current_user.admin, member_id)
    return _redirect_to_link(session, member, secret, "invitation")


@blueprint.post("/members/<member_id>/recovery")
@permission_required(
    Permission.MEMBERS_WRITE, sudo=SensitiveAction("Create recovery link"), shows=_show_role
)
def create_recovery_link(session: Session, member_id: str) -> ResponseReturnValue:
    """Create a recovery link, and show it once."""
    if not accepts_method(session, LoginMethod.CONSOLE_LINK):
        return _render_member(session, member_id, forms.FormError(RECOVERY_UNAVAILABLE, status=409))
    try:
        member, secret = manage.create_recovery_link(session, current_user.admin, member_id)
    except MemberDisabled as error:
        return _render_member(session, member_id, forms.FormError(error.detail, status=409))
    return _redirect_to_link(session, member, secret, "recovery")


@blueprint.post("/members/<member_id>/passkeys/revoke")
@permission_required(
    Permission.MEMBERS_DISABLE, sudo=SensitiveAction("Revoke all passkeys", is_conditional=True)
)
def revoke_passkeys(session: Session, member_id: str) -> Response:
    """Remove all of a member's passkeys, and end their sessions. One's own require sudo mode."""
    manage.revoke_member_passkeys(session, current_user.admin, member_id)
    return redirect(url_for(".show", member_id=member_id), 303)


@blueprint.post("/members/<member_id>/role")
@permission_required(
    Permission.MEMBERS_WRITE,
    sudo=SensitiveAction("Change role", [replace(_ROLE, label="New role")]),
    shows=_show_role,
)
def set_role(session: Session, member_id: str) -> Response:
    """Change a member's role."""
    role = request.form.get("role", "")
    try:
        manage.set_member_role(session, current_user.admin, member_id, role)
    except ValidationFailed as error:
        return _render_member(
            session, member_id, forms.FormError(forms.field_errors(error)["role"])
        )
    except manage.LastAdmin as error:
        return _render_member(session, member_id, forms.FormError(error.detail, status=409))
    return redirect(url_for(".show", member_id=member_id), 303)


@blueprint.post("/members/<member_id>/disable")
@permission_required(Permission.MEMBERS_DISABLE)
def disable(session: Session, member_id: str) -> Response:
    """Disable a member and end their sessions."""
    try:
        manage.disable_member(session, current_user.admin, member_id)
    except manage.LastAdmin as error:
        return _render_member(session, member_id, forms.FormError(error.detail, status=409))
    if request.form.get("revoke_logins") == "yes":
        manage.revoke_logins_approved_by(session, current_user.admin, member_id)
    return redirect(url_for(".show", member_id=member_id), 303)


@blueprint.post("/members/<member_id>/logins/revoke")
@permission_required(Permission.MEMBERS_DISABLE)
def revoke_logins(session: Session, member_id: str) -> Response:
    """Revoke all device logins that the member approved."""
    manage.revoke_logins_approved_by(session, current_user.admin, member_id)
    return redirect(url_for(".show", member_id=member_id), 303)


@blueprint.post("/members/<member_id>/enable")
@permission_required(
    Permission.MEMBERS_WRITE, sudo=SensitiveAction("Enable member"), shows=_show_role
)
def enable(session: Session, member_id: str) -> Response:
    """Enable a disabled member."""
    manage.enable_member(session, current_user.admin, member_id)
    return redirect(url_for(".show", member_id=member_id), 303)


@blueprint.post("/members/<member_id>/sessions/end")
@permission_required(Permission.MEMBERS_DISABLE)
def end_sessions(session: Session, member_id: str) -> Response:
    """End all of a member's sessions."""
    manage.end_member_sessions(session, current_user.admin, member_id)
    return redirect(url_for(".show", member_id=member_id), 303)


@blueprint.post("/members/<member_id>/sessions/<session_id>/end")
@permission_required(Permission.MEMBERS_DISABLE)
def end_session(session: Session, member_id: str, session_id: str) -> Response:
    """End one of a member's sessions."""
    manage.end_member_session(session, current_user.admin, member_id, session_id)
    return redirect(url_for(".show", member_id=member_id), 303)


def _describe_permissions(role: Role) -> list[str]:
    """Return what a role may do, without the parts that apply only to services."""
    descriptions = (rule.description for rule in RULES.values() if role in rule.roles)
    return [description.partition(" (a service ")[0] for description in descriptions]


def _redirect_to_link(session: Session, member: Member, secret: str, kind: str) -> Response:
    url = url_for(".show", member_id=member.public_id, new=kind)
    return redirect_with_secret(session, url, secret)


@blueprint.context_processor
def _describe_roles() -> dict[str, object]:
    """Tell every page what the roles mean, and whether the identity provider's groups decide them."""
    from_groups = bool(app_state().settings.oidc_groups)
    return {"role_descriptions": ROLE_DESCRIPTIONS, "roles_from_groups": from_groups}


def _render_form(session: Session, error: forms.FormError | None = None) -> Response:
    return render_form(
        "console/access/member_invite.html",
        error=error,
        email=request.form.get("email", "")[:254],
        role=request.form.get("role", Role.OPERATOR.value),
        question_inboxes=list_question_inboxes(session, current_user.admin),
    )


def _load_inboxes(session: Session, member: Member) -> dict[str, object]:
    """Return the variables of `_question_inboxes.html`."""
    answered = list_inboxes(session, member)
    needs_one = member.role is Role.REVIEWER and not answered
    offered = list_question_inboxes(session, current_user.admin) if needs_one else []
    return {"answered_inboxes": answered, "question_inboxes": offered}


def _render_link(session: Session, member_id: str, secret: str) -> str:
    member = manage.read_member(session, current_user.admin, member_id)
    return render_template(
        "console/access/member_link.html",
        member=member,
        is_recovery=request.args["new"] == "recovery",
        signs_in=accepts_method(session, LoginMethod.CONSOLE_LINK),
        url=app_state().settings.public_url + url_for("console.sign_in.confirm", secret=secret),
        **_load_inboxes(session, member),
    )


def _render_member(
    session: Session, member_id: str, error: forms.FormError | None = None
) -> Response:
    admin = current_user.admin
    member = manage.read_member(session, admin, member_id)
    allowed = _describe_permissions(member.role)
    logins = manage.logins_approved_by(session, admin, member, limit=MAX_LOGINS_SHOWN + 1)
    return render_form(
        "console/access/member.html",
        error=error,
        member=member,
        sessions=manage.list_member_sessions(session, admin, member),
        passkeys=manage.list_member_passkeys(session, admin, member),
        can_recover=accepts_method(session, LoginMethod.CONSOLE_LINK),
        logins=logins[:MAX_LOGINS_SHOWN],
        more_logins=len(logins) > MAX_LOGINS_SHOWN,
        may_approve=role_allows(member.role, Permission.DEVICES_APPROVE),
        shown=_describe_role(member),
        invitation=find_invitation(session, member),
        dependents=list_dependent_emails(session, member, limit=MAX_DEPENDENTS_SHOWN + 1),
        max_dependents=MAX_DEPENDENTS_SHOWN,
        permissions=allowed,
        denied=[text for text in _describe_permissions(Role.TENANT_ADMIN) if text not in allowed],
        last_admin=manage.is_last_admin(session, admin, member),
        **_load_inboxes(session, member),
    )
