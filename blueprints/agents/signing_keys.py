"""Endpoints to manage the keys with which an agent signs its requests (RFC 9421)."""

from __future__ import annotations

from functools import partial
from typing import Any, Literal

from pydantic import Field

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
from restante.permissions.scopes import ScopeAction
from restante.storage.clock import format_timestamp
from restante.storage.ids import Prefix, decode_id
from restante.storage.transaction import Session
from restante_server.extensions import app_state

ANY_SCOPE = Access(scopes=tuple(ScopeAction), own_agent_only=True)
_Algorithm = Literal["hmac-sha256", "ed25519", "ecdsa-p256-sha256", "rsa-pss-sha512"]


class CreateSigningKeyRequest(RequestModel):
    """A request to register a public key or to generate a shared secret."""

    public_jwk: dict[str, Any] | None = Field(
        default=None,
        description="The public key as a JWK: Ed25519, P-256, or RSA with at least 2048 bits. "
        "Omit it to generate a shared secret.",
    )


class CreateSigningKeyResponse(ResponseModel):
    """The new signing key."""

    key_id: str = Field(description="The value for the signature's `keyid` parameter.")
    algorithm: _Algorithm
    expires_at: TimestampText | None = Field(
        description="When a shared secret expires. Null for a public key."
    )
    secret: str | None = Field(
        default=None,
        description="The shared secret, which is returned only once. Use its UTF-8 bytes as the "
        "HMAC key.",
    )


class SigningKey(ResponseModel):
    """An active signing key."""

    key_id: str
    algorithm: _Algorithm
    created_at: TimestampText
    expires_at: TimestampText | None = Field(
        description="When a shared secret expires. Null for a public key."
    )
    public_jwk: dict[str, str] | None = Field(
        description="The public key. Null for a shared secret."
    )


class SigningKeyList(ResponseModel):
    """The active signing keys, oldest first."""

    keys: list[SigningKey]


class RevokeSigningKeyResponse(ResponseModel):
    """The revoked signing key."""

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
    summary="Create a signing key",
    description="Registers a public key, or generates a shared secret for `hmac-sha256`. A "
    "public key is valid until you revoke it. A shared secret expires after 24 hours, so create "
    "the next one before then. Revoking a credential also revokes the keys that were created "
    "with its tokens.\n\n"
    "The access token must be at most 60 seconds old. This request does not need a signature. It "
    "does not accept an `Idempotency-Key`, because the response can contain a secret.",
    body=CreateSigningKeyRequest,
    body_optional=True,
    examples={"shared secret": {}, "public key": {"public_jwk": _JWK_EXAMPLE}},
    response=CreateSigningKeyResponse,
    response_examples={"shared secret": _GENERATED_EXAMPLE, "registered": _REGISTERED_EXAMPLE},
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
    summary="List signing keys",
    description="Returns the agent's active signing keys, without their secrets.",
    response=SigningKeyList,
    response_examples={
        "basic": {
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
    summary="Revoke a signing key",
    description="Revokes a signing key. All servers reject its signatures immediately. You "
    "can safely retry this request.",
    response=RevokeSigningKeyResponse,
    response_examples={"revoked": {"key_id": schemas.KEY_ID, "revoked_at": schemas.LATER}},
).route(agents, "/signing-keys/<key_id>", changes=Affects.AGENTS)
def revoke_signing_key(session: Session, call: ApiRequest) -> ApiResponse:
    """Revoke a signing key."""
    key_id = decode_id(Prefix.KEY, call.path["key_id"])
    if key_id is None:
        raise NotFound
    audit = build_audit_context(call.http_request, call.principal)
    revoked_at = revoke_key(session, call.principal.id, key_id=key_id, audit=audit)
    return ApiResponse({"key_id": call.path["key_id"], "revoked_at": format_timestamp(revoked_at)})
