"""Keys that verify. A key is for one algorithm, whatever a signature says of itself."""

from __future__ import annotations

import base64
import binascii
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

# MERGED restante/identity/signatures/keys


class Algorithm(StrEnum):
    """The names of the registry of RFC 9421, section 6.2."""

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
    """A key by its id, with the algorithm that it is for.

    `since`: seconds since 1970, from which on every nonce it has used is known. What was signed before
    may have been used in a time that a restored backup knows nothing of.
    """

    key_id: str
    algorithm: Algorithm
    verifier: HTTPSignatureAlgorithm
    since: float = 0.0

    @classmethod
    def of(
        cls, key_id: str, algorithm: Algorithm, material: Any, *, since: float = 0.0
    ) -> VerifyingKey:
        """A key; `material`: the bytes of a shared secret, or a public key of `cryptography`."""
        return cls(key_id, algorithm, _VERIFIERS[algorithm](public_key=material), since)

    def verifies(self, signature: bytes, content: bytes) -> bool:
        """Whether the signature is one of the content by this key."""
        try:
            self.verifier.verify(signature=signature, message=content)
        except Exception:  # noqa: BLE001 - of the library and of cryptography: all mean the same
            return False
        return True


# MERGED restante/identity/signatures/published_keys
# Keys whose private halves anybody can read: their thumbprints (RFC 7638), by where they are printed.

PUBLISHED = frozenset(
    {
        # the profile's vectors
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


# MERGED restante/identity/signatures/rsa_weakness
# RSA moduli that can be factored by what is known of how they were made.

_SMALL_PRIMES = [n for n in range(2, 2_000) if all(n % d for d in range(2, isqrt(n) + 1))]
_PRODUCT = prod(_SMALL_PRIMES)
_FERMAT_STEPS = 100
# Primes made by a faulty library (CVE-2017-15361) are powers of 65537 modulo all of these
_ROCA = {
    prime: frozenset(pow(65_537, power, prime) for power in range(prime))
    for prime in (11, 13, 17, 19, 37, 53, 61, 71, 73, 79, 97, 103, 107, 109, 127, 151, 157)
}


def is_weak_modulus(modulus: int) -> bool:
    """Whether it has a small factor, two close ones, or ones of the faulty library."""
    if gcd(modulus, _PRODUCT) != 1:
        return True
    root = isqrt(modulus)
    for a in range(root, root + _FERMAT_STEPS):
        rest = a * a - modulus
        if rest >= 0 and isqrt(rest) ** 2 == rest:
            return True
    return all(modulus % prime in powers for prime, powers in _ROCA.items())


# MERGED restante/identity/signatures/public_keys
# Public keys that agents register, as JWKs (RFC 7517): read strictly, weak and published ones refused.

PRIVATE = frozenset({"d", "p", "q", "dp", "dq", "qi", "oth", "k"})
_ALGORITHMS = {
    Algorithm.ED25519: ("EdDSA", "Ed25519"),
    Algorithm.ECDSA_P256_SHA256: ("ES256",),
    Algorithm.RSA_PSS_SHA512: ("PS512",),
}
_REQUIRED = {"OKP": ("crv", "kty", "x"), "EC": ("crv", "kty", "x", "y"), "RSA": ("e", "kty", "n")}
_RSA_BITS = range(2048, 8193)
_RSA_EXPONENTS = range(65_537, 2**256, 2)
_FIELD = 2**255 - 19
_ED25519_D = -121_665 * pow(121_666, -1, _FIELD) % _FIELD
# the second coordinates of the points of order 1, 2, 4 and 8: such a key verifies for anybody
_ED25519_SMALL = frozenset(
    int.from_bytes(bytes.fromhex(text), "little")
    for text in (
        "26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05",
        "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a",
    )
) | {0, 1, _FIELD - 1}

PublicKey = ed25519.Ed25519PublicKey | ec.EllipticCurvePublicKey | rsa.RSAPublicKey


class KeyRefused(Exception):
    """Why a JWK is not taken, as a sentence about it."""


def read_public_key(jwk: Mapping[str, Any]) -> tuple[Algorithm, PublicKey]:
    """The key of a JWK that may be registered, and what it is for. Raises KeyRefused."""
    algorithm, key = key_of(jwk)
    if PRIVATE & jwk.keys():
        raise KeyRefused("holds a private key, which nobody else should have seen: make a new one")
    if jwk.get("use", "sig") != "sig" or "verify" not in (jwk.get("key_ops") or ["verify"]):
        raise KeyRefused("is not for signatures, by its `use` or `key_ops`")
    if jwk.get("alg") not in (None, *_ALGORITHMS[algorithm]):
        raise KeyRefused(f"is for another algorithm than {algorithm}, by its `alg`")
    if thumbprint(jwk) in PUBLISHED or _is_guessable(key):
        raise KeyRefused("is a published test key: anybody can sign with it")
    if isinstance(key, rsa.RSAPublicKey):
        _check_rsa(key)
    return algorithm, key


def key_of(jwk: Mapping[str, Any]) -> tuple[Algorithm, PublicKey]:
    """The key of a JWK, on its curve, and what it is for. Raises KeyRefused."""
    try:
        match jwk.get("kty"), jwk.get("crv"):
            case "OKP", "Ed25519":
                return Algorithm.ED25519, _ed25519(_bytes(jwk, "x", 32))
            case "EC", "P-256":
                x, y = (int.from_bytes(_bytes(jwk, name, 32)) for name in ("x", "y"))
                numbers = ec.EllipticCurvePublicNumbers(x, y, ec.SECP256R1())
                return Algorithm.ECDSA_P256_SHA256, numbers.public_key()
            case "RSA", _:
                e, n = (int.from_bytes(_bytes(jwk, name)) for name in ("e", "n"))
                if n.bit_length() not in _RSA_BITS:
                    raise KeyRefused("must have 2048 to 8192 bits")
                return Algorithm.RSA_PSS_SHA512, rsa.RSAPublicNumbers(e, n).public_key()
    except (ValueError, OverflowError):
        raise KeyRefused("is no valid key") from None
    raise KeyRefused("must be an Ed25519, P-256 or RSA public key")


def thumbprint(jwk: Mapping[str, Any]) -> str:
    """RFC 7638, with SHA-256."""
    members = {name: jwk[name] for name in _REQUIRED[jwk["kty"]]}
    digest = hashlib.sha256(json.dumps(members, separators=(",", ":"), sort_keys=True).encode())
    return base64.urlsafe_b64encode(digest.digest()).rstrip(b"=").decode()


def canonical(jwk: Mapping[str, Any]) -> dict[str, str]:
    """The members that are the key, and nothing else."""
    return {name: jwk[name] for name in _REQUIRED[jwk["kty"]]}


def _ed25519(raw: bytes) -> ed25519.Ed25519PublicKey:
    y = int.from_bytes(raw, "little") & (2**255 - 1)
    # x² of the curve's equation has to be a square (RFC 8032, section 5.1.3)
    above, below = y * y - 1, _ED25519_D * y * y + 1
    if y >= _FIELD or pow(above * below, (_FIELD - 1) // 2, _FIELD) == _FIELD - 1:
        raise KeyRefused("is no point of its curve")
    if y in _ED25519_SMALL:
        raise KeyRefused("is weak: it verifies signatures that nobody made")
    return ed25519.Ed25519PublicKey.from_public_bytes(raw)


def _check_rsa(key: rsa.RSAPublicKey) -> None:
    numbers = key.public_numbers()
    if numbers.e not in _RSA_EXPONENTS:
        raise KeyRefused("must have an odd exponent of at least 65537")
    if is_weak_modulus(numbers.n):
        raise KeyRefused("is weak: its modulus can be factored")


def _is_guessable(key: PublicKey) -> bool:
    """Whether its private half is the first that anybody would try."""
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


def _bytes(jwk: Mapping[str, Any], name: str, length: int | None = None) -> bytes:
    """A member's bytes, in the one spelling that base64url has for them."""
    text = jwk.get(name)
    if not isinstance(text, str):
        raise KeyRefused(f"lacks the member `{name}`")
    try:
        raw = base64.urlsafe_b64decode(text.encode("ascii") + b"=" * (-len(text) % 4))
    except (ValueError, binascii.Error):
        raise KeyRefused(f"has no base64url in `{name}`") from None
    if base64.urlsafe_b64encode(raw).rstrip(b"=").decode() != text or len(raw) != (
        length or len(raw)
    ):
        raise KeyRefused(f"has not the right bytes in `{name}`")
    return raw
