"""POST /oauth/token (RFC 6749, section 3.2)."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from authlib.oauth2 import OAuth2Error
from authlib.oauth2.rfc6749 import AccessDeniedError, InvalidGrantError, InvalidScopeError
from authlib.oauth2.rfc6749.grants import ClientCredentialsGrant, RefreshTokenGrant
from authlib.oauth2.rfc8628 import (
    AuthorizationPendingError,
    DeviceCodeGrant,
    ExpiredTokenError,
    SlowDownError,
)
from flask import Blueprint, Response, request

from blueprints.api.auth import public, states
from blueprints.oauth.clients import ANY, METHODS, PROVING, KnownClient, attempt_of, refuse_in_json
from blueprints.oauth.server import TOKEN_PATH, answer, current_session, server
from restante.accounts.enrollment import Client
from restante.accounts.grants import grants_of
from restante.accounts.projects import projects_of
from restante.auth.oauth.device_flow import LoggedIn, Poll, poll
from restante.auth.oauth.refresh_tokens import Refreshed, refresh
from restante.permissions.principal import PrincipalKind
from restante.permissions.scopes import Scope
from restante.permissions.token_scopes import InvalidScope, scopes_for_token, split_scopes
from restante_server.extensions import house

# MERGED blueprints/oauth/grants
# The grants of the token endpoint: authlib's classes, our verbs.

_WORTHLESS = "The grant is unknown, over, used, revoked or of another client."
_POLLED: dict[Poll, tuple[type[OAuth2Error], str]] = {
    Poll.PENDING: (AuthorizationPendingError, "The operator has not decided yet."),
    Poll.SLOW_DOWN: (SlowDownError, "Asked too soon: wait 5 seconds longer between two requests."),
    Poll.DENIED: (
        AccessDeniedError,
        "The login was refused, or its approval was cancelled. Start a new login.",
    ),
    Poll.EXPIRED: (ExpiredTokenError, "The code is too old: begin anew."),
    Poll.INVALID: (InvalidGrantError, _WORTHLESS),
}


@dataclass(frozen=True, slots=True)
class _Granted:
    """What a token is made of; the credential whose end ends it is `client.credential_id`."""

    client: Client
    scopes: Iterable[Scope]
    name: str
    refresh_token: str | None = field(default=None, repr=False)

    def check_client(self, client: KnownClient) -> bool:
        # the verb has looked
        return True

    def get_client_id(self) -> str:
        return self.name

    def get_scope(self) -> str:
        return " ".join(sorted(map(str, self.scopes)))


class _Issues:
    """Has the token made from what was granted."""

    granted: _Granted
    request: Any

    def generate_token(self, *_args: Any, **_kwargs: Any) -> dict[str, Any]:
        """The answer's members (RFC 6749, section 5.1)."""
        granted = self.granted
        issued = house().token_keys.issue(current_session(), granted.client, granted.scopes)
        made = {
            "access_token": issued.access_token,
            "token_type": "Bearer",
            "expires_in": issued.expires_in_seconds,
            "scope": " ".join(map(str, issued.scopes)),
        }
        return (
            made
            if granted.refresh_token is None
            else made | {"refresh_token": granted.refresh_token}
        )

    def login(self, found: LoggedIn | Refreshed) -> _Granted:
        """A token of a login ends with its family."""
        client = Client(found.principal_id, found.tenant_id, PrincipalKind.AGENT, found.family_id)
        name = self.request.client.name
        self.granted = _Granted(client, found.scopes, name, found.refresh_token)
        return self.granted


class _ClientCredentials(_Issues, ClientCredentialsGrant[KnownClient, _Granted]):
    TOKEN_ENDPOINT_AUTH_METHODS = PROVING

    def validate_requested_scope(self) -> None:
        """Choose the token's scopes; more than granted is refused, never narrowed."""
        session = current_session()
        client: Client = self.request.client.proof
        try:
            scopes = scopes_for_token(
                self.request.payload.scope,
                client.kind,
                grants=grants_of(session, client.principal_id),
                slugs=projects_of(session, client.tenant_id),
            )
        except InvalidScope as error:
            raise InvalidScopeError(error.detail) from None
        self.granted = _Granted(client, scopes, self.request.client.name)

    def resolve_scope(self, scope: str | None) -> str:
        """Return the scopes that `validate_requested_scope` chose from the client's grants."""
        return self.granted.get_scope()


class _Refresh(_Issues, RefreshTokenGrant[KnownClient, _Granted, Any]):
    TOKEN_ENDPOINT_AUTH_METHODS = ANY
    INCLUDE_NEW_REFRESH_TOKEN = True

    def authenticate_refresh_token(self, presented: str) -> _Granted:
        try:
            found = refresh(
                current_session(),
                presented,
                client=self.request.client.name,
                asked=self.request.payload.scope,
                tokens=house().refresh_tokens,
                by=self.request.client.origin(attempt_of(request)),
            )
        except InvalidScope as error:
            raise InvalidScopeError(error.detail) from None
        if found is None:
            raise InvalidGrantError(_WORTHLESS)
        return self.login(found)

    def _validate_token_scope(self, token: _Granted) -> None:
        """The verb has looked, before it spent anything."""

    def authenticate_user(self, token: _Granted) -> _Granted:
        return token

    def revoke_old_credential(self, token: _Granted) -> None:
        """It is spent already."""


class _DeviceCode(_Issues, DeviceCodeGrant[KnownClient, _Granted, Any]):
    TOKEN_ENDPOINT_AUTH_METHODS = ANY

    def query_device_credential(self, device_code: str) -> _Granted:
        try:
            # The approval fixed the scopes, but a malformed parameter is still an error.
            split_scopes(self.request.payload.scope)
        except InvalidScope as error:
            raise InvalidScopeError(error.detail) from None
        found = poll(
            current_session(),
            device_code,
            client=self.request.client.name,
            by=self.request.client.origin(attempt_of(request)),
        )
        if isinstance(found, Poll):
            kind, text = _POLLED[found]
            raise kind(text)
        return self.login(found)

    def validate_device_credential(self, credential: _Granted) -> _Granted:
        return credential


GRANTS = (_ClientCredentials, _Refresh, _DeviceCode)
GRANT_TYPES: tuple[str, ...] = tuple(grant.GRANT_TYPE for grant in GRANTS)


# MERGED blueprints/oauth/token

blueprint = Blueprint("oauth_token", __name__)
refuse_in_json(blueprint)
for _grant in GRANTS:
    server.register_grant(_grant)


@blueprint.route(TOKEN_PATH, methods=METHODS)
@states(public("clients prove themselves, or bring what proves them"))
def token() -> Response:
    """An access token for a client, or why not."""
    return answer(server.create_token_response, "grant_type")
