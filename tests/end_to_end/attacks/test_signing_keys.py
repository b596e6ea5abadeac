"""Attacks on request signing keys."""

from __future__ import annotations

from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import load_pem_public_key
from sqlalchemy import func, select

from restante.models.auth import SigningKey
from tests.end_to_end.attacks.http_client import JSON
from tests.end_to_end.attacks.target_server import SCOPES, Attacker
from tests.support.http_client import bearer
from tests.support.signer import b64url, number, public_jwk
from tests.support.signing_caller import SigningCaller, add_signing_key
from tests.support.vectors import rfc9421 as vectors


def test_token_and_key_must_belong_to_the_same_client(alice: Attacker) -> None:
    tenant = alice.target_server.tenant()
    one, other = (add_signing_key(tenant.agent(*SCOPES).signed_in()) for _ in range(2))
    mixed = SigningCaller(one.caller, other.signer.key_id, other.signer.key)
    for method, path, body in (("GET", "A/inbox/stats", b""), ("POST", "A/inbox/claim", b"{}")):
        assert mixed.call(method, path, body).problem == "401 signature-unknown-key"
    fields = other.fields("GET", one.caller.address("A/inbox/stats"))
    swapped = {**fields, **bearer(one.caller.token)}
    assert one.send("GET", "A/inbox/stats", b"", swapped).problem == "401 signature-unknown-key"
    assert one.call("GET", "A/inbox/stats").status_code == 200


def test_missing_required_signature_is_rejected(alice: Attacker) -> None:
    who = (
        alice.target_server.tenant(require_signatures=True)
        .agent(*SCOPES)
        .signed_in(" ".join(SCOPES))
    )
    sent: list[tuple[str, str, Any]] = [
        ("POST", "A/inbox/claim", {}),
        ("POST", "A/inbox/commit", {"through_cursor": 0}),
        ("POST", "A/events", {"project": "a", "type": "t", "payload": {}}),
        ("POST", "/api/v1/events", {"recipients": [], "project": "a", "payload": {}}),
        ("DELETE", "A/signing-keys/key_x", None),
    ]
    for method, path, body in sent:
        response = who.call(method, path, json=body)
        assert response.problem == "401 signature-missing", path
        wanted = response.headers["Accept-Signature"]
        for name in ("@method", "@authority", "@path", "content-digest"):
            assert f'"{name}"' in wanted
        assert response.headers["WWW-Authenticate"].startswith("Bearer ")
    assert who.call("GET", "A/inbox").status_code == 200
    assert who.post("A/signing-keys").status_code == 201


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


def test_published_test_keys_cannot_be_registered(alice: Attacker) -> None:
    keys = [*APPENDIX_B, *published()]
    assert len(keys) > 4
    for jwk in keys:
        response = alice.post("A/signing-keys", {"public_jwk": jwk})
        assert response.problem == "422 validation-error", jwk
    assert count_stored_keys(alice) == 0


def count_stored_keys(alice: Attacker) -> int:
    counted = select(func.count()).where(SigningKey.principal_id == alice.raw)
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
    alice: Attacker, what: str, caplog: pytest.LogCaptureFixture
) -> None:
    """Rejected keys are not stored, and private keys are never echoed."""
    caplog.set_level("INFO")
    jwk = WEAK[what]
    response = alice.post("A/signing-keys", {"public_jwk": jwk})
    assert response.problem == "422 validation-error"
    assert count_stored_keys(alice) == 0
    if "d" in jwk:
        assert jwk["d"] not in response.data.decode()
        assert jwk["d"] not in caplog.text
    content = b'{"public_jwk": ' + b"[" * 3000 + b"]" * 3000 + b"}"
    fields = {**bearer(alice.token), **JSON}
    deep = alice.client.send("POST", alice.address("A/signing-keys"), fields, content)
    assert deep.status_code in (400, 422)
