"""Sudo mode: the member re-authenticates on a page that shows the sensitive action.

A passkey or a link completes that action, because a 307 redirect sends the page's form on to it.
An identity provider returns with a GET, which must change nothing, so one more button follows.
"""

from __future__ import annotations

from flask import Blueprint, flash, jsonify, redirect, render_template, request, url_for
from flask.typing import ResponseReturnValue
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.api_common.auth import requires, signed_in
from blueprints.console.common import current_user, login_required, responses, saved_forms
from blueprints.console.common.cookies import SESSION_COOKIE, read_cookie, set_cookie
from blueprints.console.common.drafts import QUERY_FIELD
from blueprints.console.common.guard import check_public_request
from blueprints.console.login.oidc import redirect_to_provider
from blueprints.console.login.passkey_forms import (
    FAILURE_MESSAGES,
    needs_passkey,
    read_response,
    require_relying_party,
    url_after_link,
)
from restante.errors import NotFound
from restante.members.drafts import read_draft
from restante.members.links import LinkRejected, reauthenticate_by_link
from restante.members.passkeys import PasskeyFailure
from restante.models.members import LoginMethod
from restante.permissions.roles import PermissionDenied
from restante_server.extensions import app_state

blueprint = Blueprint("sudo", __name__)

UNSAVED_FIELD = "unsaved"
"""The parameter with the path of a form that was submitted, but could not be saved."""
LINK_REJECTED = (
    "That link is invalid, expired, already used or for another account. Create a new link and try "
    "again. Open a recovery link or a link for another device instead of pasting it."
)
EDITABLE_FIELDS = {
    "audit_reason": "Reason (saved in the audit log)",
    "name": "Name",
    "description": "Description",
    "payload": "Payload",
}
"""The labels of the saved fields that can still be edited before the form is submitted."""


@blueprint.get("/sign-in/again")
@login_required
def new(session: Session) -> ResponseReturnValue:
    """Ask the member to re-authenticate, with a passkey, the identity provider or a link."""
    method = _choose_method(session)
    if (
        method is LoginMethod.PASSKEY
        and current_user.in_sudo_mode
        and not current_user.is_from_device_link
        and responses.NEXT_FIELD in request.args
    ):
        # For example, the member has just signed in on this page.
        return redirect(_next_url(), 303)
    return _render_form(session, method)


@blueprint.post("/sign-in/again")
@login_required
def create(session: Session) -> ResponseReturnValue:
    """Enter sudo mode with one of the member's own sign-in links, and rotate the session cookie."""
    secret = request.form.get("link", "").strip().rpartition("/")[2]
    token = reauthenticate_by_link(session, current_user, secret, audit=current_user.origin)
    if isinstance(token, LinkRejected):
        return _render_form(session, LoginMethod.LINK, error=LINK_REJECTED)
    return _continue(session, token, url_after_link(session, current_user, _next_url()))


@blueprint.post("/sign-in/again/passkey/options")
@login_required
def start_passkey(session: Session) -> Response:
    """Return the options with which the browser asks for one of the member's passkeys."""
    party, cookie = require_relying_party(), read_cookie(SESSION_COOKIE) or ""
    return jsonify(party.start_authentication(session, current_user.member, cookie))


@blueprint.post("/sign-in/again/passkey")
@login_required
def create_with_passkey(session: Session) -> ResponseReturnValue:
    """Enter sudo mode with one of the member's own passkeys, and rotate the session cookie."""
    result = require_relying_party().reauthenticate(
        session, current_user, read_response(SESSION_COOKIE), audit=current_user.origin
    )
    if isinstance(result, PasskeyFailure):
        return _render_form(session, _choose_method(session), error=FAILURE_MESSAGES[result])
    return _continue(session, result, _next_url())


@blueprint.post("/sign-in/again/oidc")
@requires(signed_in())
def start_oidc() -> Response:
    """Send the browser to the identity provider, and ask the provider to authenticate it again."""
    flow, token = app_state().oidc_flow, read_cookie(SESSION_COOKIE)
    check_public_request(token)
    if flow is None or token is None:
        return redirect(url_for(".new"), 303)
    _remind_of_secret()
    return redirect_to_provider(flow, next_url=_next_url(), reauthenticate=True)


@blueprint.get("/sign-in/again/kept/<draft_id>")
@login_required
def show_draft(session: Session, draft_id: str) -> ResponseReturnValue:
    """Show the form that was saved before a sign-in or re-authentication, ready to be submitted."""
    draft = saved_forms.load_draft(session, draft_id)
    action, back_url = (
        saved_forms.build_action_url(draft),
        draft.return_path or responses.home_url(),
    )
    if description := saved_forms.describe_action(session, draft.action, draft):
        return render_template(
            "console/login/resume_action.html",
            description=description,
            confirmation=saved_forms.format_confirmation(draft_id, description),
            action=action,
            back_url=back_url,
        )
    return saved_forms.resume_on_own_page(session, draft) or render_template(
        "console/login/resume_form.html",
        description=saved_forms.describe_form(session, draft.action, None),
        action=action,
        fields=[field for field in draft.fields if field[0] != QUERY_FIELD],
        editable_fields=EDITABLE_FIELDS,
        back_url=back_url,
    )


def sudo_url(draft_id: str | None = None) -> str:
    """Return the URL for re-authentication, which then leads to the draft or the current page."""
    if draft_id is not None:
        next_url = responses.safe_next_url(url_for("console.sudo.show_draft", draft_id=draft_id))
    elif request.method == "GET":
        next_url = responses.safe_next_url(responses.requested_url())
    else:
        next_url = responses.referring_page() or responses.safe_next_url(request.path)
        return url_for("console.sudo.new", next=next_url, unsaved=request.path)
    return responses.url_with_next("console.sudo.new", next_url)


def parse_draft_url(url: str) -> str | None:
    """Return the id of the saved form that a URL shows, or None if it is another page."""
    draft_id = url.rpartition("/")[2]
    return draft_id if url == url_for("console.sudo.show_draft", draft_id=draft_id) else None


def _choose_method(session: Session) -> LoginMethod:
    state = app_state()
    if request.args.get("with") == LoginMethod.LINK:
        return LoginMethod.LINK
    if state.oidc_flow is not None and current_user.method is LoginMethod.OIDC:
        return LoginMethod.OIDC
    if state.relying_party is None or needs_passkey(session, current_user.member):
        return LoginMethod.LINK
    return LoginMethod.PASSKEY


def _render_form(
    session: Session, method: LoginMethod, *, error: str | None = None
) -> ResponseReturnValue:
    flow, next_url = app_state().oidc_flow, _next_url()
    draft_id, draft, description, confirmation = parse_draft_url(next_url), None, None, None
    try:
        draft = None if draft_id is None else saved_forms.load_draft(session, draft_id)
        # Without a draft, the page names the form that was not saved, or that of the next page.
        path = request.values.get(UNSAVED_FIELD) or next_url.partition("?")[0]
        description = saved_forms.describe_action(session, draft.action if draft else path, draft)
    except (NotFound, PermissionDenied):
        # Raising would roll back the audit entry of a failed attempt, and its count in the rate limit.
        if draft_id is not None and error is None:
            raise
    if draft_id is not None and description is not None:
        confirmation = saved_forms.format_confirmation(draft_id, description)
    html = render_template(
        "console/login/sudo.html",
        method=method,
        provider=flow and flow.name,
        needs_passkey=needs_passkey(session, current_user.member),
        next_url=next_url,
        cancel_url=(draft and draft.return_path) or _get_cancel_url(next_url),
        description=description,
        confirmation=confirmation,
        unsaved=request.values.get(UNSAVED_FIELD),
        secret=_find_unsaved_secret(),
        error=error,
    )
    return html, 200 if error is None else 403


def _find_unsaved_secret() -> str | None:
    """Return the kind of secret, such as "a key", that kept the submitted form from being saved."""
    action = saved_forms.find_sensitive_action(request.values.get(UNSAVED_FIELD) or "/")
    return None if action is None else action.confidential


def _remind_of_secret() -> None:
    if secret := _find_unsaved_secret():
        flash(f"Your form was not saved, because it can contain {secret}. Submit it again.", "info")


def _get_cancel_url(next_url: str) -> str:
    """Return the page that led here. Without one, return the next page, unless it is a saved form."""
    previous = responses.referring_page()
    if previous is not None and not previous.startswith(url_for("console.sudo.new")):
        return previous
    return next_url if parse_draft_url(next_url) is None else responses.home_url()


def _continue(session: Session, token: str, next_url: str) -> Response:
    """Set the new cookie, and go on to the action that the page showed, or else to `next_url`."""
    draft = read_draft(session, current_user, saved_forms.read_confirmed_id())
    if draft is not None and saved_forms.find_sensitive_action(draft.action):
        response = redirect(saved_forms.build_action_url(draft), 307)
    else:
        _remind_of_secret()
        response = redirect(next_url, 303)
    set_cookie(response, SESSION_COOKIE, token)
    return response


def _next_url() -> str:
    return responses.safe_next_url(request.values.get(responses.NEXT_FIELD)) or responses.home_url()
