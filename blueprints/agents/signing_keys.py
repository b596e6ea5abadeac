"""Endpoints to manage the keys with which an agent signs its requests (RFC 9421)."""

from __future__ import annotations

from typing import Any, Literal

from pydantic import Field
from sqlalchemy.orm import Session

from blueprints.agents.blueprint import agents
from blueprints.api_common import ApiRequest, Router, schemas
from blueprints.api_common.auth import Access
from blueprints.api_common.fields import RequestModel
from blueprints.api_common.idempotency import reject_idempotency_key
from blueprints.api_common.responses import OptionalText, PublicId, ResponseModel, UtcTimestamp
from restante.accounts.enrollment import require_fresh_token
from restante.auth.signatures.signing_keys import list_live_keys, revoke_key
from restante.errors import TokenTooOld, TooManyKeys
from restante.ids import Prefix, parse_id
from restante.permissions.scopes import ScopeAction
from restante_server.extensions import app_state

ANY_SCOPE = Access(scopes=tuple(ScopeAction), own_agent_only=True)
router = Router(agents, tag="Signing keys", access=ANY_SCOPE)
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

    key_id: PublicId = Field(description="The value for the signature's `keyid` parameter.")
    algorithm: _Algorithm
    expires_at: UtcTimestamp | None = Field(
        description="When a shared secret expires. Null for a public key."
    )
    secret: OptionalText = Field(
        default=None,
        description="The shared secret. Use its UTF-8 bytes as the HMAC key.",
    )


class SigningKey(ResponseModel):
    """An active signing key."""

    key_id: PublicId
    algorithm: _Algorithm
    created_at: UtcTimestamp
    expires_at: UtcTimestamp | None = Field(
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
    revoked_at: UtcTimestamp


_GENERATED_EXAMPLE = {
    "key_id": schemas.KEY_ID,
    "algorithm": "hmac-sha256",
    "secret": "rstk_9Q2vX0n4mYt7cK1bR8wZs5LdJf3hGp6uEaTiOqVxNyM",
    "expires_at": schemas.LATER,
}
_REGISTERED_EXAMPLE = {"key_id": schemas.KEY_ID, "algorithm": "ed25519", "expires_at": None}
_LISTED_EXAMPLE = {
    **_REGISTERED_EXAMPLE,
    "created_at": schemas.CREATED_AT,
    "public_jwk": schemas.JWK,
}


@router.post(
    "/signing-keys",
    summary="Create a signing key",
    description="Registers a public key, or generates a shared secret for `hmac-sha256`. A "
    "public key is valid until you revoke it. A shared secret expires after 24 hours, so create "
    "the next one before then. Revoking a credential also revokes the keys that were created "
    "with its tokens.\n\n"
    "You can safely retry this request. A credential gets the same shared secret for 12 hours, "
    "and the same ID for a public key that it has already registered.\n\n"
    "The access token must be at most 60 seconds old. This request does not need a signature. It "
    "does not accept an `Idempotency-Key`, because the response can contain a secret.",
    examples={"shared secret": {}, "public key": {"public_jwk": schemas.JWK}},
    response_examples={"shared secret": _GENERATED_EXAMPLE, "registered": _REGISTERED_EXAMPLE},
    status=201,
    problems=(TokenTooOld, TooManyKeys),
    signature_optional=True,
)
def create_signing_key(
    session: Session, call: ApiRequest, body: CreateSigningKeyRequest
) -> CreateSigningKeyResponse:
    """Generate a shared secret, or register the caller's public key."""
    reject_idempotency_key(call)
    require_fresh_token(session, call.claims.issued_at)
    keys, jwk = app_state().signing_keys, body.public_jwk
    agent_id, credential_id = call.principal.id, call.claims.credential_id
    if jwk is None:
        key, secret = keys.mint(session, agent_id, credential_id=credential_id, audit=call.audit)
        return CreateSigningKeyResponse.of(key, secret=secret)
    key = keys.register(
        session, agent_id, credential_id=credential_id, public_jwk=jwk, audit=call.audit
    )
    return CreateSigningKeyResponse.of(key)


@router.get(
    "/signing-keys",
    summary="List signing keys",
    description="Returns the agent's active signing keys, without their secrets.",
    response_examples={"basic": {"keys": [_LISTED_EXAMPLE]}},
)
def list_signing_keys(session: Session, call: ApiRequest) -> SigningKeyList:
    """Return the caller's active signing keys."""
    keys = list_live_keys(session, call.principal.id)
    return SigningKeyList(keys=[SigningKey.of(key) for key in keys])


@router.delete(
    "/signing-keys/<key_id>",
    summary="Revoke a signing key",
    description="Revokes a signing key. All servers reject its signatures immediately. You "
    "can safely retry this request.",
    response_examples={"revoked": {"key_id": schemas.KEY_ID, "revoked_at": schemas.LATER}},
)
def revoke_signing_key(session: Session, call: ApiRequest, key_id: str) -> RevokeSigningKeyResponse:
    """Revoke a signing key."""
    raw_id = parse_id(Prefix.KEY, key_id)
    revoked_at = revoke_key(session, call.principal.id, key_id=raw_id, audit=call.audit)
    return RevokeSigningKeyResponse(key_id=key_id, revoked_at=revoked_at)
