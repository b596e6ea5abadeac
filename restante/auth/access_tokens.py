"""Sign and verify access tokens, which are JWTs in the profile of RFC 9068.

The functions do no I/O: the caller supplies the keys and the time. Only this server issues these
tokens, so verification is strict. It accepts one algorithm, exactly the header fields that `sign`
writes, canonical base64url and JSON without duplicate keys. Client assertions and OIDC ID tokens
are parsed with the same strict helpers.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from joserfc import jws
from joserfc.errors import JoseError, UnsupportedAlgorithmError
from joserfc.jwa import JWSAlgModel
from joserfc.jwk import OKPKey

from restante.errors import Unauthenticated
from restante.ids import Prefix, decode_id, encode_id
from restante.models.accounts import PrincipalKind
from restante.models.auth import GRANTED, Audience
from restante.permissions.scopes import Scope, parse_scopes
from restante.tokens import decode_base64url


def parse_json_object(content: bytes) -> dict[str, Any]:
    """Parse a JSON object that has no duplicate keys.

    Raises ValueError, TypeError or RecursionError for any other input.
    """
    value = json.loads(content, object_pairs_hook=_reject_duplicate_keys)
    if not isinstance(value, dict):
        raise TypeError("not an object")
    return value


def _reject_duplicate_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    fields = dict(pairs)
    if len(fields) != len(pairs):
        raise ValueError("duplicate JSON field")
    return fields


ALGORITHM = "EdDSA"  # RFC 8037: Ed25519
LIFETIME_SECONDS = 600
LEEWAY_SECONDS = 5
"""How far `iat` may be in the future. `exp` needs no leeway, because one clock sets and checks it."""
_TOKEN_TYPES = ("at+jwt", "application/at+jwt")  # RFC 9068, section 4
EXPIRED = "expired"
"""The rejection reason for an expired token, which is routine and not a sign of abuse."""
ISSUED_LATER = "issued_later"
_MAX_TOKEN_LENGTH = 16 * 1024
_SIGNATURE_BYTES = 64


class UnknownTokenKey(Unauthenticated):
    """The access token is missing, invalid or expired. Get a new one from /oauth/token."""


class _EdDsaRegistry(jws.JWSRegistry):
    """A JWS registry that accepts only EdDSA.

    RFC 9864 prefers the name Ed25519, but few verifiers support that name yet.
    """

    def get_alg(self, name: str) -> JWSAlgModel:
        if name != ALGORITHM:
            raise UnsupportedAlgorithmError(f"Algorithm of '{name}' is not supported")
        return self.algorithms[name]


_REGISTRY = _EdDsaRegistry()


@dataclass(frozen=True, slots=True)
class Claims:
    """The verified claims of an access token. Times are Unix times in seconds.

    A token that `follows_grants` lists no scopes. It has whatever its agent or service is granted.
    """

    token_id: str
    kid: str
    principal_id: bytes
    kind: PrincipalKind
    credential_id: bytes
    scopes: frozenset[Scope]
    issued_at: int
    expires_at: int
    audience: Audience = Audience.API
    follows_grants: bool = False

    @property
    def scope(self) -> str:
        """The text of the `scope` claim."""
        return GRANTED if self.follows_grants else " ".join(sorted(map(str, self.scopes)))

    @property
    def public_id(self) -> str:
        """The public id of the token's principal: `agt_…` or `svc_…`."""
        return encode_id(self.kind.prefix, self.principal_id)


def sign(claims: Claims, *, issuer: str, key: OKPKey) -> str:
    """Return a signed token. Its `sub` and `client_id` are the principal's public id."""
    header = {"alg": ALGORITHM, "typ": _TOKEN_TYPES[0], "kid": claims.kid}
    payload = {
        "iss": issuer,
        "aud": claims.audience.build_url(issuer),
        "sub": claims.public_id,
        "client_id": claims.public_id,
        "jti": claims.token_id,
        "iat": claims.issued_at,
        "exp": claims.expires_at,
        "scope": claims.scope,
        # Revoking the credential also invalidates the tokens that were issued for it.
        "credential": encode_id(Prefix.KEY, claims.credential_id),
    }
    content = json.dumps(payload, separators=(",", ":")).encode()
    return jws.serialize_compact(header, content, key, registry=_REGISTRY)


def verify(token: str, *, issuer: str, keys: Mapping[str, OKPKey], now: float) -> Claims:
    """Verify an access token and return its claims.

    Args:
        token: The JWT in compact serialisation.
        issuer: The expected value of `iss`. Any of its audiences is accepted, so a caller that
            grants access must check `Claims.audience`.
        keys: The public keys by key id.
        now: The current Unix time.

    Raises:
        UnknownTokenKey: The token names a key that is not in `keys`.
        Unauthenticated: The token is invalid for any other reason.
    """
    claims = read_claims(token, issuer=issuer, keys=keys)
    check_time(claims, now)
    return claims


def read_claims(token: str, *, issuer: str, keys: Mapping[str, OKPKey]) -> Claims:
    """Verify an access token like `verify`, but leave `check_time` to the caller."""
    try:
        kid, payload = _verify_signature(token, keys)
        return _parse_claims(kid, payload, issuer)
    except (ValueError, TypeError, KeyError, RecursionError, JoseError) as error:
        # Our own ValueError messages are safe to record. A library's message may echo the token.
        reason = str(error) if type(error) is ValueError else type(error).__name__
        raise Unauthenticated(reason, presented=True) from None


def check_time(claims: Claims, now: float) -> None:
    """Raise Unauthenticated if the token has expired or was issued in the future."""
    if claims.expires_at <= now:
        raise Unauthenticated(EXPIRED, presented=True)
    if claims.issued_at > now + LEEWAY_SECONDS:
        raise Unauthenticated(ISSUED_LATER, presented=True)


def _verify_signature(token: str, keys: Mapping[str, OKPKey]) -> tuple[str, dict[str, Any]]:
    """Verify the token's header and signature, and return its key id and payload."""
    if len(token) > _MAX_TOKEN_LENGTH:
        raise ValueError("too long")
    encoded_header, _body, signature = token.split(".")
    header = parse_json_object(decode_base64url(encoded_header))
    if set(header) != {"alg", "typ", "kid"}:
        raise ValueError("unexpected header fields")
    kid = _require_string(header["kid"])
    if kid not in keys:
        raise UnknownTokenKey("unknown_key", presented=True)
    if _require_string(header["typ"]).lower() not in _TOKEN_TYPES or header["alg"] != ALGORITHM:
        raise ValueError("wrong typ or alg")
    if len(decode_base64url(signature)) != _SIGNATURE_BYTES:
        raise ValueError("wrong signature length")
    verified = jws.deserialize_compact(token, keys[kid], registry=_REGISTRY)
    return kid, parse_json_object(verified.payload)


def _parse_claims(kid: str, payload: dict[str, Any], issuer: str) -> Claims:
    urls = payload["aud"] if isinstance(payload["aud"], list) else [payload["aud"]]
    audience = next((each for each in Audience if each.build_url(issuer) in urls), None)
    if payload["iss"] != issuer or audience is None:
        raise ValueError("wrong issuer or audience")
    subject = _require_string(payload["sub"])
    if payload["client_id"] != subject:
        raise ValueError("client_id")
    kind = PrincipalKind.AGENT if subject.startswith(f"{Prefix.AGENT}_") else PrincipalKind.SERVICE
    issued_at, expires_at = _require_timestamp(payload["iat"]), _require_timestamp(payload["exp"])
    not_before = _require_timestamp(payload.get("nbf", issued_at))
    if not not_before <= issued_at < expires_at <= issued_at + LIFETIME_SECONDS:
        raise ValueError("invalid lifetime")
    scopes = parse_scopes(_require_string(payload["scope"]).split(" "))
    return Claims(
        token_id=_require_string(payload["jti"]),
        kid=kid,
        principal_id=_parse_id(kind.prefix, subject),
        kind=kind,
        credential_id=_parse_id(Prefix.KEY, _require_string(payload["credential"])),
        scopes=scopes,
        issued_at=issued_at,
        expires_at=expires_at,
        audience=audience,
        follows_grants=payload["scope"] == GRANTED,
    )


def _require_string(value: object) -> str:
    if not isinstance(value, str) or not value:
        raise TypeError("not a string")
    return value


def _require_timestamp(value: object) -> int:
    if isinstance(value, bool) or not isinstance(value, int) or not 0 < value < 2**40:
        raise TypeError("not a timestamp")
    return value


def _parse_id(prefix: Prefix, text: str) -> bytes:
    raw = decode_id(prefix, text)
    if raw is None:
        raise ValueError("invalid ID")
    return raw
