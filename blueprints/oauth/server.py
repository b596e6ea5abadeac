"""Connect authlib's authorization server to Restante's clients, errors and transactions.

Each request runs in one transaction. OAuth errors are returned as responses instead of raised, so
the transaction still commits: it counts the failure, writes the audit entry, and revokes the token
family if a refresh token was stolen.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from authlib.integrations.flask_oauth2 import AuthorizationServer
from authlib.oauth2 import OAuth2Error, rfc6749
from authlib.oauth2.rfc6749.requests import BasicOAuth2Payload, OAuth2Payload
from flask import Response, g, request
from sqlalchemy.orm import Session
from werkzeug.datastructures import MultiDict

from blueprints.oauth import browser_clients, clients
from restante.audit.entries import Action
from restante.auth import denials, refusals
from restante.auth.audiences import InvalidTarget, parse_resource
from restante.auth.oauth.login_clients import find_login_client
from restante.auth.oauth.refresh_tokens import AgentDisabled
from restante.errors import RateLimited, TenantSuspended
from restante.models.auth import Audience
from restante.notifications.presence import Refusal
from restante.permissions.token_scopes import InvalidScope
from restante_server.extensions import app_state

TOKEN_PATH = "/oauth/token"
AUTHENTICATION_FAILED = (
    "Client authentication failed. Check the client ID and credentials. /llms.txt shows a token "
    "request with a client secret."
)


AuthlibRequest = rfc6749.OAuth2Request[clients.AuthlibClient, Any]


class _Request(AuthlibRequest):
    """The current request as authlib sees it, with a URL built from the configured public URL.

    The Host header cannot be trusted, and behind a proxy the scheme is not the one the caller used.
    """

    def __init__(self) -> None:
        uri = app_state().settings.public_url + request.path
        super().__init__(request.method, uri, headers=request.headers)
        self.payload = BasicOAuth2Payload(request.form)

    @property
    def form(self) -> Any:
        return request.form


class _QueryPayload(OAuth2Payload):
    def __init__(self, parameters: MultiDict[str, str]) -> None:
        self._parameters = parameters

    @property
    def data(self) -> dict[str, str]:
        return self._parameters.to_dict()

    @property
    def datalist(self) -> dict[str, list[str]]:
        return self._parameters.to_dict(flat=False)


class AuthorizationRequest(AuthlibRequest):
    """An authorization request, whose parameters may have come with an earlier HTTP request."""

    def __init__(self, parameters: MultiDict[str, str]) -> None:
        super().__init__("GET", app_state().settings.public_url + request.path)
        self.payload = _QueryPayload(parameters)


class InvalidTargetError(OAuth2Error):
    """The `resource` parameter is invalid (RFC 8707, section 2)."""

    error = "invalid_target"


class _Server(AuthorizationServer[clients.AuthlibClient, Any]):
    @property
    def grant_types(self) -> list[str]:
        """The grant types that the token endpoint supports."""
        return [grant.GRANT_TYPE for grant, _ in self._token_grants]

    def create_oauth2_request(self, oauth_request: object) -> Any:
        return oauth_request or _Request()

    def query_client(self, client_id: str) -> clients.AuthlibClient | None:
        """Return the client of the current authorization request, which is loaded in advance."""
        client: clients.AuthlibClient = g.browser_client
        return client if client.name == client_id else None

    def authenticate_client(
        self, oauth_request: AuthlibRequest, methods: Sequence[str], endpoint: str = "token"
    ) -> clients.AuthlibClient:
        """Authenticate the client. Unknown clients and wrong or missing credentials get one error."""
        issuer = app_state().settings.public_url
        session, credentials = current_session(), clients.read_credentials()
        audiences = (issuer, issuer + TOKEN_PATH)
        known = find_login_client(session, credentials.claimed_id or "")
        client = None
        if known is None:
            client = clients.verify_credentials(
                session, credentials, methods=methods, audiences=audiences
            )
        # The endpoints and grants that exclude public clients are only for agents and services.
        elif clients.ClientAuthMethod.NONE in methods:
            audiences_here = (*audiences, oauth_request.uri)
            client = browser_clients.authenticate(session, known, oauth_request, audiences_here)
        if client is None:
            raise rfc6749.InvalidClientError(AUTHENTICATION_FAILED, status_code=401)
        oauth_request.client = client
        return client

    def get_token_grant(self, oauth_request: AuthlibRequest) -> Any:
        supported = self.grant_types
        if oauth_request.payload.grant_type not in supported:
            error = rfc6749.UnsupportedGrantTypeError(oauth_request.payload.grant_type)
            error.description = (
                f"The grant type is not supported. Use one of: {', '.join(supported)}."
            )
            raise error
        return super().get_token_grant(oauth_request)

    def handle_error_response(self, oauth_request: AuthlibRequest, error: OAuth2Error) -> Response:
        if error.redirect_uri:
            return super().handle_error_response(oauth_request, error)
        return _handle_oauth_error(error)


def to_oauth_error(error: InvalidScope | InvalidTarget) -> OAuth2Error:
    """Convert an error of the engine to its equivalent in authlib."""
    kind = rfc6749.InvalidScopeError if isinstance(error, InvalidScope) else InvalidTargetError
    return kind(error.detail)


def current_session() -> Session:
    """Return the session of the current request's transaction."""
    session: Session = g.session
    return session


def read_resource() -> Audience | None:
    """Return the audience that the form's `resource` names, or None. Raises InvalidTarget."""
    return parse_resource(request.form.get("resource"), issuer=app_state().settings.public_url)


def handle_oauth_request(work: Callable[[], Response], *required: str) -> Response:
    """Validate the form and its `required` parameters, then run `work` in one transaction."""
    if request.method != "POST":
        return clients.reject_method()
    if description := clients.find_form_error(*required):
        return clients.oauth_error("invalid_request", description)
    attempt = clients.build_attempt()
    if attempt.client and "client_assertion" in request.form:
        browser_clients.refresh_keys(attempt.client)

    def run(session: Session) -> Response:
        g.session = session
        try:
            return work()
        except AgentDisabled:
            text = "The agent is disabled. This login works again when a tenant admin enables it."
            response = _handle_oauth_error(rfc6749.InvalidGrantError(text))
            response.headers["Retry-After"] = "60"  # Tells the SDK to keep the login.
            return response
        except (InvalidScope, InvalidTarget) as error:
            return _handle_oauth_error(to_oauth_error(error))
        except RateLimited as error:
            return clients.render_rate_limit(error)

    try:
        return app_state().database.run(run, delivery=True)
    except TenantSuspended as error:
        if (client := error.bearer) is not None:
            reason = "the tenant is suspended"
            denial = denials.DeniedRequest(
                attempt.audit, client, client, reason, Action.TOKEN_REFUSE
            )
            app_state().denials.record(denial)
        return clients.oauth_error(
            "invalid_client", error.detail, 401, WWW_Authenticate=clients.BASIC_CHALLENGE
        )


def _handle_oauth_error(error: OAuth2Error) -> Response:
    """Convert an OAuth error to a response, counting and auditing it as its type requires."""
    session, attempt = current_session(), clients.build_attempt()
    text = error.description or "The server rejected the request."
    if request.path == TOKEN_PATH and (refusal := _find_refusal(session, error.error, text)):
        app_state().presence.record_refusal(refusal)
    if error.error == "invalid_client":
        denials.record_token_denial(
            session, attempt.client, denials.WRONG_CREDENTIALS, audit=attempt.audit
        )
        if clients.read_credentials().method is not clients.ClientAuthMethod.NONE:
            denials.count_wrong_secret(session, attempt)
        return clients.oauth_error(error.error, text, 401, WWW_Authenticate=clients.BASIC_CHALLENGE)
    if error.error == "invalid_grant":
        denials.count_invalid_grant(session, attempt)
    elif error.error in ("invalid_scope", "invalid_target", "unauthorized_client"):
        denials.record_token_denial(session, attempt.client, error.error, audit=attempt.audit)
    return clients.oauth_error(error.error or "invalid_request", text, error.status_code)


def _find_refusal(session: Session, code: str | None, description: str) -> Refusal | None:
    """Return what the console should say about a failed token request, if anything."""
    credentials, form = clients.read_credentials(), request.form
    client_id = credentials.claimed_id or ""
    secret = credentials.basic.client_secret if credentials.basic else credentials.form_secret
    match form.get("grant_type"), code:
        case "client_credentials", "invalid_client" if secret:
            return refusals.explain_secret(session, client_id, secret)
        case "client_credentials", "invalid_client" if credentials.assertion:
            return refusals.explain_assertion(session, client_id, credentials.assertion)
        case "client_credentials", "invalid_scope":  # The client has authenticated by now.
            return refusals.explain_invalid_scope(client_id, form.get("scope", ""), description)
        case "refresh_token", "invalid_grant":
            return refusals.explain_refresh_token(session, form.get("refresh_token", ""))
    return None


def _skip_saving_token(token: dict[str, Any], request: AuthlibRequest) -> None:
    """Do nothing. Access tokens are not stored: each request checks them against their principal."""


server = _Server(save_token=_skip_saving_token)
