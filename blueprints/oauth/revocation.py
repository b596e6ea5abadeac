"""Token introspection (RFC 7662) and revocation (RFC 7009)."""

from __future__ import annotations

from typing import Any

from authlib.oauth2.rfc7009 import RevocationEndpoint
from authlib.oauth2.rfc7662 import IntrospectionEndpoint
from flask import Response

from blueprints.api_common.auth import public, requires
from blueprints.oauth import clients
from blueprints.oauth.server import AuthlibRequest, current_session, handle_oauth_request, server
from restante.auth.oauth.revocation import ActiveToken, TokenHolder, introspect, revoke
from restante_server.extensions import app_state

INTROSPECTION_PATH = "/oauth/introspect"
INTROSPECTION_NAME = IntrospectionEndpoint.ENDPOINT_NAME
blueprint = clients.create_blueprint("oauth_revocation")

REVOCATION_PATH = "/oauth/revoke"
REVOCATION_NAME = RevocationEndpoint.ENDPOINT_NAME


class _Introspection(IntrospectionEndpoint[clients.AuthlibClient, Any, Any]):
    # A public client needs no introspection: the token response had the same information.
    CLIENT_AUTH_METHODS = clients.CONFIDENTIAL_AUTH_METHODS

    def authenticate_token(
        self, request: AuthlibRequest, client: clients.AuthlibClient
    ) -> ActiveToken | None:
        state = app_state()
        return introspect(
            current_session(),
            request.form["token"],
            client=client.confidential,
            name=client.name,
            keys=state.token_keys,
            authenticator=state.authenticator,
        )

    def create_introspection_payload(self, token: ActiveToken | None) -> dict[str, Any]:
        """Return the fields of RFC 7662, section 2.2. Nothing is revealed about an inactive token."""
        if token is None:
            return {"active": False}
        issuer = app_state().settings.public_url
        fields = {
            "active": True,
            "scope": " ".join(sorted(map(str, token.scopes))),
            "client_id": token.client,
            "sub": token.subject,
            "iss": issuer,
            "iat": token.issued_at,
            "exp": token.expires_at,
        }
        if token.audience is None:
            return fields
        return fields | {
            "aud": token.audience.build_url(issuer),
            "jti": token.token_id,
            "token_type": "Bearer",
        }


server.register_endpoint(_Introspection)


@blueprint.route(INTROSPECTION_PATH, methods=clients.ALL_HTTP_METHODS)
@requires(public("the client authenticates with its own credentials"))
def introspection() -> Response:
    """Return a token's current scopes and expiry, or report that it is inactive."""
    return handle_oauth_request(
        lambda: server.create_endpoint_response(INTROSPECTION_NAME), "token"
    )


class _Revocation(RevocationEndpoint[clients.AuthlibClient, Any, Any]):
    CLIENT_AUTH_METHODS = clients.ALL_AUTH_METHODS

    def authenticate_token(
        self, oauth_request: AuthlibRequest, client: clients.AuthlibClient
    ) -> bytes | None:
        """Revoke the token and return its principal's id. Another client's token counts as unknown."""
        session, state = current_session(), app_state()
        # `token_type_hint` is ignored, because the token itself shows its type.
        return revoke(
            session,
            oauth_request.form["token"],
            holder=TokenHolder(client.name, client.authenticated),
            keys=state.token_keys,
            audit=client.audit_context(),
        )

    def revoke_token(self, token: bytes, oauth_request: AuthlibRequest) -> None:
        """Do nothing, because `authenticate_token` has already revoked the token."""


server.register_endpoint(_Revocation)


@blueprint.route(REVOCATION_PATH, methods=clients.ALL_HTTP_METHODS)
@requires(public("the client identifies itself and presents the token to revoke"))
def revocation() -> Response:
    """Revoke a token. The status is 200 whether or not the token existed."""
    return handle_oauth_request(lambda: server.create_endpoint_response(REVOCATION_NAME), "token")
