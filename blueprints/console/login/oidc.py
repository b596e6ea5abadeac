"""Sign-in through an OpenID Connect provider.

Sign-in starts with a form, so that another site cannot trigger it. The form leads to a page that
redirects by itself, because browsers apply the CSP's `form-action` to a form's redirects and a
provider may use many hosts.
"""

from __future__ import annotations

from flask import Blueprint, redirect, request, url_for
from werkzeug import Response
from werkzeug.exceptions import MethodNotAllowed, NotFound

from blueprints.api_common.auth import public, requires
from blueprints.console.common import cookies, responses
from blueprints.console.common.guard import check_host, check_public_request
from blueprints.console.common.responses import ErrorPage
from blueprints.console.common.user import anonymous_origin
from restante.members import oidc_users
from restante.members.oidc_flow import AuthorizationResponse, BrowserRequest, OidcFlow
from restante.members.oidc_state import InvalidState
from restante.members.oidc_users import OidcFailure, UnknownUserReason
from restante_server.extensions import app_state
from restante_server.fairness.scheduler import release_permit

blueprint = Blueprint("oidc", __name__)

_ASK_ADMIN = "Ask a tenant admin or your server administrator"
_UNKNOWN_USER = "You do not have access"
_START_AGAIN = "Try again, and complete the sign-in in this browser."


@blueprint.post("/sign-in/oidc")
@requires(public("begins a sign-in at the identity provider"))
def start() -> Response:
    """Redirect to the provider. With the field `another`, ask it to offer a different account."""
    flow = _require_provider()
    check_public_request(cookies.read_cookie(cookies.VISITOR_COOKIE))
    another = bool(request.form.get("another"))
    return redirect_to_provider(flow, next_url=responses.url_after_sign_in(), another=another)


@blueprint.get("/sign-in/oidc/return")
@requires(public("the provider sends the browser back here"))
def callback() -> Response:
    """Complete the sign-in with a new session cookie, or show why it failed."""
    flow = _require_provider()
    check_host()
    if request.method == "HEAD":  # A HEAD request must not use up the authorization code.
        raise MethodNotAllowed(["GET"])
    visit = _build_visit(cookies.read_cookie(cookies.VISITOR_COOKIE))
    params = [request.args.getlist(name) for name in ("state", "code", "error", "iss")]
    is_valid = all(len(values) <= 1 for values in params)  # RFC 6749, section 3.1
    state, code, error, issuer = (values[0] if values and is_valid else None for values in params)
    result = flow.finish(visit, AuthorizationResponse(state or "", code, error, issuer))
    if isinstance(result, oidc_users.LoginFailed):
        return _render_failure(result, flow)
    chooser_url = url_for("console.sign_in.choose_tenant")
    response = redirect(chooser_url if result.has_multiple_members else result.return_path, 303)
    cookies.set_cookie(response, cookies.SESSION_COOKIE, result.token)
    if result.has_multiple_members:  # Another tab may have changed this cookie.
        cookies.set_cookie(
            response,
            cookies.NEXT_COOKIE,
            result.return_path,
            max_age=responses.NEXT_COOKIE_LIFETIME,
        )
    else:
        cookies.delete_cookie(response, cookies.NEXT_COOKIE)
    return response


def redirect_to_provider(
    flow: OidcFlow, *, next_url: str, another: bool = False, reauthenticate: bool = False
) -> Response:
    """Return a page that redirects to the provider, or an error page if that is not possible."""
    visitor = cookies.get_visitor_token()
    release_permit()  # Another request may be waiting for the provider's metadata already.
    url = flow.start(
        _build_visit(visitor), return_path=next_url, switch_account=another, sudo=reauthenticate
    )
    if isinstance(url, oidc_users.LoginFailed):
        return _render_failure(url, flow)
    return responses.render_for_visitor(
        "console/login/oidc_redirect.html", visitor=visitor, provider=flow.name, url=url
    )


def _render_failure(failure: oidc_users.LoginFailed, flow: OidcFlow) -> Response:
    """Show why the sign-in failed, without revealing anything about tenants or other members."""
    page = _FAILURE_PAGES[failure.reason]
    is_about_account = failure.reason in _ACCOUNT_FAILURES
    visitor = cookies.get_visitor_token()
    response = responses.render_for_visitor(
        "console/login/oidc_error.html",
        page.status,
        title=page.title,
        text=page.text,
        email=failure.email if is_about_account else None,
        provider=flow.name,
        another=is_about_account,
        visitor=visitor,
        sudo_url=failure.sudo_return_path
        and responses.url_with_next("console.sudo.new", failure.sudo_return_path),
    )
    if failure.reason is OidcFailure.PROVIDER:
        response.headers["Retry-After"] = "10"
    return response


def _build_visit(visitor: str | None) -> BrowserRequest:
    return BrowserRequest(
        audit=anonymous_origin(),
        browser=visitor,
        session_token=cookies.read_cookie(cookies.SESSION_COOKIE),
        user_agent=request.headers.get("User-Agent"),
    )


def _require_provider() -> OidcFlow:
    flow = app_state().oidc_flow
    if flow is None:
        raise NotFound
    return flow


_ACCOUNT_FAILURES = (*UnknownUserReason, OidcFailure.REQUIRED_CLAIM)
"""The failures whose page shows the email address and offers to use another account."""

_FAILURE_PAGES: dict[oidc_users.LoginFailureReason, ErrorPage] = {
    InvalidState.EXPIRED: ErrorPage(
        400,
        "This sign-in request is no longer valid",
        f"The request is unknown, already used or more than 10 minutes old. {_START_AGAIN}",
    ),
    InvalidState.OTHER_BROWSER: ErrorPage(
        400, "This sign-in was started in another browser", _START_AGAIN
    ),
    UnknownUserReason.UNKNOWN: ErrorPage(
        403, _UNKNOWN_USER, f"{_ASK_ADMIN} to invite this email address."
    ),
    UnknownUserReason.TAKEN: ErrorPage(
        403,
        _UNKNOWN_USER,
        "This email address is linked to a different account at the identity provider. Ask your "
        "server administrator to unlink that account by running restante member unbind.",
    ),
    UnknownUserReason.NO_GROUP: ErrorPage(
        403,
        _UNKNOWN_USER,
        "You are not in a group that has access to Restante. Ask your identity provider's "
        "administrator to add you to such a group.",
    ),
    UnknownUserReason.TOO_MANY_GROUPS: ErrorPage(
        403,
        "The identity provider did not send your groups",
        "You are in more groups than the identity provider can list. Ask your server administrator "
        "to check the server log.",
    ),
    OidcFailure.REQUIRED_CLAIM: ErrorPage(
        403,
        _UNKNOWN_USER,
        "This account is not allowed to use Restante. Sign in with your organization's account.",
    ),
    UnknownUserReason.UNVERIFIED: ErrorPage(
        403,
        "Your email address is not verified",
        "Verify your email address with the identity provider, then sign in again. If it is "
        "already verified, ask your server administrator to check the server log.",
    ),
    UnknownUserReason.NO_EMAIL: ErrorPage(
        403,
        "The identity provider did not send an email address",
        "Restante identifies members by email address. Ask your server administrator to check "
        "the identity provider's settings.",
    ),
    UnknownUserReason.DISABLED: ErrorPage(
        403,
        "Your account is disabled",
        f"{_ASK_ADMIN} to enable it. If the whole tenant is suspended, ask your server administrator.",
    ),
    OidcFailure.DENIED: ErrorPage(
        403,
        "The identity provider denied the sign-in",
        "Try again, or ask your identity provider's administrator for access.",
    ),
    OidcFailure.PROVIDER: ErrorPage(
        502,
        "The identity provider is unavailable",
        "Try again in a moment. If the problem continues, ask your server administrator to check "
        "the server log and run restante doctor.",
    ),
    OidcFailure.TOKEN: ErrorPage(
        400,
        "The identity provider's response is invalid",
        "Try again. If the problem continues, ask your server administrator to check the audit log.",
    ),
    OidcFailure.SESSION_OVER: ErrorPage(400, "Your session has expired", "Sign in again."),
    OidcFailure.OTHER_PERSON: ErrorPage(
        403,
        "You signed in with a different account",
        "Confirm your identity with the account that started this session. "
        "Nothing was changed, and you are still signed in.",
    ),
    OidcFailure.NOT_REAUTHENTICATED: ErrorPage(
        403,
        "Your identity was not confirmed",
        "The identity provider did not ask you to sign in again. Sign out of the identity "
        "provider and try again, or confirm with a sign-in link.",
    ),
    OidcFailure.NO_AUTH_TIME: ErrorPage(
        403,
        "Your identity was not confirmed",
        "The identity provider did not say when you last signed in. Confirm with a sign-in link, "
        "or ask your server administrator to set RESTANTE_OIDC_TRUST_SIGN_IN=on.",
    ),
}
