"""POST /oauth/introspect (RFC 7662)."""

from __future__ import annotations

from typing import Any

from authlib.oauth2.rfc7009 import RevocationEndpoint
from authlib.oauth2.rfc7662 import IntrospectionEndpoint
from flask import Blueprint, Response, request

from blueprints.api.auth import public, states
from blueprints.oauth.clients import ANY, METHODS, PROVING, KnownClient, attempt_of, refuse_in_json
from blueprints.oauth.server import AuthlibRequest, answer, current_session, server
from restante.auth.oauth.revocation import Active, Holder, introspect, revoke
from restante.bridges.a2a import Receivers
from restante.storage.transaction import after_commit
from restante_server.extensions import house

# MERGED blueprints/oauth/introspection

PATH = "/oauth/introspect"
NAME = IntrospectionEndpoint.ENDPOINT_NAME
blueprint = Blueprint("oauth_revocation", __name__)
refuse_in_json(blueprint)


class _Introspection(IntrospectionEndpoint[KnownClient, Any, Any]):
    # a public client has been told all that there is to say when it got the token
    CLIENT_AUTH_METHODS = PROVING

    def authenticate_token(self, request: AuthlibRequest, client: KnownClient) -> Active | None:
        here = house()
        return introspect(
            current_session(),
            request.form["token"],
            client=client.proof,
            name=client.name,
            keys=here.token_keys,
            authority=here.authority,
        )

    def create_introspection_payload(self, token: Active | None) -> dict[str, Any]:
        """The members of RFC 7662, section 2.2; of what is not active nothing is said."""
        if token is None:
            return {"active": False}
        issuer = house().settings.public_url
        told = {
            "active": True,
            "scope": " ".join(sorted(map(str, token.scopes))),
            "client_id": token.client,
            "sub": token.subject,
            "iss": issuer,
            "iat": token.issued_at,
            "exp": token.expires_at,
        }
        if token.token_id is None:
            return told
        return told | {"aud": issuer, "jti": token.token_id, "token_type": "Bearer"}


server.register_endpoint(_Introspection)


@blueprint.route(PATH, methods=METHODS)
@states(public("a client proves itself and asks about its own tokens"))
def introspection() -> Response:
    """What a token is good for now, or that it is not active."""
    return answer(lambda: server.create_endpoint_response(NAME), "token")


# MERGED blueprints/oauth/revocation
# POST /oauth/revoke (RFC 7009).

PATH__REVOCATION = "/oauth/revoke"
NAME__REVOCATION = RevocationEndpoint.ENDPOINT_NAME
refuse_in_json(blueprint)


class _Revocation(RevocationEndpoint[KnownClient, Any, Any]):
    CLIENT_AUTH_METHODS = ANY

    def authenticate_token(self, asked: AuthlibRequest, client: KnownClient) -> bytes | None:
        """The principal whose token was ended. What is none of the client's own is not there."""
        session, here = current_session(), house()
        # the hint is not needed: both kinds are told apart by what they are
        found = revoke(
            session,
            asked.form["token"],
            holder=Holder(client.name, client.proved),
            keys=here.token_keys,
            lender=Receivers(here.settings.secret_keys).lender,
            by=client.origin(attempt_of(request)),
        )
        if found is not None:
            # this process need not wait until what it knows of him is too old
            after_commit(session, lambda: here.authority.expire(found))
        return found

    def revoke_token(self, token: bytes, asked: AuthlibRequest) -> None:
        """It is ended already."""


server.register_endpoint(_Revocation)


@blueprint.route(PATH__REVOCATION, methods=METHODS)
@states(public("a client gives back what it has, and names or proves itself in the form"))
def revocation() -> Response:
    """200 whether or not there was such a token."""
    return answer(lambda: server.create_endpoint_response(NAME__REVOCATION), "token")
