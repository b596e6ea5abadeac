"""Endpoints to manage the keys with which an agent signs its requests (RFC 9421)."""

from __future__ import annotations

from functools import partial
from typing import Any, Literal

from blueprints.agents.blueprint import agents
from blueprints.api import schemas
from blueprints.api.auth import Access
from blueprints.api.call import Affects, ApiRequest, ApiResponse, build_audit_context
from blueprints.api.endpoint import Endpoint, reject_idempotency_key
from blueprints.api.fields import RequestModel, ResponseModel
from blueprints.api.schemas import TimestampText
from restante.accounts.enrollment import require_fresh_token
from restante.auth.signatures.signing_keys import list_live_keys, revoke_key
from restante.errors import NotFound, TokenTooOld, TooManyKeys
from restante.inbox.envelope import format_timestamp
from restante.permissions.scopes import ScopeAction
from restante.storage.ids import Prefix, decode_id
from restante.storage.transaction import Session
from restante_server.extensions import app_state

ANY_SCOPE = Access(scopes=tuple(ScopeAction), own_agent_only=True)
_Algorithm = Literal["hmac-sha256", "ed25519", "ecdsa-p256-sha256", "rsa-pss-sha512"]


class CreateSigningKeyRequest(RequestModel):
    """A public key to register. Without `public_jwk`, the server generates a shared secret."""

    public_jwk: dict[str, Any] | None = None


class CreateSigningKeyResponse(ResponseModel):
    """The new key. A generated `secret` is returned only once, and its UTF-8 bytes are the HMAC key."""

    key_id: str
    algorithm: _Algorithm
    expires_at: TimestampText | None
    secret: str | None = None


class SigningKey(ResponseModel):
    """An active signing key."""

    key_id: str
    algorithm: _Algorithm
    created_at: TimestampText
    expires_at: TimestampText | None
    public_jwk: dict[str, str] | None


class SigningKeyList(ResponseModel):
    """The active signing keys, oldest first."""

    keys: list[SigningKey]


class RevokeSigningKeyResponse(ResponseModel):
    """The revoked key. Signatures made with it are no longer accepted."""

    key_id: str
    revoked_at: TimestampText


_GENERATED_EXAMPLE = {
    "key_id": schemas.KEY_ID,
    "algorithm": "hmac-sha256",
    "secret": "rstk_9Q2vX0n4mYt7cK1bR8wZs5LdJf3hGp6uEaTiOqVxNyM",
    "expires_at": schemas.LATER,
}
_JWK_EXAMPLE = {"kty": "OKP", "crv": "Ed25519", "x": "oVr7WXWFMGYqOGAIQsD4XbBIp3nNtbCRY3LzLcBYY9Q"}
_REGISTERED_EXAMPLE = {"key_id": schemas.KEY_ID, "algorithm": "ed25519", "expires_at": None}


@Endpoint(
    method="POST",
    access=ANY_SCOPE,
    tag="Signing keys",
    summary="Make or register a signing key",
    description="Without `public_jwk` a shared secret is made that signs with hmac-sha256 and lives a day: "
    "make its successor before that, both are good meanwhile. With `public_jwk` (Ed25519, P-256, or RSA of "
    "at least 2048 bits) that key is registered until it is deleted. Either ends with the credential whose "
    "token made it. The token must not be older than 60 s. This call need not be signed. No "
    "Idempotency-Key: the answer is a secret that is not kept.",
    body=CreateSigningKeyRequest,
    body_optional=True,
    examples={"a shared secret": {}, "a key of one's own": {"public_jwk": _JWK_EXAMPLE}},
    response=CreateSigningKeyResponse,
    response_examples={"minted": _GENERATED_EXAMPLE, "registered": _REGISTERED_EXAMPLE},
    status=201,
    problems=(TokenTooOld, TooManyKeys),
    signature_optional=True,
).route(agents, "/signing-keys", changes=Affects.AGENTS)
def create_signing_key(session: Session, call: ApiRequest) -> ApiResponse:
    """Generate a shared secret, or register the caller's public key."""
    reject_idempotency_key(call)
    require_fresh_token(session, call.claims.issued_at)
    keys = app_state().signing_keys
    create = (
        keys.mint
        if call.body.public_jwk is None
        else partial(keys.register, public_jwk=call.body.public_jwk)
    )
    key = create(
        session,
        call.principal.id,
        credential_id=call.claims.credential_id,
        audit=build_audit_context(call.http_request, call.principal),
    )
    content = {
        "key_id": key.key_id,
        "algorithm": key.algorithm,
        "expires_at": format_timestamp(key.expires_at),
    }
    return ApiResponse(content if key.secret is None else {**content, "secret": key.secret}, 201)


@Endpoint(
    method="GET",
    access=ANY_SCOPE,
    tag="Signing keys",
    summary="The live signing keys",
    description="Those that verify now, without their secrets.",
    response=SigningKeyList,
    response_examples={
        "one of each": {
            "keys": [
                {
                    "key_id": schemas.KEY_ID,
                    "algorithm": "ed25519",
                    "created_at": schemas.CREATED_AT,
                    "expires_at": None,
                    "public_jwk": _JWK_EXAMPLE,
                }
            ]
        }
    },
).route(agents, "/signing-keys")
def list_signing_keys(session: Session, call: ApiRequest) -> ApiResponse:
    """Return the caller's active signing keys."""
    keys = [
        {
            "key_id": key.key_id,
            "algorithm": key.algorithm,
            "created_at": format_timestamp(key.created_at),
            "expires_at": format_timestamp(key.expires_at),
            "public_jwk": key.public_jwk,
        }
        for key in list_live_keys(session, call.principal.id)
    ]
    return ApiResponse({"keys": keys})


@Endpoint(
    method="DELETE",
    access=ANY_SCOPE,
    tag="Signing keys",
    summary="End a signing key",
    description="From then on, within a second on every node, it verifies nothing. Ending it again answers "
    "the same.",
    response=RevokeSigningKeyResponse,
    response_examples={"ended": {"key_id": schemas.KEY_ID, "revoked_at": schemas.LATER}},
).route(agents, "/signing-keys/<key_id>", changes=Affects.AGENTS)
def revoke_signing_key(session: Session, call: ApiRequest) -> ApiResponse:
    """Revoke a signing key."""
    key_id = decode_id(Prefix.KEY, call.path["key_id"])
    if key_id is None:
        raise NotFound
    audit = build_audit_context(call.http_request, call.principal)
    revoked_at = revoke_key(session, call.principal.id, key_id=key_id, audit=audit)
    return ApiResponse({"key_id": call.path["key_id"], "revoked_at": format_timestamp(revoked_at)})
