"""Authenticate clients by a JWT signed with a registered key (RFC 7523, section 3).

The registered key determines the algorithm. Header fields that supply keys (`jwk`, `jku`, `x5u` and
`x5c`) are ignored. The size is checked before anything is parsed. Each `jti` is accepted once
across all nodes.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from functools import cache
from typing import Any, Protocol

from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from sqlalchemy import insert
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session

from restante.accounts.enrollment import AuthenticatedClient, load_live_credentials, parse_client_id
from restante.auth.access_tokens import parse_json_object
from restante.auth.oauth.login_clients import find_document_host
from restante.auth.signatures.jwk import Algorithm, PublicKey, VerifyingKey, parse_jwk, thumbprint
from restante.ids import Prefix, encode_id
from restante.models.auth import PUBLIC_JWK, UsedAssertion
from restante.storage.clock import database_now, from_unix_time, to_unix_time
from restante.tokens import decode_base64url, hash_secret


class AssertionKeyRow(Protocol):
    """A public key that may have signed a client assertion."""

    credential_id: bytes
    principal_id: bytes
    tenant_id: bytes
    public_jwk: Mapping[str, str]


ASSERTION_TYPE = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer"
ALGORITHMS: Mapping[Algorithm, str] = {
    Algorithm.ED25519: "EdDSA",
    Algorithm.ECDSA_P256_SHA256: "ES256",
    Algorithm.RSA_PSS_SHA512: "PS512",
}
MAX_LIFETIME_SECONDS = 300
SKEW_SECONDS = 30
"""The allowed difference between a client's clock and ours."""
_MAX_ASSERTION_LENGTH = 8 * 1024
_MAX_JTI_LENGTH = 256
_TYPES = ("jwt", "client-authentication+jwt")
INVALID_INPUT_ERRORS = (
    ValueError,
    TypeError,
    KeyError,
    AttributeError,
    RecursionError,
    OverflowError,
)


@dataclass(frozen=True, slots=True)
class _ParsedAssertion:
    header: Mapping[str, Any]
    claims: Mapping[str, Any]
    signed: bytes
    signature: bytes


def peek_client_id(assertion: str) -> str | None:
    """Return the unverified client id in an assertion, or None if it cannot be parsed."""
    parsed = _parse_assertion(assertion)
    subject = None if parsed is None else parsed.claims.get("sub")
    is_id = isinstance(subject, str) and (len(subject) <= 64 or find_document_host(subject))
    return subject if is_id else None


def authenticate_by_assertion(
    session: Session, assertion: str, *, audiences: Collection[str]
) -> AuthenticatedClient | None:
    """Return the active client that signed the assertion, or None if it is invalid or replayed."""
    parsed = _parse_assertion(assertion)
    if parsed is None:
        return None
    subject = parsed.claims.get("sub")
    kind, principal_id = parse_client_id(subject if isinstance(subject, str) else "")
    rows = load_live_credentials(session, kind, principal_id, credential_kind=PUBLIC_JWK)
    signer = _find_signer(parsed, rows)
    if signer is None or not accept_claims(session, principal_id, parsed.claims, audiences):
        return None
    return AuthenticatedClient(signer.principal_id, signer.tenant_id, kind, signer.credential_id)


def find_assertion_signer(assertion: str, keys: Sequence[Any]) -> Any | None:
    """Return the row of `keys` that has signed an assertion, or None. The claims are not checked."""
    parsed = _parse_assertion(assertion)
    return None if parsed is None else _find_signer(parsed, keys)


def accept_claims(
    session: Session,
    signer_id: bytes,
    claims: Mapping[str, Any],
    audiences: Collection[str],
    max_seconds: int = MAX_LIFETIME_SECONDS,
) -> bool:
    """Return whether the claims of a correctly signed assertion are valid, and use up its `jti`."""
    end = _validate_claims(claims, audiences, to_unix_time(database_now(session)), max_seconds)
    return end is not None and _consume_jti(session, signer_id, claims["jti"], expires_at=end)


def _parse_assertion(assertion: str) -> _ParsedAssertion | None:
    """Parse an assertion strictly, without verifying it. Return None if it is malformed."""
    if len(assertion) > _MAX_ASSERTION_LENGTH:
        return None
    try:
        head, body, signature = assertion.split(".")
        header = parse_json_object(decode_base64url(head))
        claims = parse_json_object(decode_base64url(body))
        kind = header.get("typ", "JWT")
        if "crit" in header or "zip" in header or kind.lower() not in _TYPES:
            return None
        return _ParsedAssertion(
            header, claims, f"{head}.{body}".encode("ascii"), decode_base64url(signature)
        )
    except INVALID_INPUT_ERRORS:
        return None


def _find_signer(
    parsed: _ParsedAssertion, rows: Sequence[AssertionKeyRow]
) -> AssertionKeyRow | None:
    """Return the credential whose key signed the assertion, or None.

    If there is no candidate key, a dummy key is tried, so that timing does not reveal whether the
    client exists.
    """
    kid, tried = parsed.header.get("kid"), 0
    for row in rows:
        jwk = row.public_jwk
        names = (thumbprint(jwk), encode_id(Prefix.KEY, row.credential_id), jwk.get("kid"))
        algorithm, key = parse_jwk(jwk)
        if parsed.header.get("alg") != ALGORITHMS[algorithm] or kid not in (None, *names):
            continue
        tried += 1
        if verify_signature(algorithm, key, parsed):
            return row
    for algorithm, name in ALGORITHMS.items():
        if not tried and parsed.header.get("alg") == name:
            verify_signature(algorithm, _dummy_keys()[name], parsed)
    return None


def verify_signature(algorithm: Algorithm, key: PublicKey, parsed: _ParsedAssertion) -> bool:
    """Return whether the key made the signature.

    EdDSA, ES256 and PS512 (RFC 7518, section 3) equal their counterparts in RFC 9421.
    """
    return VerifyingKey.from_material("", algorithm, key).verifies(parsed.signature, parsed.signed)


@cache
def _dummy_keys() -> Mapping[str, PublicKey]:
    """Return a key for each algorithm that only serves to make verification take the usual time."""
    return {
        "EdDSA": ed25519.Ed25519PrivateKey.generate().public_key(),
        "ES256": ec.generate_private_key(ec.SECP256R1()).public_key(),
        "PS512": rsa.RSAPublicNumbers(65_537, 2**2047 + 1).public_key(),
    }


def _validate_claims(
    claims: Mapping[str, Any], audiences: Collection[str], now: float, max_seconds: int
) -> float | None:
    """Validate the claims and return their expiry as Unix time, or None if any is invalid."""
    try:
        expires = _require_timestamp(claims["exp"])
        issued = _require_timestamp(claims.get("iat", now))
        not_before = _require_timestamp(claims.get("nbf", now))
        audience = claims["aud"]
        claimed_audiences = audience if isinstance(audience, list) else [audience]
        jti = claims["jti"]
        is_valid = (
            claims["iss"] == claims["sub"]
            and bool(claimed_audiences)
            and all(isinstance(entry, str) and entry in audiences for entry in claimed_audiences)
            and isinstance(jti, str)
            and 0 < len(jti) <= _MAX_JTI_LENGTH
            and now < expires <= now + max_seconds + SKEW_SECONDS
            and now - max_seconds - SKEW_SECONDS <= issued <= now + SKEW_SECONDS
            # Both times come from the client's clock, so no skew is allowed between them.
            and issued < expires <= issued + max_seconds
            and not_before <= now + SKEW_SECONDS
        )
    except INVALID_INPUT_ERRORS:
        return None
    return expires if is_valid else None


def _require_timestamp(value: object) -> float:
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise TypeError("not a timestamp")
    if not math.isfinite(value) or not 0 < value < 2**40:
        raise ValueError("not a timestamp")
    return float(value)


def _consume_jti(session: Session, principal_id: bytes, jti: str, *, expires_at: float) -> bool:
    keep_until = from_unix_time(expires_at) + timedelta(seconds=SKEW_SECONDS)
    row = {"principal_id": principal_id, "jti_hash": hash_secret(jti), "expires_at": keep_until}
    try:
        session.execute(insert(UsedAssertion).values(row))
    except IntegrityError:
        return False
    return True
