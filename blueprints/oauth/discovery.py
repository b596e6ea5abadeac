"""The authorization server's metadata (RFC 8414) and public keys. URLs come from the settings."""

from __future__ import annotations

from typing import Any

import orjson
from flask import Blueprint, Response

from blueprints.api.auth import public, requires
from blueprints.oauth import device, revocation
from blueprints.oauth.clients import (
    ALL_AUTH_METHODS,
    CONFIDENTIAL_AUTH_METHODS,
    install_error_handlers,
)
from blueprints.oauth.server import TOKEN_PATH
from blueprints.oauth.token import GRANT_TYPES
from restante.auth.oauth.assertions import ALGORITHMS
from restante_server.extensions import app_state

CACHE_SECONDS = 300

blueprint = Blueprint("oauth_discovery", __name__)
install_error_handlers(blueprint)


@blueprint.get("/.well-known/oauth-authorization-server")
@requires(public("clients find the endpoints here"))
def metadata() -> Response:
    """Return the endpoints, grant types and authentication methods that the server supports."""
    issuer = app_state().settings.public_url
    algorithms = list(ALGORITHMS.values())
    return _cacheable_json(
        {
            "issuer": issuer,
            "token_endpoint": issuer + TOKEN_PATH,
            "device_authorization_endpoint": issuer + device.PATH,
            "revocation_endpoint": issuer + revocation.REVOCATION_PATH,
            "introspection_endpoint": issuer + revocation.INTROSPECTION_PATH,
            "jwks_uri": f"{issuer}/oauth/jwks.json",
            "grant_types_supported": list(GRANT_TYPES),
            "response_types_supported": [],
            "token_endpoint_auth_methods_supported": list(ALL_AUTH_METHODS),
            "token_endpoint_auth_signing_alg_values_supported": algorithms,
            "revocation_endpoint_auth_methods_supported": list(ALL_AUTH_METHODS),
            "revocation_endpoint_auth_signing_alg_values_supported": algorithms,
            "introspection_endpoint_auth_methods_supported": list(CONFIDENTIAL_AUTH_METHODS),
            "introspection_endpoint_auth_signing_alg_values_supported": algorithms,
            "service_documentation": f"{issuer}/api/docs",
        }
    )


@blueprint.get("/oauth/jwks.json")
@requires(public("public keys"))
def key_set() -> Response:
    """Return the public keys that currently verify access tokens (RFC 7517)."""
    state = app_state()
    return _cacheable_json(state.database.run(state.token_keys.public_key_set))


def _cacheable_json(content: dict[str, Any]) -> Response:
    response = Response(orjson.dumps(content), mimetype="application/json")
    response.headers["Cache-Control"] = f"public, max-age={CACHE_SECONDS}"
    return response
