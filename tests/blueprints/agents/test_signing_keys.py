"""Tests for creating, registering, listing and revoking request signing keys."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from restante.audit.listing import list_entries
from restante.auth.signatures.jwk import is_weak_modulus
from tests.blueprints.support.problems import problem
from tests.support.signer import number, public_jwk
from tests.support.vectors import rfc9421 as vectors
from tests.support.world import Caller, World, verbs

pytestmark = pytest.mark.usefixtures("stopped_clock")

KEYS: dict[str, Callable[[], Any]] = {
    "ed25519": ed25519.Ed25519PrivateKey.generate,
    "ecdsa-p256-sha256": lambda: ec.generate_private_key(ec.SECP256R1()),
    "rsa-pss-sha512": lambda: rsa.generate_private_key(65_537, 2048),
}
P256_ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551


def test_generated_key_lasts_a_day_and_its_secret_is_not_listed(alice: Caller) -> None:
    created = alice.post("A/signing-keys")
    assert created.status_code == 201, created.text
    assert created.json.keys() == {"key_id", "algorithm", "secret", "expires_at"}
    assert created.json["algorithm"] == "hmac-sha256"
    assert len(created.json["secret"]) >= 43
    assert created.headers["Cache-Control"] == "no-store"
    (listed,) = alice.get("A/signing-keys").json["keys"]
    assert listed["key_id"] == created.json["key_id"]
    assert listed["public_jwk"] is None
    assert created.json["secret"] not in alice.get("A/signing-keys").text
    begins, ends = (datetime.fromisoformat(listed[name]) for name in ("created_at", "expires_at"))
    assert (ends - begins).total_seconds() == 86_400


@pytest.mark.parametrize("algorithm", KEYS)
def test_public_key_stays_registered_until_revoked(alice: Caller, algorithm: str) -> None:
    jwk = public_jwk(KEYS[algorithm]())
    created = alice.post("A/signing-keys", {"public_jwk": {**jwk, "kid": "mine", "use": "sig"}})
    assert created.status_code == 201, created.text
    assert created.json == {
        "key_id": created.json["key_id"],
        "algorithm": algorithm,
        "expires_at": None,
    }
    (listed,) = alice.get("A/signing-keys").json["keys"]
    assert listed["public_jwk"] == jwk

    ended = alice.call("DELETE", f"A/signing-keys/{created.json['key_id']}")
    assert ended.status_code == 200
    assert alice.get("A/signing-keys").json["keys"] == []
    again = alice.call("DELETE", f"A/signing-keys/{created.json['key_id']}")
    assert again.json == ended.json


def test_token_older_than_a_minute_cannot_create_a_key(world: World, alice: Caller) -> None:
    world.pass_time(59)
    assert alice.post("A/signing-keys", {}).status_code == 201
    world.pass_time(2)
    assert problem(alice.post("A/signing-keys", {})) == (403, "token-too-old")
    jwk = public_jwk(KEYS["ed25519"]())
    refused = alice.post("A/signing-keys", {"public_jwk": jwk})
    assert problem(refused) == (403, "token-too-old")


def test_credential_gets_the_same_shared_key_for_half_a_day(
    world: World, alice: Caller, bob: Caller
) -> None:
    def ask_after(hours: int) -> Any:
        world.pass_time(hours * 3600)
        return world.narrowed(alice, verbs("main")).post("A/signing-keys", {}).json

    first = ask_after(0)
    assert bob.post("A/signing-keys", {}).json["secret"] != first["secret"]
    assert [ask_after(2) for _ in range(5)] == [first] * 5
    second = ask_after(3)
    assert ask_after(0) == second != first
    world.narrowed(alice, verbs("main")).call("DELETE", f"A/signing-keys/{second['key_id']}")
    assert ask_after(0)["secret"] not in (first["secret"], second["secret"])


def test_only_a_fifth_public_key_returns_409(alice: Caller, bob: Caller) -> None:
    *bodies, fifth = ({"public_jwk": public_jwk(KEYS["ed25519"]())} for _ in range(5))
    created = [alice.post("A/signing-keys", body).json["key_id"] for body in bodies]
    assert [alice.post("A/signing-keys", body).json["key_id"] for body in bodies] == created
    assert problem(alice.post("A/signing-keys", fifth)) == (409, "too-many-keys")
    assert alice.post("A/signing-keys", {}).status_code == 201
    assert bob.post("A/signing-keys", fifth).status_code == 201
    assert alice.call("DELETE", f"A/signing-keys/{created[0]}").status_code == 200
    assert alice.post("A/signing-keys", fifth).status_code == 201


def test_key_creation_rejects_an_idempotency_key(alice: Caller) -> None:
    response = alice.post("A/signing-keys", {}, headers={"Idempotency-Key": "once"})
    assert problem(response) == (422, "validation-error")
    assert response.json["errors"][0]["pointer"] == "Idempotency-Key"
    assert alice.get("A/signing-keys").json["keys"] == []


def test_other_principals_cannot_access_signing_keys(
    world: World, alice: Caller, bob: Caller, ci: Caller
) -> None:
    key_id = alice.post("A/signing-keys", {}).json["key_id"]
    world.tenant("rival", "main")
    rival = world.agent("rival", "alice", verbs("main"))
    for other in (bob, rival):
        for name in (key_id, "key_" + "0" * 32, "nonsense"):
            response = other.call("DELETE", f"A/signing-keys/{name}")
            assert problem(response) == (404, "not-found")
        assert other.get(f"/api/v1/agents/{alice.id}/signing-keys").status_code == 404
    assert ci.post(f"/api/v1/agents/{ci.id}/signing-keys", {}).status_code == 404
    assert len(alice.get("A/signing-keys").json["keys"]) == 1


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
def test_weak_published_or_malformed_key_returns_422(alice: Caller, why: str) -> None:
    response = alice.post("A/signing-keys", {"public_jwk": REFUSED[why]})
    assert problem(response) == (422, "validation-error")
    assert response.json["errors"][0]["pointer"] == "/public_jwk"
    assert alice.get("A/signing-keys").json["keys"] == []


def test_key_creation_and_revocation_are_audited(world: World, alice: Caller) -> None:
    key_id = alice.post("A/signing-keys", {}).json["key_id"]
    for _ in range(2):
        alice.call("DELETE", f"A/signing-keys/{key_id}")
    page = world.state.database.run(
        lambda s: list_entries(s, world.tenants["acme"], limit=10, target=key_id)
    )
    found = [(entry.action, entry.actor_id) for entry in page.items]
    assert sorted(found) == [
        ("signing_key.create", alice.id),
        ("signing_key.revoke", alice.id),
    ]


def test_rsa_modulus_with_close_factors_is_weak() -> None:
    assert is_weak_modulus(1_000_000_007 * 1_000_000_009)
    assert not is_weak_modulus(1_000_000_007 * (2**127 - 1))
