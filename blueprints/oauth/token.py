"""POST /oauth/token and its grants (RFC 6749, section 3.2).

The grants are client credentials, refresh token and device code. They subclass authlib's grants,
and leave the checks and writes to `restante.auth`. `authorization_code` adds the fourth grant.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from authlib.oauth2 import OAuth2Error
from authlib.oauth2.rfc6749 import AccessDeniedError, InvalidGrantError, InvalidRequestError
from authlib.oauth2.rfc6749.grants import ClientCredentialsGrant, RefreshTokenGrant
from authlib.oauth2.rfc8628 import (
    AuthorizationPendingError,
    DeviceCodeGrant,
    ExpiredTokenError,
    SlowDownError,
)
from flask import Response, request

from blueprints.api_common.auth import public, requires
from blueprints.oauth import clients, server
from restante.accounts.clients import get_client
from restante.accounts.enrollment import AuthenticatedClient
from restante.accounts.grants import get_grants
from restante.accounts.names import load_client_name
from restante.accounts.projects import load_projects
from restante.accounts.tenants import require_active_tenant, requires_signatures
from restante.auth.audiences import InvalidTarget, check_login_audience
from restante.auth.oauth.device_flow import DevicePollError, poll_device_login
from restante.auth.oauth.refresh_tokens import LoginGrant, rotate_refresh_token
from restante.models.accounts import PrincipalKind
from restante.models.auth import GRANTED, Audience
from restante.permissions import token_scopes
from restante.permissions.scopes import DEFAULT_PROJECT, Scope
from restante_server.extensions import app_state

_INVALID_GRANT_MESSAGE = (
    "The refresh token or device code is invalid, expired, already used or revoked, or it "
    "belongs to another client. Start a new login."
)
_POLL_ERRORS: dict[DevicePollError, tuple[type[OAuth2Error], str]] = {
    DevicePollError.PENDING: (
        AuthorizationPendingError,
        "A tenant admin has not approved the login yet. Keep polling.",
    ),
    DevicePollError.SLOW_DOWN: (
        SlowDownError,
        "The device is polling too often. Increase the polling interval by 5 seconds.",
    ),
    DevicePollError.DENIED: (
        AccessDeniedError,
        "A tenant admin denied the login, or its approval was cancelled. Start a new login.",
    ),
    DevicePollError.EXPIRED: (ExpiredTokenError, "The device code has expired. Start a new login."),
    DevicePollError.INVALID: (InvalidGrantError, _INVALID_GRANT_MESSAGE),
}


@dataclass(frozen=True, slots=True)
class _TokenGrant:
    """The data for a new access token. Revoking `client.credential_id` invalidates the token."""

    client: AuthenticatedClient
    scopes: Iterable[Scope]
    name: str
    audience: Audience
    refresh_token: str | None = field(default=None, repr=False)
    follows_grants: bool = False

    def check_client(self, client: clients.AuthlibClient) -> bool:
        # The operation that loaded the grant has already checked the client.
        return True

    def get_client_id(self) -> str:
        return self.name

    def get_scope(self) -> str:
        return " ".join(sorted(map(str, self.scopes)))


class IssueTokenMixin:
    """A mixin for grants that issues an access token from `self.granted`."""

    granted: _TokenGrant
    request: Any

    def generate_token(self, *_args: Any, **_kwargs: Any) -> dict[str, Any]:
        """Return the fields of the token response (RFC 6749, section 5.1)."""
        granted, session = self.granted, server.current_session()
        # Every grant type ends here. The error rolls back, so no code or refresh token is used up.
        require_active_tenant(session, granted.client.tenant_id, granted.client.public_id)
        issued = app_state().token_keys.issue(
            session,
            granted.client,
            granted.scopes,
            granted.audience,
            follows_grants=granted.follows_grants,
        )
        app_state().presence.record_success(granted.client.principal_id)
        fields = {
            "access_token": issued.access_token,
            "token_type": "Bearer",
            "expires_in": issued.expires_in_seconds,
            "scope": " ".join(map(str, issued.scopes)),
        }
        if (key := issued.signing_key) is not None:
            fields |= {"signing_key_id": key.key_id, "signing_key": key.secret}
        if granted.refresh_token is None:
            return fields
        # The client of a login may not know which agent the member chose.
        name = load_client_name(session, granted.client.principal_id)
        return fields | {"refresh_token": granted.refresh_token, "agent_name": name}

    def grant_login(self, result: LoginGrant) -> _TokenGrant:
        """Grant a token for a login. Revoking the login's token family invalidates it."""
        client = AuthenticatedClient(
            result.principal_id, result.tenant_id, PrincipalKind.AGENT, result.family_id
        )
        name = self.request.client.name
        self.granted = _TokenGrant(
            client,
            result.scopes,
            name,
            result.audience,
            result.refresh_token,
            result.follows_grants,
        )
        return self.granted


class _ClientCredentialsGrant(
    IssueTokenMixin, ClientCredentialsGrant[clients.AuthlibClient, _TokenGrant]
):
    TOKEN_ENDPOINT_AUTH_METHODS = clients.CONFIDENTIAL_AUTH_METHODS

    def validate_requested_scope(self) -> None:
        """Choose the token's scopes. Without a narrower request, it follows the client's grants."""
        session = server.current_session()
        client: AuthenticatedClient = self.request.client.confidential
        audience = server.read_resource() or Audience.API
        if (
            audience is not Audience.API
            and client.kind is PrincipalKind.AGENT
            and requires_signatures(session, client.tenant_id)
        ):
            # Otherwise the agent's secret alone would be enough to avoid signing.
            raise InvalidTarget(
                "This tenant requires agents to sign requests. Omit the resource parameter and "
                "sign your requests, or log in through /oauth/authorize."
            )
        requested = self.request.payload.scope or GRANTED
        self.granted = _TokenGrant(
            client,
            _choose_scopes(client, requested),
            self.request.client.name,
            audience,
            follows_grants=requested == GRANTED,
        )

    def resolve_scope(self, scope: str | None) -> str:
        """Return the scopes that `validate_requested_scope` chose from the client's grants."""
        return self.granted.get_scope()


def _choose_scopes(client: AuthenticatedClient, requested: str) -> list[Scope]:
    """Return the scopes that a `scope` parameter means. Raises InvalidScope if one is not granted."""
    session = server.current_session()
    grants = get_grants(session, client.principal_id)
    slugs = load_projects(session, client.tenant_id)
    load_account = partial(get_client, session, client.tenant_id, client.kind, client.public_id)
    if DEFAULT_PROJECT in requested:
        requested = token_scopes.replace_default_project(requested, load_account().default_project)
    try:
        return token_scopes.scopes_for_token(requested, grants=grants, slugs=slugs)
    except token_scopes.InvalidScope as error:
        advice = token_scopes.explain_missing_grant(load_account(), requested, grants)
        raise token_scopes.InvalidScope(advice or error.detail) from None


def _read_retry_key() -> str | None:
    """Return the random value with which a client can repeat this request at any later time."""
    key = request.form.get("retry_key") or None
    if key is not None and not re.fullmatch(r"[A-Za-z0-9_-]{22,128}", key):
        raise InvalidRequestError(
            "The retry_key parameter must have 22 to 128 letters, digits, hyphens or underscores. "
            "Send at least 16 random bytes in base64url."
        )
    return key


class _RefreshGrant(IssueTokenMixin, RefreshTokenGrant[clients.AuthlibClient, _TokenGrant, Any]):
    TOKEN_ENDPOINT_AUTH_METHODS = clients.ALL_AUTH_METHODS
    INCLUDE_NEW_REFRESH_TOKEN = True

    def authenticate_refresh_token(self, refresh_token: str) -> _TokenGrant:
        result = rotate_refresh_token(
            server.current_session(),
            refresh_token,
            client=self.request.client.name,
            requested_scope=self.request.payload.scope,
            requested_audience=server.read_resource(),
            retry_key=_read_retry_key(),
            tokens=app_state().refresh_tokens,
            audit=self.request.client.audit_context(),
        )
        if result is None:
            raise InvalidGrantError(_INVALID_GRANT_MESSAGE)
        return self.grant_login(result)

    def _validate_token_scope(self, token: _TokenGrant) -> None:
        """Do nothing, because the scope was checked before the refresh token was used up."""

    def authenticate_user(self, token: _TokenGrant) -> _TokenGrant:
        return token

    def revoke_old_credential(self, token: _TokenGrant) -> None:
        """Do nothing, because the old refresh token is already used up."""


class _DeviceCodeGrant(IssueTokenMixin, DeviceCodeGrant[clients.AuthlibClient, _TokenGrant, Any]):
    TOKEN_ENDPOINT_AUTH_METHODS = clients.ALL_AUTH_METHODS

    def query_device_credential(self, device_code: str) -> _TokenGrant:
        # The approval fixed the scopes, but a malformed parameter is still an error.
        token_scopes.split_scopes(self.request.payload.scope)
        check_login_audience(server.read_resource(), Audience.API)
        key, tokens = _read_retry_key(), app_state().refresh_tokens
        result = poll_device_login(
            server.current_session(),
            device_code,
            derived_tokens=tokens.derive_children(device_code, key) if key else (),
            client=self.request.client.name,
            audit=self.request.client.audit_context(),
        )
        if isinstance(result, DevicePollError):
            error_class, text = _POLL_ERRORS[result]
            raise error_class(text)
        return self.grant_login(result)

    def validate_device_credential(self, credential: _TokenGrant) -> _TokenGrant:
        return credential


GRANTS = (_ClientCredentialsGrant, _RefreshGrant, _DeviceCodeGrant)


blueprint = clients.create_blueprint("oauth_token")
for _grant in GRANTS:
    server.server.register_grant(_grant)


@blueprint.route(server.TOKEN_PATH, methods=clients.ALL_HTTP_METHODS)
@requires(public("the client presents its credentials, a refresh token or a code"))
def token() -> Response:
    """Issue an access token, or return an OAuth error."""
    return server.handle_oauth_request(server.server.create_token_response, "grant_type")
