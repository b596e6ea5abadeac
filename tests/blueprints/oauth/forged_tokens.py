"""Helpers that forge tokens by altering a valid one and signing it again."""

from __future__ import annotations

import json
from base64 import urlsafe_b64decode, urlsafe_b64encode
from typing import Any

from joserfc.jwk import OKPKey

from tests.blueprints.oauth.conftest import Server


def encode(content: bytes) -> str:
    return urlsafe_b64encode(content).rstrip(b"=").decode()


def decode(part: str) -> bytes:
    return urlsafe_b64decode(part + "=" * (-len(part) % 4))


def header_of(token: str) -> dict[str, Any]:
    return dict(json.loads(decode(token.split(".", maxsplit=1)[0])))


def payload_of(token: str) -> dict[str, Any]:
    return dict(json.loads(decode(token.split(".")[1])))


def server_private_key(server: Server) -> OKPKey:
    """The private key that the server signs with."""
    opened = server.state.token_keys.keys._cached_key
    assert opened is not None
    return opened[1]


def sign_token(header: dict[str, Any] | bytes, payload: dict[str, Any] | bytes, key: OKPKey) -> str:
    """Return a token with a valid Ed25519 signature over any header and payload."""
    parts = [p if isinstance(p, bytes) else json.dumps(p).encode() for p in (header, payload)]
    message = ".".join(map(encode, parts))
    return f"{message}.{encode(key.private_key.sign(message.encode()))}"


def with_claims(server: Server, token: str, **changes: Any) -> str:
    """The token with other claims (None: left out), signed by the server's key."""
    payload = {**payload_of(token), **changes}
    kept = {name: value for name, value in payload.items() if value is not None}
    return sign_token(header_of(token), kept, server_private_key(server))


def with_header(server: Server, token: str, **changes: Any) -> str:
    """The token with other header members (None: left out), signed by the server's key."""
    header = {**header_of(token), **changes}
    kept = {name: value for name, value in header.items() if value is not None}
    return sign_token(kept, payload_of(token), server_private_key(server))


def is_rejected(server: Server, token: str) -> bool:
    """Return whether the token is rejected, asserting that the 401 is the generic one."""
    response = server.call(token)
    if response.status_code == 200:
        return False
    assert response.status_code == 401, response.text
    assert response.headers["WWW-Authenticate"] == 'Bearer realm="restante", error="invalid_token"'
    assert response.mimetype == "application/problem+json"
    assert (
        response.json["detail"]
        == "The access token is missing, invalid or expired. Get a new one from /oauth/token."
    )
    return True
