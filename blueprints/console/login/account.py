"""The member's own account: passkeys, notifications and sessions."""

from __future__ import annotations

import time
from urllib.parse import urlsplit

from flask import Blueprint, redirect, request, url_for
from flask.typing import ResponseReturnValue
from markupsafe import Markup
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.common import current_user, login_required, permission_required, render_form
from blueprints.console.common.forms import FormError, field_errors
from blueprints.console.common.new_secrets import redirect_with_secret, take_secret
from blueprints.console.common.sensitive_actions import SensitiveAction
from restante.errors import RateLimited, ValidationFailed
from restante.hosts import is_loopback
from restante.member_notifications.channels import delete_channel, find_channel, save_channel
from restante.member_notifications.messages import UNREACHABLE
from restante.member_notifications.notifier import TESTS_PER_MINUTE, record_test
from restante.members.links import create_device_link
from restante.members.passkeys import MAX_NAME_LENGTH, list_passkeys
from restante.members.sessions import list_sessions, revoke_all_sessions, revoke_session
from restante.permissions.roles import Permission
from restante_server.extensions import app_state, make_member_notifier, run_transaction

blueprint = Blueprint("account", __name__)


@blueprint.get("/account")
@login_required
def index(session: Session) -> Response:
    """List the member's passkeys and sessions. `?rename=` opens the form for one passkey."""
    return render_account(session, renaming=request.args.get("rename"))


@blueprint.post("/account/device-link")
@permission_required(None, sudo=SensitiveAction("Sign in on another device"))
def create_link(session: Session) -> Response:
    """Create a link that signs the member in on another device, and show it once."""
    secret = create_device_link(session, current_user, current_user.origin)
    url = url_for(".index", new="link", _anchor="other-device")
    return redirect_with_secret(session, url, secret)


@blueprint.post("/account/sessions/<session_id>/revoke")
@login_required
def revoke(session: Session, session_id: str) -> Response:
    """End one of the member's own sessions."""
    revoke_session(session, current_user.member, session_id, audit=current_user.origin)
    return redirect(url_for(".index"), 303)


@blueprint.post("/account/sessions/revoke-others")
@login_required
def revoke_other_sessions(session: Session) -> Response:
    """End all of the member's sessions except the current one."""
    revoke_all_sessions(
        session, current_user.member, except_id=current_user.session_id, audit=current_user.origin
    )
    return redirect(url_for(".index"), 303)


def render_account(
    session: Session, error: FormError | None = None, *, renaming: str | None = None
) -> Response:
    """Render the account page. `renaming` is the id of the passkey that `error` is about."""
    sessions, party = list_sessions(session, current_user.member.id), app_state().relying_party
    origin, secret = app_state().settings.public_url, take_secret(session)
    link = secret and origin + url_for("console.sign_in.confirm", secret=secret)
    return render_form(
        "console/login/account.html",
        link=link,
        qr_code=link and _draw_qr_code(link),
        is_local=is_loopback(urlsplit(origin).hostname or ""),
        has_provider=app_state().oidc_flow is not None,
        passkeys=list_passkeys(session, current_user.member),
        rp_id=party and party.id,
        renaming=renaming,
        max_name_length=MAX_NAME_LENGTH,
        error=error,
        channel=find_channel(session, current_user.member.id),
        # The sort is stable, so the other sessions keep their order.
        sessions=sorted(sessions, key=lambda login: login.session_id != current_user.session_id),
    )


def _draw_qr_code(text: str) -> Markup:
    """Return an SVG element. It is black on white in both themes, as scanners expect."""
    import segno  # noqa: PLC0415 - few requests need it, and it would slow every start

    svg = segno.make_qr(text, error="m").svg_inline(
        light="#fff", omitsize=True, svgclass=None, lineclass=None
    )
    return Markup(svg)  # noqa: S704 - the SVG has only paths, and none of the text


@blueprint.post("/account/notifications")
@permission_required(Permission.QUESTIONS_ANSWER)
def save_notifications(session: Session) -> Response:
    """Save the URL, the format and the token. They are secrets, so the form is never a draft."""
    settings = app_state().settings
    try:
        save_channel(
            session,
            current_user.member,
            message_format=request.form.get("format", ""),
            url=request.form.get("url", "").strip(),
            token=request.form.get("token", "").strip(),
            policy=settings.egress_policy,
            secret_keys=settings.secret_keys,
            audit=current_user.origin,
        )
    except ValidationFailed as error:
        return render_account(session, FormError(errors=field_errors(error)))
    return redirect(url_for(".index", _anchor="notifications"), 303)


@blueprint.post("/account/notifications/test")
@permission_required(Permission.QUESTIONS_ANSWER, own_transactions=True)
def send_test_notification() -> ResponseReturnValue:
    """Send a test message, and show the result."""
    state, member, started = app_state(), current_user.member, time.monotonic()
    notifier = make_member_notifier(state.database, state.settings, state.egress)
    try:
        with state.challenger.acquire_slot(member.tenant_id or member.id, member.id):
            channel, error = notifier.send_test(member)
            if error == UNREACHABLE:
                state.challenger.pad_failure_time(started)
    except RateLimited:
        errors = {"test": f"You can send {TESTS_PER_MINUTE} tests a minute. Wait, then try again."}
        return run_transaction(lambda s: render_account(s, FormError(errors=errors, status=429)))
    run_transaction(lambda session: record_test(session, channel, error))
    return redirect(url_for(".index", _anchor="notifications"), 303)


@blueprint.post("/account/notifications/delete")
@permission_required(Permission.QUESTIONS_ANSWER)
def turn_off_notifications(session: Session) -> Response:
    """Delete the URL and the token."""
    delete_channel(session, current_user.member, audit=current_user.origin)
    return redirect(url_for(".index", _anchor="notifications"), 303)
