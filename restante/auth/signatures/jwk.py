"""Parse and validate the public keys that agents register as JWKs (RFC 7517).

Parsing is strict, and weak keys and published test keys are rejected. Each key is tied to one
algorithm, whatever algorithm a signature names.
"""

from __future__ import annotations

import base64
import hashlib
import json
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from functools import cache
from math import gcd, isqrt, prod
from typing import Any

from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from http_message_signatures import HTTPSignatureAlgorithm, algorithms

from restante.tokens import encode_base64url


class Algorithm(StrEnum):
    """The supported signature algorithms, named as in RFC 9421, section 6.2."""

    HMAC_SHA256 = "hmac-sha256"
    ED25519 = "ed25519"
    ECDSA_P256_SHA256 = "ecdsa-p256-sha256"
    RSA_PSS_SHA512 = "rsa-pss-sha512"


_VERIFIERS: dict[Algorithm, type[HTTPSignatureAlgorithm]] = {
    Algorithm.HMAC_SHA256: algorithms.HMAC_SHA256,
    Algorithm.ED25519: algorithms.ED25519,
    Algorithm.ECDSA_P256_SHA256: algorithms.ECDSA_P256_SHA256,
    Algorithm.RSA_PSS_SHA512: algorithms.RSA_PSS_SHA512,
}


@dataclass(frozen=True, slots=True)
class VerifyingKey:
    """A key that verifies signatures with one algorithm."""

    key_id: str
    algorithm: Algorithm
    verifier: HTTPSignatureAlgorithm

    @classmethod
    def from_material(cls, key_id: str, algorithm: Algorithm, material: Any) -> VerifyingKey:
        """Build a key from the bytes of a shared secret, or from a `cryptography` public key."""
        return cls(key_id, algorithm, _VERIFIERS[algorithm](public_key=material))

    def verifies(self, signature: bytes, content: bytes) -> bool:
        """Return whether this key made the signature over the content."""
        try:
            self.verifier.verify(signature=signature, message=content)
        except Exception:  # noqa: BLE001 - Every error here means an invalid signature.
            return False
        return True


# Thumbprints (RFC 7638) of keys whose private key is public, grouped by where it is published.

PUBLISHED_THUMBPRINTS = frozenset(
    {
        # Restante's own test vectors
        "n6t8M5xap5zN-Yb98dO-CwWjXMR1XNOmzSNJJAdd5ic",
        "5amHoZG-tFXVzLKXnNbUL7NF3tc_Cs_Fyj0KgjpphEc",
        "Iyuh6gLv3TeYOAj6jYUc00tMIYZC3eqighbuykzB5_E",
        "Z_yyUarOz8G3glrfIXq3y2eTjR0IyFcpXm3Vlrq88vI",
        "Q88uviLrcZgwt_r1Lg61VhTYH4Hdk8eOE6nNyl6eVhw",
        # RFC 9421, appendix B.1
        "BHj8s0GPnMEQtkaULIM-PLgEhLBbuGUQ1vMxmBWZzEo",
        "oD0HwocPBSfpNy5W3bpJeyFGY_IQ_YpqxSjQ3Yd-CLA",
        "ydQXMtvbsOsZyFir-Y7A8t7fKEM1gbKPvyFkdpu4fvI",
        "poqkLGiymh_W0uP6PZFw-dvez3QJT5SolqXBCW38r0U",
        # RFC 8032, section 7.1
        "kPrK_qmxVWaYVA9wwBF6Iuo3vVzz7TxHCTwXBygrS4k",
        "FtIu-VbGrfe_KB6CH7GNwODB72MNxj_ml11dEvO-7kk",
        "FVV5umTuau890q59V-4Ga_R6qWb7ON_ivJc4EjvCwTM",
        "lZI1vM7tnlYapaF5-cy86ptx0tT_8Av721hhiNB5ti4",
        "iiDHHfFVNG6ICMUTsicgrWf1igtFYZEK73xlobt1ah4",
        # RFC 7515, appendix A.3
        "oKIywvGUpTVTyxMQ3bwIIeQUudfr_CkLMjCE19ECD-U",
        # RFC 7517, appendix A.1
        "cn-I_WNMClehiVp51i_0VpOENW1upEerA8sEam5hn-s",
        "NzbLsXh8uDCcd-6MNwXF4W_7noWXFZAfHkxZsRGC9Xs",
        # jwt.io
        "19J8y7Zprt2-QKLjF2I5pVk0OELX6cY2AfaAv1LC_w8",
        "oGDmHqCJ7yzMkWEkrlZVHkvrHIyQwtlDmeq5ForUHeY",
        # RFC 7515, appendix A.2
        "IsUn6_e04MaShXFIISMp4kG62LWzMIPy_MvSA5pJgX8",
    }
)


_SMALL_PRIMES = [n for n in range(2, 2_000) if all(n % d for d in range(2, isqrt(n) + 1))]
_SMALL_PRIMES_PRODUCT = prod(_SMALL_PRIMES)
_FERMAT_STEPS = 100
# ROCA (CVE-2017-15361): the affected primes are powers of 65537 modulo each of these primes.
_ROCA = {
    prime: frozenset(pow(65_537, power, prime) for power in range(prime))
    for prime in (11, 13, 17, 19, 37, 53, 61, 71, 73, 79, 97, 103, 107, 109, 127, 151, 157)
}


def is_weak_modulus(modulus: int) -> bool:
    """Return whether an RSA modulus has a small factor, two close factors or the ROCA weakness."""
    if gcd(modulus, _SMALL_PRIMES_PRODUCT) != 1:
        return True
    root = isqrt(modulus)
    for a in range(root, root + _FERMAT_STEPS):
        difference = a * a - modulus
        if difference >= 0 and isqrt(difference) ** 2 == difference:
            return True
    return all(modulus % prime in powers for prime, powers in _ROCA.items())


PRIVATE_FIELDS = frozenset({"d", "p", "q", "dp", "dq", "qi", "oth", "k"})
_ALGORITHMS = {
    Algorithm.ED25519: ("EdDSA", "Ed25519"),
    Algorithm.ECDSA_P256_SHA256: ("ES256",),
    Algorithm.RSA_PSS_SHA512: ("PS512",),
}
_REQUIRED_FIELDS = {
    "OKP": ("crv", "kty", "x"),
    "EC": ("crv", "kty", "x", "y"),
    "RSA": ("e", "kty", "n"),
}
_RSA_BITS = range(2048, 8193)
_RSA_EXPONENTS = range(65_537, 2**256, 2)
_ED25519_PRIME = 2**255 - 19
_ED25519_D = -121_665 * pow(121_666, -1, _ED25519_PRIME) % _ED25519_PRIME
# The y coordinates of the points of order 1, 2, 4 and 8. Anyone can forge signatures for them.
_ED25519_SMALL_ORDER = frozenset(
    int.from_bytes(bytes.fromhex(text), "little")
    for text in (
        "26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05",
        "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a",
    )
) | {0, 1, _ED25519_PRIME - 1}

PublicKey = ed25519.Ed25519PublicKey | ec.EllipticCurvePublicKey | rsa.RSAPublicKey


class InvalidPublicKey(Exception):
    """A JWK is not acceptable. The message is meant to follow the name of the field."""


def validate_public_key(jwk: Mapping[str, Any]) -> tuple[Algorithm, PublicKey]:
    """Parse a JWK for registration and check that it is safe to use. Raises InvalidPublicKey."""
    algorithm, key = parse_jwk(jwk)
    if PRIVATE_FIELDS & jwk.keys():
        raise InvalidPublicKey(
            "contains a private key, which is now exposed. Generate a new key pair and send only "
            "the public key"
        )
    if jwk.get("use", "sig") != "sig" or "verify" not in (jwk.get("key_ops") or ["verify"]):
        raise InvalidPublicKey(
            "has a `use` or `key_ops` field that does not allow verifying signatures"
        )
    if jwk.get("alg") not in (None, *_ALGORITHMS[algorithm]):
        raise InvalidPublicKey(
            f"has an `alg` field that does not match the key. Use {_ALGORITHMS[algorithm][0]}, or "
            "omit `alg`"
        )
    if thumbprint(jwk) in PUBLISHED_THUMBPRINTS or _is_guessable(key):
        raise InvalidPublicKey(
            "is a published test key, so anyone can sign with it. Generate a new key pair"
        )
    if isinstance(key, rsa.RSAPublicKey):
        _check_rsa(key)
    return algorithm, key


def parse_jwk(jwk: Mapping[str, Any]) -> tuple[Algorithm, PublicKey]:
    """Return a JWK's algorithm and key, checking its curve or size. Raises InvalidPublicKey."""
    try:
        match jwk.get("kty"), jwk.get("crv"):
            case "OKP", "Ed25519":
                return Algorithm.ED25519, _parse_ed25519(_decode_field(jwk, "x", 32))
            case "EC", "P-256":
                x, y = (int.from_bytes(_decode_field(jwk, name, 32)) for name in ("x", "y"))
                numbers = ec.EllipticCurvePublicNumbers(x, y, ec.SECP256R1())
                return Algorithm.ECDSA_P256_SHA256, numbers.public_key()
            case "RSA", _:
                e, n = (int.from_bytes(_decode_field(jwk, name)) for name in ("e", "n"))
                if n.bit_length() not in _RSA_BITS:
                    raise InvalidPublicKey(f"must have 2048 to 8192 bits, but has {n.bit_length()}")
                return Algorithm.RSA_PSS_SHA512, rsa.RSAPublicNumbers(e, n).public_key()
    except (ValueError, OverflowError):
        raise InvalidPublicKey("is not a valid public key") from None
    raise InvalidPublicKey("must be an Ed25519, P-256 or RSA public key")


def thumbprint(jwk: Mapping[str, Any]) -> str:
    """Return the SHA-256 thumbprint of a JWK (RFC 7638)."""
    text = json.dumps(canonical_jwk(jwk), separators=(",", ":"), sort_keys=True)
    return encode_base64url(hashlib.sha256(text.encode()).digest())


def canonical_jwk(jwk: Mapping[str, Any]) -> dict[str, str]:
    """Return only the fields of a JWK that define the key."""
    return {name: jwk[name] for name in _REQUIRED_FIELDS[jwk["kty"]]}


def _parse_ed25519(raw: bytes) -> ed25519.Ed25519PublicKey:
    y = int.from_bytes(raw, "little") & (2**255 - 1)
    # The point is on the curve only if x² is a square (RFC 8032, section 5.1.3).
    numerator, denominator = y * y - 1, _ED25519_D * y * y + 1
    legendre_symbol = pow(numerator * denominator, (_ED25519_PRIME - 1) // 2, _ED25519_PRIME)
    if y >= _ED25519_PRIME or legendre_symbol == _ED25519_PRIME - 1:
        raise InvalidPublicKey("is not a point on the Ed25519 curve")
    if y in _ED25519_SMALL_ORDER:
        raise InvalidPublicKey(
            "is a weak key that accepts forged signatures. Generate a new key pair"
        )
    return ed25519.Ed25519PublicKey.from_public_bytes(raw)


def _check_rsa(key: rsa.RSAPublicKey) -> None:
    numbers = key.public_numbers()
    if numbers.e not in _RSA_EXPONENTS:
        raise InvalidPublicKey("must have an odd exponent of at least 65537")
    if is_weak_modulus(numbers.n):
        raise InvalidPublicKey(
            "is a weak key whose modulus can be factored. Generate a new key pair"
        )


def _is_guessable(key: PublicKey) -> bool:
    """Return whether the private key is a trivial value, such as a small number."""
    if isinstance(key, ed25519.Ed25519PublicKey):
        return key.public_bytes_raw() in _guessable_ed25519()
    if isinstance(key, ec.EllipticCurvePublicKey):
        return key.public_numbers().x in _guessable_p256()
    return False


@cache
def _guessable_ed25519() -> frozenset[bytes]:
    seeds = [bytes([byte]) * 32 for byte in range(256)]
    seeds += [bytes(range(start, start + 32)) for start in (0, 1)]
    seeds += [number.to_bytes(32, order) for number in range(256) for order in ("big", "little")]
    private = ed25519.Ed25519PrivateKey.from_private_bytes
    return frozenset(private(seed).public_key().public_bytes_raw() for seed in seeds)


@cache
def _guessable_p256() -> frozenset[int]:
    scalars = [*range(1, 257), *(int.from_bytes(bytes([byte]) * 32) for byte in range(1, 255))]
    derive = ec.derive_private_key
    keys = (derive(scalar, ec.SECP256R1()).public_key() for scalar in scalars)
    return frozenset(key.public_numbers().x for key in keys)


def _decode_field(jwk: Mapping[str, Any], name: str, length: int | None = None) -> bytes:
    """Decode a field of a JWK, which must be canonical base64url."""
    text = jwk.get(name)
    if not isinstance(text, str):
        raise InvalidPublicKey(f"must have a string in the `{name}` field")
    try:
        raw = base64.urlsafe_b64decode(text.encode("ascii") + b"=" * (-len(text) % 4))
    except ValueError:
        raise InvalidPublicKey(f"has invalid base64url in the `{name}` field") from None
    if encode_base64url(raw) != text or len(raw) != (length or len(raw)):
        raise InvalidPublicKey(
            f"has the wrong length or non-canonical base64url in the `{name}` field"
        )
    return raw
