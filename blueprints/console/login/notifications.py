"""The forms with which members set up their own notifications, on the account page."""

from __future__ import annotations

import time

from flask import Blueprint, redirect, request, url_for
from flask.typing import ResponseReturnValue
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.console.common.forms import FormError, field_errors
from blueprints.console.common.guard import permission_required
from blueprints.console.common.user import current_user
from blueprints.console.login.account import render_account
from restante.errors import RateLimited, ValidationFailed
from restante.member_notifications.channels import delete_channel, save_channel
from restante.member_notifications.messages import UNREACHABLE
from restante.member_notifications.notifier import TESTS_PER_MINUTE, record_test
from restante.permissions.roles import Permission
from restante_server.extensions import app_state, make_member_notifier, run_transaction

blueprint = Blueprint("notifications", __name__)


@blueprint.post("/account/notifications")
@permission_required(Permission.EVENTS_READ)
def save(session: Session) -> ResponseReturnValue:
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
    return _redirect_to_account()


@blueprint.post("/account/notifications/test")
@permission_required(Permission.EVENTS_READ, own_transactions=True)
def send_test() -> ResponseReturnValue:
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
    return _redirect_to_account()


@blueprint.post("/account/notifications/delete")
@permission_required(Permission.EVENTS_READ)
def turn_off(session: Session) -> Response:
    """Delete the URL and the token."""
    delete_channel(session, current_user.member, audit=current_user.origin)
    return _redirect_to_account()


def _redirect_to_account() -> Response:
    return redirect(url_for("console.account.index", _anchor="notifications"), 303)
