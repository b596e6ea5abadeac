"""ID tokens (OpenID Connect Core, section 3.1.3.7), read strictly. Pure.

The keys are those that the provider publishes and nothing else: what a header says of keys (`jwk`,
`jku`, `x5u`, `x5c`) is not looked at. The algorithm is one of an asymmetric list and has to fit the
key's kind, so that neither `none` nor a secret made of a public key will do.
"""

from __future__ import annotations

import hashlib
import hmac
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, cast

from authlib.oauth2.claims import ClaimsOption
from authlib.oidc.core import CodeIDToken
from joserfc import jws
from joserfc.errors import ClaimError, JoseError
from joserfc.jwk import JWKRegistry

from restante.errors import RestanteError
from restante.identity.strict_jwt import decoded, json_object

SKEW_SECONDS = 30
"""How far the provider's clock may be from ours."""
OLDEST_SECONDS = 600
"""How long before it was handed over it may have been made."""
_LONGEST = 64 * 1024
_SUBJECT_CHARACTERS = 255
_MOST_KEYS = 64
_LEAST_RSA_BYTES = 256
_RSA = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512")
ALGORITHMS: Mapping[str, tuple[str, str | None]] = {
    **dict.fromkeys(_RSA, ("RSA", None)),
    "ES256": ("EC", "P-256"),
    "ES384": ("EC", "P-384"),
    "ES512": ("EC", "P-521"),
    "EdDSA": ("OKP", "Ed25519"),
    "Ed25519": ("OKP", "Ed25519"),
}
"""Those taken, each with the kind and curve of its keys."""
_VALIDATED_CLAIMS = ("iss", "sub", "aud", "exp", "iat", "nbf", "nonce", "azp", "at_hash")
_FAULTS = (ValueError, TypeError, KeyError, RecursionError, OverflowError, JoseError)


class TokenRefused(RestanteError):
    """The identity provider's token does not hold. `note`: what about it, for the log and the audit."""

    def __init__(self, note: str) -> None:
        super().__init__()
        self.note = note


class UnknownKey(TokenRefused):
    """It is signed with a key that is not among those known."""


@dataclass(frozen=True, slots=True)
class Expected:
    """What a token has to say. `now` in seconds since 1970; `nonce_hash`: SHA-256 of the nonce."""

    issuer: str
    client_id: str
    nonce_hash: bytes
    now: float
    access_token: str | None = None


def verify_id_token(
    token: str,
    keys: Sequence[Mapping[str, Any]],
    expected: Expected,
    *,
    algorithms: frozenset[str] | None = None,
) -> Mapping[str, Any]:
    """Its claims; TokenRefused where anything does not hold, UnknownKey where no key is known.

    `algorithms`: those that the provider says it uses, if it says so.
    """
    header = _header(token)
    algorithm = header.get("alg")
    if not isinstance(algorithm, str) or algorithm not in ALGORITHMS:
        raise TokenRefused(f"it is signed by {algorithm!r}, which is not taken")
    if algorithms is not None and algorithm not in algorithms:
        raise TokenRefused(f"it is signed by {algorithm}, which the provider says it does not use")
    key = _key(header.get("kid"), algorithm, keys)
    try:
        opened = jws.deserialize_compact(token, key, algorithms=[algorithm])
        claims = json_object(opened.payload)
    except _FAULTS as error:
        raise TokenRefused(f"its signature does not hold: {type(error).__name__}") from None
    _validate_claims(claims, expected, algorithm)
    return claims


def instant(claims: Mapping[str, Any], name: str) -> float:
    """A claim that is an instant, in seconds since 1970; TokenRefused where it is none."""
    found = claims.get(name)
    if isinstance(found, bool) or not isinstance(found, int | float) or not math.isfinite(found):
        raise TokenRefused(f"{name} is no instant")
    return float(found)


def _header(token: str) -> Mapping[str, Any]:
    if len(token) > _LONGEST:
        raise TokenRefused("it is too long")
    try:
        head, body, signature = token.split(".")
        decoded(body), decoded(signature)
        header = json_object(decoded(head))
        kind = header.get("typ", "JWT")
        if "crit" in header or kind.lower() != "jwt":
            raise TokenRefused("it is no ID token by its header")
    except (*_FAULTS, AttributeError):
        raise TokenRefused("it cannot be read") from None
    return header


def _key(kid: object, algorithm: str, keys: Sequence[Mapping[str, Any]]) -> Any:
    """The one key that may have signed it. Without `kid`: the only one there is of its kind."""
    kind, curve = ALGORITHMS[algorithm]
    fitting = [
        key
        for key in keys[:_MOST_KEYS]
        if key.get("kty") == kind
        and key.get("crv") == curve
        and key.get("use", "sig") == "sig"
        and key.get("alg", algorithm) == algorithm
        and kid in (None, key.get("kid"))
    ]
    if len(fitting) != 1:
        raise UnknownKey(f"{len(fitting)} of the provider's keys fit it")
    members = ("kty", "crv", "n", "e", "x", "y")  # nothing of a private key, nor of its uses
    try:
        public = {name: fitting[0][name] for name in members if name in fitting[0]}
        if kind == "RSA" and len(decoded(public["n"]).lstrip(b"\0")) < _LEAST_RSA_BYTES:
            raise TokenRefused("the provider's key is shorter than 2048 bits")
        return JWKRegistry.import_key(public)
    except (*_FAULTS, AttributeError):
        raise TokenRefused("the provider's key cannot be read") from None


def _validate_claims(claims: Mapping[str, Any], expected: Expected, algorithm: str) -> None:
    """Validate the claims with Authlib. The options add the checks that are stricter than its own."""
    oldest = expected.now - OLDEST_SECONDS - SKEW_SECONDS
    options: dict[str, ClaimsOption] = {
        "iss": {"value": expected.issuer},
        "sub": {"validate": lambda _, subject: 0 < len(subject) <= _SUBJECT_CHARACTERS},
        "exp": {"validate": lambda _, expires_at: math.isfinite(expires_at)},
        "iat": {"validate": lambda _, issued_at: issued_at >= oldest},
        # Only a hash of the nonce is stored, so Authlib cannot compare the nonce itself.
        "nonce": {
            "essential": True,
            "validate": lambda _, nonce: (
                isinstance(nonce, str) and hmac.compare_digest(_sha256(nonce), expected.nonce_hash)
            ),
        },
        # Authlib treats an empty value of these two claims as absent.
        "azp": {"allow_blank": True, "validate": lambda _, azp: azp in (None, expected.client_id)},
        "at_hash": {"allow_blank": True, "validate": lambda _, value: value is None or bool(value)},
    }
    # OpenID Connect does not define at_hash for EdDSA.
    access_token = None if ALGORITHMS[algorithm][0] == "OKP" else expected.access_token
    token = CodeIDToken(
        {name: claims[name] for name in _VALIDATED_CLAIMS if name in claims},
        {"alg": algorithm},
        options,
        {"client_id": expected.client_id, "access_token": access_token},
    )
    try:
        # The cast keeps the fraction of a second, which Authlib compares correctly.
        token.validate(now=cast("int", expected.now), leeway=SKEW_SECONDS)
    except ClaimError as error:
        raise TokenRefused(f"the claim {error.claim} is missing, invalid or expired") from None
    except _FAULTS:
        raise TokenRefused("a claim is malformed") from None


def _sha256(text: str) -> bytes:
    return hashlib.sha256(text.encode("utf-8", "surrogatepass")).digest()
