"""Tests for the public keys that a `private_key_jwt` credential may have."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from restante.auth.signatures.jwk import is_weak_modulus
from tests.blueprints.support.problems import problem
from tests.support.signer import number, public_jwk
from tests.support.vectors import rfc9421 as vectors
from tests.support.world import Caller

pytestmark = pytest.mark.usefixtures("stopped_clock")

KEYS: dict[str, Callable[[], Any]] = {
    "ed25519": ed25519.Ed25519PrivateKey.generate,
    "ecdsa-p256-sha256": lambda: ec.generate_private_key(ec.SECP256R1()),
    "rsa-pss-sha512": lambda: rsa.generate_private_key(65_537, 2048),
}
P256_ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551


def register(admin: Caller, agent: Caller, jwk: dict[str, Any]) -> Any:
    body = {"type": "public_jwk", "public_jwk": jwk}
    return admin.post(f"admin/agents/{agent.id}/credentials", body)


@pytest.mark.parametrize("algorithm", KEYS)
def test_strong_key_is_accepted(admin: Caller, alice: Caller, algorithm: str) -> None:
    assert register(admin, alice, public_jwk(KEYS[algorithm]())).status_code == 201


def jwk_from_seed(x: bytes) -> dict[str, str]:
    return public_jwk(ed25519.Ed25519PrivateKey.from_private_bytes(x))


SMALL_RSA = public_jwk(rsa.generate_private_key(65_537, 1024))  # noqa: S505 - the key is deliberately weak
GOOD_RSA = public_jwk(rsa.generate_private_key(65_537, 2048))
GOOD = public_jwk(ed25519.Ed25519PrivateKey.generate())
POINT = public_jwk(ec.generate_private_key(ec.SECP256R1()))
REFUSED: dict[str, dict[str, Any]] = {
    "no members": {},
    "symmetric": {"kty": "oct", "k": "c2VjcmV0"},
    "another curve": {**POINT, "crv": "P-384"},
    "short x": {**GOOD, "x": GOOD["x"][:-2]},
    "another spelling": {**GOOD, "x": GOOD["x"] + "="},
    "x is a number": {**GOOD, "x": 7},
    "private": {**GOOD, "d": GOOD["x"]},
    "for encryption": {**GOOD, "use": "enc"},
    "for signing only": {**GOOD, "key_ops": ["sign"]},
    "another algorithm": {**GOOD_RSA, "alg": "RS256"},
    "off the curve": {**POINT, "y": number(int.from_bytes(b"\1" * 32), 32)},
    "1024 bits": SMALL_RSA,
    "8200 bits": {**GOOD_RSA, "n": number(2**8199 + 1)},
    "exponent 3": {**GOOD_RSA, "e": "Aw"},
    "even exponent": {**GOOD_RSA, "e": number(65_538)},
    "a small factor": {**GOOD_RSA, "n": number(3 * (2**2047 + 9))},
    "close factors": {**GOOD_RSA, "n": number((2**1024 + 643) * (2**1024 + 645))},
    "order 1": {"kty": "OKP", "crv": "Ed25519", "x": number(1 << 248, 32)},
    "order 4": {"kty": "OKP", "crv": "Ed25519", "x": number(0, 32)},
    "not below the field": {"kty": "OKP", "crv": "Ed25519", "x": number(2**256 - 1, 32)},
    "not a point": {"kty": "OKP", "crv": "Ed25519", "x": number(2 << 248, 32)},
    "seed of zeros": jwk_from_seed(bytes(32)),
    "seed that counts": jwk_from_seed(bytes(range(32))),
    "private key one": public_jwk(ec.derive_private_key(1, ec.SECP256R1())),
    "private key minus one": public_jwk(ec.derive_private_key(P256_ORDER - 1, ec.SECP256R1())),
    **{f"published {key['keyid']}": key["public_jwk"] for key in vectors.DATA["profile_keys"]},
    **{
        f"published {name}": {m: v for m, v in key["private_jwk"].items() if m in "ktycrvxyne"}
        for name, key in vectors.DATA["keys"].items()
        if "private_jwk" in key
    },
}


@pytest.mark.parametrize("why", REFUSED)
def test_weak_published_or_malformed_key_returns_422(
    admin: Caller, alice: Caller, why: str
) -> None:
    response = register(admin, alice, REFUSED[why])
    assert problem(response) == (422, "validation-error")
    assert response.json["errors"][0]["pointer"] == "/public_jwk"
    assert len(admin.get(f"admin/agents/{alice.id}/credentials").json["credentials"]) == 1


def test_rsa_modulus_with_close_factors_is_weak() -> None:
    assert is_weak_modulus(1_000_000_007 * 1_000_000_009)
    assert not is_weak_modulus(1_000_000_007 * (2**127 - 1))
