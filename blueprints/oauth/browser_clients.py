"""Authenticate the clients of browser logins with authlib's methods.

These credentials only prove that a code or refresh token is in the right hands. Unlike those of an
agent or a service, they never get a token by themselves.
"""

from __future__ import annotations

import hmac
from collections.abc import Collection
from typing import Any

import orjson
from authlib.oauth2.rfc6749 import ClientAuthentication, InvalidClientError
from authlib.oauth2.rfc7523 import JWTBearerClientAssertion
from flask import request
from joserfc.errors import JoseError
from joserfc.jwk import KeySet
from sqlalchemy.orm import Session

from blueprints.oauth.clients import AuthlibClient, ClientAuthMethod, read_credentials
from restante.auth.oauth import assertions, client_documents, login_clients
from restante.auth.oauth.login_clients import allows_redirect
from restante.models.auth import OAuthClient
from restante.tokens import hash_secret
from restante_server.extensions import app_state

SIGNING_ALGORITHMS = [*assertions.ALGORITHMS.values(), "PS256", "RS256"]
MAX_ASSERTION_SECONDS = 3_600
"""The longest lifetime of an assertion. OAuth libraries use up to an hour by default."""


class BrowserClient(AuthlibClient):
    """The client of a browser login as authlib sees it."""

    def __init__(self, client: OAuthClient) -> None:
        super().__init__(client.client_id, ClientAuthMethod.NONE, None)
        self._client = client

    def check_redirect_uri(self, redirect_uri: str) -> bool:
        return allows_redirect(self._client, redirect_uri)

    def get_default_redirect_uri(self) -> None:
        """Return no default, because every request must name its redirect URI."""

    def check_response_type(self, response_type: str) -> bool:
        return response_type == "code"

    def check_endpoint_auth_method(self, method: str, endpoint: str) -> bool:
        # A secret or a key is verified however it arrives. Only `none` needs permission.
        return method != ClientAuthMethod.NONE or self._client.is_public

    def check_client_secret(self, client_secret: str) -> bool:
        return hmac.compare_digest(hash_secret(client_secret), self._client.secret_hash or b"")

    def get_jwks(self) -> KeySet:
        return KeySet.import_key_set(orjson.loads(self._client.jwks or "{}"))


class _Assertion(JWTBearerClientAssertion[BrowserClient]):
    CLIENT_AUTH_METHOD = ClientAuthMethod.ASSERTION
    ALGORITHMS = SIGNING_ALGORITHMS

    def __init__(self, session: Session, audiences: Collection[str]) -> None:
        super().__init__()
        self._session, self._audiences = session, audiences

    def verify_claims(self, claims: dict[str, Any]) -> None:
        """Apply the same rules as for agents, which use the database's clock and prevent replay."""
        signer = login_clients.get_row_id(claims["sub"])
        if not assertions.accept_claims(
            self._session, signer, claims, self._audiences, MAX_ASSERTION_SECONDS
        ):
            raise InvalidClientError


def authenticate(
    session: Session,
    client: OAuthClient,
    oauth_request: Any,
    audiences: Collection[str],
) -> BrowserClient | None:
    """Verify the credentials that the request presents for a client. Return None if they are wrong."""
    authentication = ClientAuthentication({client.client_id: BrowserClient(client)}.get)
    authentication.register(ClientAuthMethod.ASSERTION, _Assertion(session, audiences))
    try:
        return authentication(oauth_request, [read_credentials().method])
    # A stranger can choose both the keys and the assertion, so either can be malformed.
    except (InvalidClientError, JoseError, *assertions.INVALID_INPUT_ERRORS):
        return None


def refresh_keys(client_id: str) -> None:
    """Fetch the client's `jwks_uri`, if the request has a grant for it. Call it outside a transaction."""
    state, form = app_state(), request.form
    grant = form.get("code") or form.get("refresh_token") or form.get("token")
    url = grant and state.database.run(
        lambda session: client_documents.allow_key_fetch(session, client_id, grant)
    )
    if url and (keys := client_documents.fetch_keys(state.egress, url)):
        state.database.run(lambda session: login_clients.save_keys(session, client_id, keys))
