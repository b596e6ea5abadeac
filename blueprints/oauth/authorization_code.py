"""The authorization code grant (RFC 6749, section 4.1), with PKCE (RFC 7636) and `iss` (RFC 9207).

The console's `consent` module serves GET /oauth/authorize. It uses `read_authorization_request`
and `build_authorization_response` for the parts that the protocol defines.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Any

from authlib.oauth2 import OAuth2Error
from authlib.oauth2.rfc6749 import InvalidGrantError, InvalidRequestError, JsonResponse
from authlib.oauth2.rfc6749.grants import AuthorizationCodeGrant
from authlib.oauth2.rfc7636 import CodeChallenge
from authlib.oauth2.rfc9207 import IssuerParameter
from flask import Response, g, request
from sqlalchemy.orm import Session
from werkzeug.datastructures import MultiDict

from blueprints.oauth import server
from blueprints.oauth.browser_clients import BrowserClient
from blueprints.oauth.clients import ALL_AUTH_METHODS, build_attempt
from blueprints.oauth.token import IssueTokenMixin
from restante.auth.audiences import InvalidTarget, check_login_audience, choose_login_audience
from restante.auth.oauth import authorization_codes
from restante.auth.oauth.consent import Approval, LoginRequest
from restante.auth.oauth.device_flow import validate_login_scopes
from restante.models.auth import AuthorizationCode, OAuthClient
from restante.permissions.token_scopes import InvalidScope, drop_foreign_scopes, split_scopes
from restante_server.extensions import app_state

PATH = "/oauth/authorize"
CHALLENGE_METHOD = "S256"
_S256_CHALLENGE = re.compile(r"[A-Za-z0-9_-]{43}")
_INVALID_CODE_MESSAGE = (
    "The authorization code is invalid, expired or already used, or it was issued for another "
    "client, redirect URI or code verifier. Start a new login."
)


@dataclass(frozen=True, slots=True)
class _Code:
    """An authorization code as authlib sees it."""

    stored: AuthorizationCode
    code_challenge: str
    code_challenge_method: str = CHALLENGE_METHOD

    def get_redirect_uri(self) -> str:
        return self.stored.redirect_uri


class _Grant(IssueTokenMixin, AuthorizationCodeGrant[Any, Any, Any]):
    TOKEN_ENDPOINT_AUTH_METHODS = ALL_AUTH_METHODS

    def validate_authorization_request_payload(self, redirect_uri: str) -> None:
        payload = self.request.payload
        try:
            self.audience = choose_login_audience(
                payload.datalist.get("resource", ()), issuer=app_state().settings.public_url
            )
            names = drop_foreign_scopes(split_scopes(payload.scope))
            self.request.scope = validate_login_scopes(" ".join(names)) or ""
        except (InvalidScope, InvalidTarget) as error:
            raise server.to_oauth_error(error) from None

    def generate_authorization_code(self) -> str:
        return authorization_codes.generate_code()

    def save_authorization_code(self, code: str, request: Any) -> None:
        challenge = request.payload.data["code_challenge"]
        authorization_codes.save_code(
            server.current_session(), code, request.user, code_challenge=challenge
        )

    def query_authorization_code(self, code: str, client: Any) -> _Code:
        stored = authorization_codes.lock_code(
            server.current_session(),
            code,
            client=client.name,
            redirect_uri=self.request.payload.redirect_uri,
            audit=build_attempt().audit,
        )
        if stored is None:
            raise InvalidGrantError(_INVALID_CODE_MESSAGE)
        return _Code(stored, stored.code_challenge)

    def create_token_response(self) -> JsonResponse:
        """Redeem the code, which has passed the checks of authlib and its PKCE extension."""
        stored: AuthorizationCode = self.request.authorization_code.stored
        check_login_audience(server.read_resource(), stored.audience)
        login = authorization_codes.redeem_code(
            server.current_session(),
            stored,
            user_agent=request.headers.get("User-Agent"),
            audit=build_attempt().audit,
        )
        if login is None:
            raise InvalidGrantError(_INVALID_CODE_MESSAGE)
        self.grant_login(login)
        return JsonResponse(self.generate_token(), headers=self.TOKEN_RESPONSE_HEADER)


class _RequiredPkce(CodeChallenge):
    """PKCE for every request, and only with S256."""

    def validate_code_challenge(self, grant: Any, redirect_uri: str) -> None:
        data = grant.request.payload.data
        is_s256 = data.get("code_challenge_method") == CHALLENGE_METHOD
        if not is_s256 or not _S256_CHALLENGE.fullmatch(data.get("code_challenge", "")):
            raise InvalidRequestError(
                "PKCE is required. Send code_challenge_method=S256 and a code_challenge of 43 "
                "base64url characters."
            )

    def validate_code_verifier(self, grant: Any, result: object) -> None:
        try:
            super().validate_code_verifier(grant, result)
        except OAuth2Error:
            agent = grant.request.authorization_code.stored.principal_id
            audit = build_attempt().audit
            authorization_codes.record_code_denial(
                server.current_session(), agent, "wrong code verifier", audit=audit
            )
            raise InvalidGrantError(_INVALID_CODE_MESSAGE) from None


class _Issuer(IssuerParameter):
    def get_issuer(self) -> str:
        return app_state().settings.public_url


server.server.register_grant(_Grant, [_RequiredPkce()])
server.server.register_extension(_Issuer())


class InvalidAuthorizationRequest(Exception):
    """An authorization request is invalid.

    Attributes:
        description: What is wrong with the request.
        response_url: The URL that tells the client about the error. It is None if the request has
            no valid redirect URI.
    """

    def __init__(self, description: str, response_url: str | None = None) -> None:
        super().__init__(description)
        self.description = description
        self.response_url = response_url


def read_authorization_request(
    parameters: MultiDict[str, str], client: OAuthClient
) -> LoginRequest:
    """Validate a client's authorization request. Raises InvalidAuthorizationRequest."""
    grant = _validate(parameters, client)
    return LoginRequest(client, grant.redirect_uri, grant.request.scope.split(), grant.audience)


def build_authorization_response(
    session: Session,
    parameters: MultiDict[str, str],
    client: OAuthClient,
    approval: Approval | None,
) -> str:
    """Return the URL that gives the client a new code, or `access_denied` without an approval."""
    g.session = session
    grant = _validate(parameters, client)
    response: Response = server.server.create_authorization_response(grant.request, approval, grant)
    return response.headers["Location"]


def _validate(parameters: MultiDict[str, str], client: OAuthClient) -> Any:
    g.browser_client = BrowserClient(client)
    oauth_request = server.AuthorizationRequest(parameters)
    try:
        # Authlib reports errors to the client only if there is a user. Our callers ensure that.
        return server.server.get_consent_grant(oauth_request, end_user=True)
    except OAuth2Error as error:
        url = None
        if error.redirect_uri:
            url = server.server.handle_error_response(oauth_request, error).headers["Location"]
        description = error.description or "The request is invalid."
        raise InvalidAuthorizationRequest(description, url) from None
