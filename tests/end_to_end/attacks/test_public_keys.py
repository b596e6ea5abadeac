"""Attacks on the public keys with which clients authenticate."""

from __future__ import annotations

from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import load_pem_public_key
from sqlalchemy import func, select

from restante.models.auth import PUBLIC_JWK, Credential
from tests.end_to_end.attacks.http_client import JSON
from tests.end_to_end.attacks.target_server import Attacker
from tests.support.http_client import bearer
from tests.support.signer import b64url, number, public_jwk
from tests.support.vectors import rfc9421 as vectors


@pytest.fixture
def admin(alice: Attacker) -> Attacker:
    return alice.tenant.service("tenant:agents:write", "tenant:grants:write").signed_in()


def register(admin: Attacker, agent: Attacker, jwk: dict[str, Any]) -> Any:
    body = {"type": "public_jwk", "public_jwk": jwk}
    return admin.post(f"admin/agents/{agent.id}/credentials", body)


def published() -> list[dict[str, str]]:
    """Return the keys of the test vectors, including RFC 9421 appendix B, as JWKs."""
    found = []
    for key in [*vectors.DATA["profile_keys"], *vectors.DATA.get("rfc_keys", [])]:
        loaded: Any = load_pem_public_key(key["public_pem"].encode())

        class Half:
            """What `public_jwk` takes."""

            @staticmethod
            def public_key(own: Any = loaded) -> Any:
                return own

        found.append(public_jwk(Half))
    return found


APPENDIX_B = (
    {  # test-key-ed25519
        "kty": "OKP",
        "crv": "Ed25519",
        "x": "JrQLj5P_89iXES9-vFgrIy29clF9CC_oPPsw3c5D0bs",
    },
    {  # test-key-ecc-p256
        "kty": "EC",
        "crv": "P-256",
        "x": "qIVYZVLCrPZHGHjP17CTW0_-D9Lfw0EkjqF7xB4FivA",
        "y": "Mc4nN9LTDOBhfoUeg8Ye9WedFRhnZXZJA12Qp0zZ6F0",
    },
)


def test_published_test_keys_cannot_be_registered(admin: Attacker, alice: Attacker) -> None:
    keys = [*APPENDIX_B, *published()]
    assert len(keys) > 4
    for jwk in keys:
        response = register(admin, alice, jwk)
        assert response.problem == "422 validation-error", jwk
    assert count_stored_keys(alice) == 0


def count_stored_keys(alice: Attacker) -> int:
    counted = select(func.count()).where(
        Credential.principal_id == alice.raw, Credential.kind == PUBLIC_JWK
    )
    return int(alice.target_server.run(lambda s: s.execute(counted).scalar_one()))


def weak() -> dict[str, dict[str, Any]]:
    small = public_jwk(rsa.generate_private_key(65537, 1024))  # noqa: S505 - weak on purpose
    large = public_jwk(rsa.generate_private_key(65537, 2048))
    curve = public_jwk(ec.generate_private_key(ec.SECP256R1()))
    edwards = ed25519.Ed25519PrivateKey.generate()
    good = public_jwk(edwards)
    return {
        "RSA of 1024 bits": small,
        "e is 1": {**large, "e": "AQ"},
        "e is 3 and even n": {**large, "e": "Aw", "n": number(2**2047)},
        "e is even": {**large, "e": "Ag"},
        "P-192": {"kty": "EC", "crv": "P-192", "x": b64url(bytes(24)), "y": b64url(bytes(24))},
        "P-384": {**curve, "crv": "P-384"},
        "secp256k1": {**curve, "crv": "secp256k1"},
        "a point that is not on the curve": {**curve, "y": number(5, 32)},
        "the identity": {"kty": "OKP", "crv": "Ed25519", "x": b64url(b"\x01" + bytes(31))},
        "a point of small order": {"kty": "OKP", "crv": "Ed25519", "x": b64url(bytes(32))},
        "another of small order": {
            "kty": "OKP",
            "crv": "Ed25519",
            "x": b64url(
                bytes.fromhex("26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05")
            ),
        },
        "with its private half": {**good, "d": b64url(edwards.private_bytes_raw())},
        "symmetric": {"kty": "oct", "k": b64url(bytes(32))},
        "X25519": {**good, "crv": "X25519"},
        "no object": {},
        "a number": {**good, "x": 5},
        "padded": {**good, "x": good["x"] + "="},
        "short": {**good, "x": good["x"][:20]},
    }


WEAK = weak()


@pytest.mark.parametrize("what", WEAK)
def test_weak_or_malformed_keys_are_rejected(
    admin: Attacker, alice: Attacker, what: str, caplog: pytest.LogCaptureFixture
) -> None:
    """Rejected keys are not stored, and private keys are never echoed."""
    caplog.set_level("INFO")
    jwk = WEAK[what]
    response = register(admin, alice, jwk)
    assert response.problem == "422 validation-error"
    assert count_stored_keys(alice) == 0
    if "d" in jwk:
        assert jwk["d"] not in response.data.decode()
        assert jwk["d"] not in caplog.text
    content = b'{"public_jwk": ' + b"[" * 3000 + b"]" * 3000 + b"}"
    fields = {**bearer(admin.token), **JSON}
    deep = alice.client.send(
        "POST", alice.address(f"admin/agents/{alice.id}/credentials"), fields, content
    )
    assert deep.status_code in (400, 422)
