"""Browser logins of MCP and A2A clients: GET /oauth/authorize and its consent page.

A request is too long for the `next` parameter, so it waits in a cookie while the member signs in.
Once it is validated, it is saved as a draft. The consent form names only that draft, so the request
that is approved is always the one that was shown.
"""

from __future__ import annotations

from dataclasses import dataclass
from hashlib import sha256
from urllib.parse import parse_qsl, urlencode

from flask import Blueprint, redirect, render_template, request, url_for
from flask.typing import ResponseReturnValue
from sqlalchemy.orm import Session
from werkzeug import Response
from werkzeug.datastructures import MultiDict

from blueprints.api_common.auth import public, requires
from blueprints.console.access.scope_labels import describe_scope
from blueprints.console.common import cookies, current_user, permission_required, responses
from blueprints.console.common.forms import SAVED_FORM_FIELD, FormError
from blueprints.console.common.guard import check_host
from blueprints.console.common.sensitive_actions import SensitiveAction, Value
from blueprints.console.common.user import is_local_demo
from blueprints.console.login.device import NO_AGENT, load_agent_picker
from blueprints.oauth import authorization_code
from blueprints.oauth.authorization_code import InvalidAuthorizationRequest
from restante.auth.oauth import login_clients
from restante.auth.oauth.client_documents import fetch_client
from restante.auth.oauth.consent import LoginRequest, approve_login, deny_login, offer_scopes
from restante.auth.oauth.login_clients import allows_redirect
from restante.auth.oauth.redirect_uris import parse_redirect_uri
from restante.auth.oauth.refresh_tokens import FAMILY_LIFETIME
from restante.errors import NotFound
from restante.ids import Prefix, decode_id
from restante.members.drafts import Draft, read_draft, save_draft
from restante.members.sessions import resume_session
from restante.models.auth import OAuthClient
from restante.permissions.roles import Permission, role_allows
from restante.permissions.token_scopes import InvalidScope
from restante_server.extensions import app_state, run_transaction

blueprint = Blueprint("consent", __name__)

MAX_QUERY_LENGTH = 3_800
"""The request must fit into a cookie, for which browsers allow 4,096 bytes."""
_UNKNOWN_CLIENT = (
    "The client_id parameter is missing, repeated or unknown. The client's registration may have "
    "expired. Clear the client's saved login for this server, and connect again."
)
_NO_DOCUMENT = (
    "The client's metadata document is unavailable or invalid. Ask your server administrator to "
    "check the server log, or to register the client with restante client create."
)
_WRONG_REDIRECT = (
    "The redirect_uri parameter is missing, repeated or not one of the client's redirect URIs."
)
Parameters = MultiDict[str, str]


@dataclass(frozen=True, slots=True)
class _PendingLogin:
    """A validated request that waits for the member's decision."""

    draft_id: str
    parameters: Parameters
    request: LoginRequest


@blueprint.errorhandler(InvalidAuthorizationRequest)
def _render_invalid_request(error: InvalidAuthorizationRequest) -> ResponseReturnValue:
    url = error.response_url
    html = render_template(
        "console/login/consent_error.html",
        text=error.description,
        response_url=url,
        redirect_host=url and parse_redirect_uri(url.partition("?")[0]).authority,
    )
    return html, 400


@blueprint.get(authorization_code.PATH)
@requires(public("checks the client, then requires a signed-in tenant admin"))
def authorize() -> ResponseReturnValue:
    """Start a browser login (RFC 6749, section 4.1.1)."""
    check_host()
    query = urlencode(list(request.args.items(multi=True)))
    if len(query) > MAX_QUERY_LENGTH:
        raise InvalidAuthorizationRequest(
            f"The query string is longer than {MAX_QUERY_LENGTH:,} characters."
        )
    resume_url = url_for(".resume", request=_hash_query(query))
    sign_in = app_state().database.run(lambda session: _find_sign_in_url(session, resume_url))
    if sign_in is None:
        return _start()
    response = redirect(sign_in, 303)
    _save_waiting_queries(response, [*_read_waiting_queries().values(), query])
    return response


def _hash_query(query: str) -> str:
    return sha256(query.encode()).hexdigest()[:32]


def _read_waiting_queries() -> dict[str, str]:
    """Return the requests that wait for a sign-in in any of the browser's tabs, by their hashes."""
    cookie = cookies.read_cookie(cookies.AUTHORIZATION_COOKIE, max_length=MAX_QUERY_LENGTH)
    return {_hash_query(query): query for query in cookie.split("|")} if cookie else {}


def _save_waiting_queries(response: Response, queries: list[str]) -> None:
    """Keep as many of the newest requests as fit into the cookie."""
    while len(value := "|".join(queries)) > MAX_QUERY_LENGTH:
        queries = queries[1:]
    cookies.set_cookie(
        response, cookies.AUTHORIZATION_COOKIE, value, max_age=responses.NEXT_COOKIE_LIFETIME
    )


def _find_sign_in_url(session: Session, resume_url: str) -> str | None:
    """Return where the visitor must authenticate first, or None. Reject a hopeless request early."""
    if not login_clients.find_document_host(_get_single(request.args, "client_id")):
        _require_client(session, request.args)
    token = cookies.read_cookie(cookies.SESSION_COOKIE)
    login = None if token is None else resume_session(session, token, extend=False)
    if login is None:
        return responses.sign_in_url(resume_url)
    if role_allows(login.member.role, Permission.DEVICES_APPROVE) and not (
        login.in_sudo_mode or is_local_demo()
    ):
        return responses.url_with_next("console.sudo.new", resume_url)
    return None


@permission_required(Permission.DEVICES_APPROVE, own_transactions=True)
def _start() -> Response:
    client = _load_client(request.args)
    try:
        pending = _save_request(request.args, client)
    except InvalidAuthorizationRequest as error:
        # Anyone can create an unverified client, so an automatic redirect to its URIs would be an
        # open redirect (RFC 9700, section 4.11.2). The error page links to the client instead.
        if error.response_url is None or not client.is_verified:
            raise
        return redirect(error.response_url, 303)
    return run_transaction(lambda session: _render_consent(session, pending))


@blueprint.get("/consent")
@permission_required(Permission.DEVICES_APPROVE, own_transactions=True)
def resume() -> ResponseReturnValue:
    """Continue with the request that waited while the member signed in.

    An error is never redirected from here, because the sign-in form's CSP would block that.
    """
    waiting = _read_waiting_queries()
    query = waiting.pop(request.args.get("request", ""), None)
    if query is None:
        return _render_expired()
    parameters = _parse_query(query)
    pending = _save_request(parameters, _load_client(parameters))
    response = redirect(url_for(".show", draft_id=pending.draft_id), 303)
    _save_waiting_queries(response, list(waiting.values()))
    return response


@blueprint.get("/consent/<draft_id>")
@permission_required(Permission.DEVICES_APPROVE)
def show(session: Session, draft_id: str) -> ResponseReturnValue:
    """Ask the member to choose an agent, unless `agent` names the one that they just created."""
    pending = _load_request(session, draft_id)
    return _render_expired() if pending is None else _render_consent(session, pending)


@blueprint.post("/consent/<draft_id>")
@permission_required(
    Permission.DEVICES_APPROVE,
    sudo=SensitiveAction(
        "Review agent login",
        [Value("scope", "Selected scopes")],
        hidden=["agent", "decision", "named", "after"],
    ),
)
def decide(session: Session, draft_id: str) -> ResponseReturnValue:
    """Send the member's decision to the client. Without a decision, show the next step."""
    pending, decision = _load_request(session, draft_id), request.form.get("decision")
    if pending is None:
        return _render_expired()
    if SAVED_FORM_FIELD in request.form:
        # The page that confirmed the member's identity did not show the client.
        return _render_consent(session, pending)
    if decision == "deny":
        deny_login(session, current_user.admin, pending.request)
        approval = None
    elif decision == "approve":
        try:
            approval = approve_login(
                session,
                current_user.admin,
                pending.request,
                member_id=current_user.member.id,
                principal_id=_chosen_agent_id(),
                scopes=request.form.getlist("scope"),
            )
        except NotFound:
            return _render_consent(session, pending, error=NO_AGENT)
        except InvalidScope as error:
            return _render_consent(session, pending, error=error.detail)
    else:
        return _render_consent(session, pending)
    parameters, client = pending.parameters, pending.request.client
    url = authorization_code.build_authorization_response(session, parameters, client, approval)
    return redirect(url, 303)


def _load_client(parameters: Parameters) -> OAuthClient:
    """Find the request's client. If it has a metadata document, fetch and store that first."""
    client_id, document = _get_single(parameters, "client_id"), None
    tenant_id = current_user.admin.tenant_id
    app_state().database.run(lambda session: login_clients.limit_logins(session, tenant_id))
    if login_clients.find_document_host(client_id):
        document = fetch_client(app_state().egress, client_id)
        if document is None:
            raise InvalidAuthorizationRequest(_NO_DOCUMENT)

    def load(session: Session) -> OAuthClient:
        if document is not None:
            login_clients.save_document(session, document)
        login_clients.keep_opened_client(session, client_id, tenant_id)
        return _require_client(session, parameters)

    return app_state().database.run(load)


def _save_request(parameters: Parameters, client: OAuthClient) -> _PendingLogin:
    """Validate a client's request and save it as a draft."""
    login = authorization_code.read_authorization_request(parameters, client)
    query = urlencode(list(parameters.items(multi=True)))
    draft = Draft(authorization_code.PATH, None, (("query", query),))
    draft_id = app_state().database.run(lambda s: save_draft(s, current_user.member, draft))
    return _PendingLogin(draft_id, parameters, login)


def _load_request(session: Session, draft_id: str) -> _PendingLogin | None:
    draft = read_draft(session, current_user, draft_id)
    if draft is None or draft.action != authorization_code.PATH:
        return None
    parameters = _parse_query(dict(draft.fields)["query"])
    client = _require_client(session, parameters)
    login = authorization_code.read_authorization_request(parameters, client)
    return _PendingLogin(draft_id, parameters, login)


def _require_client(session: Session, parameters: Parameters) -> OAuthClient:
    """Return the request's client.

    Raises:
        InvalidAuthorizationRequest: The client is unknown, or the redirect URI is not its own.
    """
    client = login_clients.find_login_client(session, _get_single(parameters, "client_id"))
    if client is None:
        raise InvalidAuthorizationRequest(_UNKNOWN_CLIENT)
    if not allows_redirect(client, _get_single(parameters, "redirect_uri")):
        raise InvalidAuthorizationRequest(_WRONG_REDIRECT)
    return client


def _get_single(parameters: Parameters, name: str) -> str:
    values = parameters.getlist(name)
    return values[0] if len(values) == 1 else ""


def _parse_query(query: str) -> Parameters:
    return MultiDict(parse_qsl(query, keep_blank_values=True))


def _chosen_agent_id() -> bytes:
    return decode_id(Prefix.AGENT, request.values.get("agent", "")) or bytes(16)


def _render_consent(
    session: Session, pending: _PendingLogin, *, error: str | None = None
) -> Response:
    """Render the agent picker, or the chosen agent's scopes."""
    admin, login, offer = current_user.admin, pending.request, None
    # The query string of /oauth/authorize belongs to the client, which must not choose the agent.
    if request.path != authorization_code.PATH and request.values.get("agent"):
        try:
            offer = offer_scopes(session, admin, login, _chosen_agent_id())
        except NotFound:
            error = NO_AGENT
    if offer is None:
        template = "console/login/consent_agent.html"
        step = load_agent_picker(session, admin.tenant_id)
    else:
        has_chosen = error or request.form.get("decision") == "approve"
        selected = request.form.getlist("scope") if has_chosen else list(map(str, offer.suggested))
        scopes = list(map(describe_scope, offer.scopes))
        template = "console/login/consent_scopes.html"
        step = {"offer": offer, "scopes": scopes, "selected": selected}
    target = parse_redirect_uri(login.redirect_uri)
    response = responses.render_form(
        template,
        action=url_for("console.consent.decide", draft_id=pending.draft_id),
        login=login,
        client_host=login_clients.find_document_host(login.client.client_id),
        target=target,
        login_lifetime=FAMILY_LIFETIME,
        error=FormError(error) if error else None,
        **step,
    )
    return responses.allow_form_redirect(response, target.scheme)


def _render_expired() -> ResponseReturnValue:
    html = render_template(
        "console/error.html",
        title="Login request not found",
        text="The request has expired. Start the login again in your client.",
    )
    return html, 404
