"""Add, rename and remove the member's own passkeys.

Each passkey form first asks an `options` view for a challenge. `static/js/passkeys.js` passes it to
the browser, and submits the form with the answer in the field `credential`.
"""

from __future__ import annotations

from collections.abc import Mapping

from flask import Blueprint, jsonify, redirect, render_template, request, url_for
from flask.typing import ResponseReturnValue
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.common import current_user, login_required, permission_required
from blueprints.console.common.cookies import SESSION_COOKIE, read_cookie
from blueprints.console.common.filters import describe_browser
from blueprints.console.common.forms import FormError, field_errors
from blueprints.console.common.responses import NEXT_FIELD, safe_next_url
from blueprints.console.common.sensitive_actions import SensitiveAction
from blueprints.console.login import passkey_forms
from blueprints.console.login.account import render_account
from restante.errors import ValidationFailed
from restante.members import passkeys
from restante.members.passkeys import PasskeyFailure
from restante.permissions.roles import SudoRequired
from restante_server.extensions import app_state

blueprint = Blueprint("passkeys", __name__)


@blueprint.get("/account/passkeys/new")
@login_required
def new(session: Session) -> ResponseReturnValue:
    """Offer to create a passkey, or explain why this server has none."""
    if app_state().relying_party is not None and not current_user.in_sudo_mode:
        raise SudoRequired
    return _render_form(session)


@blueprint.post("/account/passkeys/options")
@login_required
def start_registration(session: Session) -> Response:
    """Return the options with which the browser creates a passkey."""
    party = passkey_forms.require_relying_party()
    cookie = read_cookie(SESSION_COOKIE) or ""
    if not current_user.in_sudo_mode:
        raise SudoRequired
    return jsonify(party.start_registration(session, current_user.member, cookie))


@blueprint.post("/account/passkeys/new")
@permission_required(None, sudo=SensitiveAction("Create passkey", is_conditional=True))
def create(session: Session) -> ResponseReturnValue:
    """Verify and store the passkey that the browser created."""
    try:
        failure = passkey_forms.require_relying_party().register(
            session,
            current_user,
            passkey_forms.read_response(SESSION_COOKIE),
            name=request.form.get("name", "").strip() or _suggest_name(),
            audit=current_user.origin,
        )
    except ValidationFailed as error:
        return _render_form(session, error=_describe_invalid_name(error))
    if failure is not None:
        return _render_form(session, error=passkey_forms.FAILURE_MESSAGES[failure])
    return redirect(_next_url(), 303)


@blueprint.post("/account/passkeys/<passkey_id>/rename")
@permission_required(None, draft_label="Rename passkey")
def rename(session: Session, passkey_id: str) -> Response:
    """Rename a passkey."""
    name = request.form.get("name", "")
    try:
        passkeys.rename_passkey(
            session, current_user.member, passkey_id, name, audit=current_user.origin
        )
    except ValidationFailed as error:
        return render_account(
            session, FormError(_describe_invalid_name(error)), renaming=passkey_id
        )
    return redirect(url_for("console.account.index"), 303)


def _name_passkey(session: Session, ids: Mapping[str, str]) -> dict[str, str]:
    return {"Passkey": passkeys.get_passkey(session, current_user.member, ids["passkey_id"]).name}


@blueprint.post("/account/passkeys/<passkey_id>/remove")
@permission_required(None, sudo=SensitiveAction("Remove passkey", targets=_name_passkey))
def remove(session: Session, passkey_id: str) -> Response:
    """Remove a passkey. This needs sudo mode, so that a stolen session cannot lock its owner out."""
    passkeys.remove_passkey(session, current_user.member, passkey_id, audit=current_user.origin)
    return redirect(url_for("console.account.index"), 303)


def _render_form(session: Session, *, error: str | None = None) -> ResponseReturnValue:
    count = len(passkeys.list_passkeys(session, current_user.member))
    is_full = count >= passkeys.MAX_PASSKEYS
    html = render_template(
        "console/login/passkey_new.html",
        is_first=count == 0,
        is_full=is_full,
        name=request.form.get("name", _suggest_name()),
        max_name_length=passkeys.MAX_NAME_LENGTH,
        next_url=_next_url(),
        error=passkey_forms.FAILURE_MESSAGES[PasskeyFailure.TOO_MANY] if is_full else error,
    )
    return html, 422 if error else 200


def _describe_invalid_name(error: ValidationFailed) -> str:
    return f"The name {field_errors(error)['name'].removesuffix('.')}."


def _suggest_name() -> str:
    return describe_browser(request.headers.get("User-Agent"))[: passkeys.MAX_NAME_LENGTH]


def _next_url() -> str:
    return safe_next_url(request.values.get(NEXT_FIELD)) or url_for("console.account.index")
