"""Sudo mode: the operator re-authenticates before a sensitive action, and then resumes it."""

from __future__ import annotations

from flask import Blueprint, Response, request, url_for

from blueprints.api.auth import requires, signed_in
from blueprints.console.cookies import SESSION_COOKIE, VISITOR_COOKIE, read_cookie, set_cookie
from blueprints.console.guard import check_public_request, find_sudo_form, login_required
from blueprints.console.login.oidc import redirect_to_provider
from blueprints.console.responses import (
    NEXT_FIELD,
    home_url,
    redirect,
    referring_page,
    render,
    requested_url,
    safe_next_url,
    url_with_next,
)
from blueprints.console.user import current_user
from restante.auth.login.drafts import read_draft
from restante.auth.login.links import LinkRejected, reauthenticate_by_link
from restante.auth.login.sessions import LoginMethod
from restante.errors import NotFound
from restante.storage.transaction import Session
from restante_server.extensions import app_state

blueprint = Blueprint("sudo", __name__)

EDITABLE_FIELDS = {
    "why": "Reason (saved in the audit log)",
    "name": "Name",
    "email": "Email",
    "more": "Project scopes",
}
"""The labels of the saved fields that can still be edited before the form is submitted."""


@blueprint.get("/sign-in/again")
@login_required()
def new(session: Session) -> Response:
    """Ask the operator to re-authenticate, with the identity provider or a new sign-in link."""
    return _render_form(session)


@blueprint.post("/sign-in/again")
@login_required()
def create(session: Session) -> Response:
    """Enter sudo mode with one of the operator's own sign-in links, and rotate the session cookie."""
    secret = request.form.get("link", "").strip().rpartition("/")[2]
    token = reauthenticate_by_link(session, current_user, secret, audit=current_user.origin)
    if isinstance(token, LinkRejected):
        return _render_form(session, link_rejected=True)
    response = redirect(_next_url())
    set_cookie(response, SESSION_COOKIE, token)
    return response


@blueprint.post("/sign-in/again/oidc")
@requires(signed_in())
def start_oidc() -> Response:
    """Send the browser to the identity provider, and ask the provider to authenticate it again."""
    flow, token = app_state().oidc_flow, read_cookie(request, SESSION_COOKIE)
    check_public_request(token)
    if flow is None or token is None:
        return redirect(url_for("console.sudo.new"))
    visitor = read_cookie(request, VISITOR_COOKIE)
    return redirect_to_provider(flow, visitor, next_url=_next_url(), reauthenticate=True)


@blueprint.get("/sign-in/again/kept/<draft_id>")
@login_required()
def show_draft(session: Session, draft_id: str) -> Response:
    """Show the form that was saved before re-authentication, ready to be submitted."""
    draft = read_draft(session, current_user, draft_id)
    form = None if draft is None else find_sudo_form(draft.action)
    if draft is None or form is None:
        raise NotFound
    return render(
        "login/resume_form.html",
        action_label=form.label,
        action=draft.action if form.resume is None else url_for(form.resume),
        fields=draft.fields,
        editable_fields=EDITABLE_FIELDS,
        back_url=draft.return_path or home_url(),
    )


def sudo_url(draft_id: str | None = None) -> str:
    """Return the URL for re-authentication, which then leads to the draft or the current page."""
    if draft_id is not None:
        next_url = safe_next_url(url_for("console.sudo.show_draft", draft_id=draft_id))
    elif request.method == "GET":
        next_url = safe_next_url(requested_url())
    else:
        next_url = referring_page() or safe_next_url(request.path)
    return url_with_next("console.sudo.new", next_url)


def _render_form(session: Session, *, link_rejected: bool = False) -> Response:
    flow, next_url = app_state().oidc_flow, _next_url()
    draft_id = next_url.rpartition("/")[2]
    has_draft = next_url == url_for("console.sudo.show_draft", draft_id=draft_id)
    draft = read_draft(session, current_user, draft_id) if has_draft else None
    form = None if draft is None else find_sudo_form(draft.action)
    wants_link = link_rejected or request.args.get("with") == LoginMethod.LINK
    return render(
        "login/sudo.html",
        403 if link_rejected else 200,
        provider=flow.name
        if flow is not None and current_user.method is LoginMethod.OIDC and not wants_link
        else None,
        next_url=next_url,
        has_draft=has_draft,
        action_label=None if form is None else form.label,
        link_rejected=link_rejected,
    )


def _next_url() -> str:
    return safe_next_url(request.values.get(NEXT_FIELD)) or home_url()
