"""Sign-in with a passkey or a one-time link, sign-out, and the choice between tenants."""

from __future__ import annotations

from flask import Blueprint, jsonify, redirect, render_template, request, url_for
from flask.typing import ResponseReturnValue
from sqlalchemy.orm import Session
from werkzeug import Response

from blueprints.api_common.auth import public, requires
from blueprints.console.common import cookies, current_user, login_required, responses
from blueprints.console.common.guard import check_public_request
from blueprints.console.common.submissions import Submission
from blueprints.console.common.user import anonymous_origin
from blueprints.console.login import passkey_forms
from blueprints.console.login.sudo import parse_draft_url
from restante.members import links
from restante.members.oidc_users import list_other_members, switch_to_member
from restante.members.passkeys import PasskeyFailure
from restante.members.sessions import end_session, resume_session
from restante_server.extensions import app_state, run_transaction

blueprint = Blueprint("sign_in", __name__)

_GONE = {links.LinkRejectionReason.SPENT, links.LinkRejectionReason.EXPIRED}


@blueprint.get("/sign-in")
@requires(public("offers the ways to sign in"))
def index() -> Response:
    """Show the ways to sign in. If another tab has signed in meanwhile, go on to `next`."""
    check_public_request(None)
    token = cookies.read_cookie(cookies.SESSION_COOKIE)
    next_url = responses.safe_next_url(request.args.get(responses.NEXT_FIELD))
    if token and next_url and run_transaction(lambda s: resume_session(s, token, extend=False)):
        return redirect(next_url, 303)
    return _render_options()


@blueprint.post("/sign-in/passkey/options")
@requires(public("a challenge names no member and is not stored"))
def start_passkey() -> Response:
    """Return the options with which the browser asks for any of its passkeys for this server."""
    visitor = cookies.read_cookie(cookies.VISITOR_COOKIE)
    check_public_request(visitor)
    party = passkey_forms.require_relying_party()
    options = run_transaction(lambda s: party.start_authentication(s, None, visitor or ""))
    return jsonify(options)


@blueprint.post("/sign-in")
@requires(public("the passkey is the credential"))
def create_with_passkey() -> ResponseReturnValue:
    """Verify a passkey and start a session for its member."""
    check_public_request(cookies.read_cookie(cookies.VISITOR_COOKIE))
    party = passkey_forms.require_relying_party()
    response = passkey_forms.read_response(cookies.VISITOR_COOKIE)
    origin, old_token = anonymous_origin(), cookies.read_cookie(cookies.SESSION_COOKIE)
    user_agent = request.headers.get("User-Agent")

    def use_passkey(session: Session) -> Response:
        result = party.sign_in(
            session, response, audit=origin, user_agent=user_agent, replaces=old_token
        )
        if isinstance(result, PasskeyFailure):
            return _render_options(status=403, error=passkey_forms.FAILURE_MESSAGES[result])
        return _enter(result, responses.url_after_sign_in())

    return Submission().run_once(use_passkey)


def _render_options(*, status: int = 200, error: str | None = None) -> Response:
    state, visitor = app_state(), None
    flow = state.oidc_flow
    next_url = responses.safe_next_url(request.values.get(responses.NEXT_FIELD))
    if flow is not None or state.relying_party is not None:
        visitor = cookies.get_visitor_token()
    response = responses.render_for_visitor(
        "console/login/sign_in.html",
        status,
        visitor=visitor,
        provider=flow and flow.name,
        next_url=next_url,
        resumes_form=next_url is not None and parse_draft_url(next_url) is not None,
        error=error,
    )
    if next_url is not None:
        cookies.set_cookie(
            response, cookies.NEXT_COOKIE, next_url, max_age=responses.NEXT_COOKIE_LIFETIME
        )
    return response


def _enter(token: str, next_url: str) -> Response:
    """Redirect with the session's cookie. The visitor cookie stays, because other tabs need it."""
    response = redirect(next_url, 303)
    cookies.set_cookie(response, cookies.SESSION_COOKIE, token)
    cookies.delete_cookie(response, cookies.NEXT_COOKIE)
    return response


@blueprint.get("/sign-in/<secret>")
@requires(public("the link is the credential"))
def confirm(secret: str) -> ResponseReturnValue:
    """Show which member a link signs in. Mail scanners open links, so a GET does not use it up."""
    check_public_request(None)

    def render_link(session: Session) -> ResponseReturnValue:
        member = links.inspect_link(session, secret)
        if isinstance(member, links.LinkRejected):
            return _render_invalid_link(member)
        visitor = cookies.get_visitor_token()
        return responses.render_for_visitor(
            "console/login/link_confirm.html",
            member=member,
            is_recovery=links.is_recovery_link(session, secret),
            visitor=visitor,
        )

    return run_transaction(render_link)


@blueprint.post("/sign-in/<secret>")
@requires(public("the link is the credential"))
def create(secret: str) -> ResponseReturnValue:
    """Use the link and start a session. The session id is always new, to prevent session fixation."""
    check_public_request(cookies.read_cookie(cookies.VISITOR_COOKIE))
    origin, old_token = anonymous_origin(), cookies.read_cookie(cookies.SESSION_COOKIE)
    user_agent = request.headers.get("User-Agent")

    def use_link(session: Session) -> ResponseReturnValue:
        token = links.sign_in_by_link(
            session, secret, audit=origin, user_agent=user_agent, replaces=old_token
        )
        if isinstance(token, links.LinkRejected):
            return _render_invalid_link(token)
        login = resume_session(session, token, extend=False)
        next_url = responses.url_after_sign_in()
        if login:
            next_url = passkey_forms.url_after_link(session, login, next_url)
        return _enter(token, next_url)

    return Submission().run_once(use_link)


@blueprint.post("/sign-out")
@login_required
def sign_out(session: Session) -> Response:
    """End the session on the server and delete its cookie."""
    end_session(
        session, cookies.read_cookie(cookies.SESSION_COOKIE) or "", audit=current_user.origin
    )
    response = redirect(url_for(".signed_out"), 303)
    response.headers["Clear-Site-Data"] = '"cache"'
    cookies.delete_cookie(response, cookies.SESSION_COOKIE)
    return response


@blueprint.get("/signed-out")
@requires(public("confirms the sign-out"))
def signed_out() -> str:
    """Confirm the sign-out, and link to the identity provider's sign-out page if it has one."""
    check_public_request(None)
    flow = app_state().oidc_flow
    return render_template(
        "console/login/signed_out.html",
        provider=flow and flow.name,
        provider_sign_out_url=flow and flow.sign_out_url,
    )


def _render_invalid_link(failure: links.LinkRejected) -> ResponseReturnValue:
    if failure.reason is links.LinkRejectionReason.NEEDS_PROVIDER:
        return redirect(url_for(".index"), 303)
    html = render_template("console/login/link_error.html", reason=failure.reason)
    if failure.reason is links.LinkRejectionReason.DISABLED:
        return html, 403
    return html, 410 if failure.reason in _GONE else 404


@blueprint.get("/sign-in/which")
@login_required
def choose_tenant(session: Session) -> str:
    """List the tenants in which the signed-in person is a member."""
    return render_template(
        "console/login/select_tenant.html",
        others=list_other_members(session, current_user),
        next_url=responses.url_after_sign_in(),
    )


@blueprint.post("/sign-in/which")
@login_required
def switch_tenant(session: Session) -> Response:
    """End this session and start one as the chosen member."""
    token = switch_to_member(
        session, current_user, request.form.get("member", ""), audit=current_user.origin
    )
    response = redirect(responses.url_after_sign_in(), 303)
    cookies.set_cookie(response, cookies.SESSION_COOKIE, token)
    cookies.delete_cookie(response, cookies.NEXT_COOKIE)
    return response
