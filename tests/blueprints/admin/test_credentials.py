"""Tests for managing agent and service credentials, on each database."""

from __future__ import annotations

import json
from base64 import urlsafe_b64encode
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC
from functools import partial
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from joserfc.jwk import OKPKey

from restante.auth.oauth.assertions import ASSERTION_TYPE
from restante.auth.oauth.refresh_tokens import FAMILY_LIFETIME, create_family
from restante.ids import Prefix, decode_id, encode_id, new_id
from restante.models.auth import Login
from restante.storage.clock import database_now
from tests.blueprints.support.administration import administrator, audited
from tests.blueprints.support.problems import pointers
from tests.support.world import Caller, World, unknown_id, verbs

pytestmark = pytest.mark.usefixtures("database")


@pytest.fixture(params=["agents", "services"])
def machine(request: pytest.FixtureRequest, world: World) -> tuple[str, Caller]:
    """Return the credentials path and the caller of an agent or a service."""
    if request.param == "agents":
        one = world.agent("acme", "builder", verbs("main"))
    else:
        one = world.service("acme", "ci", ["agent:main:publish", "tenant:audit:read"])
    return f"admin/{request.param}/{one.id}/credentials", one


def new_key() -> tuple[Ed25519PrivateKey, dict[str, str]]:
    key = Ed25519PrivateKey.generate()
    return key, OKPKey.import_key(key.public_key()).as_dict(private=False)


def assertion_token_status(world: World, who: str, key: Ed25519PrivateKey) -> int:
    """Request a token with a signed assertion and return the status code."""
    issuer = world.state.settings.public_url
    now = int(world.state.database.run(database_now).replace(tzinfo=UTC).timestamp())
    claims = {"iss": who, "sub": who, "aud": issuer, "jti": new_id().hex(), "exp": now + 60}
    parts = [{"alg": "EdDSA"}, claims]
    signed = b".".join(urlsafe_b64encode(json.dumps(p).encode()).rstrip(b"=") for p in parts)
    signature = urlsafe_b64encode(key.sign(signed)).rstrip(b"=")
    form = {
        "grant_type": "client_credentials",
        "client_assertion_type": ASSERTION_TYPE,
        "client_assertion": (signed + b"." + signature).decode(),
    }
    return world.client.post("/oauth/token", data=form).status_code


def list_credentials(admin: Caller, path: str) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = admin.get(path).json["credentials"]
    return found


def secret_works(world: World, one: Caller, secret: str) -> bool:
    """Return whether the secret can obtain a token."""
    response = Caller(world.client, one.id, secret).request_token("agent:main:publish")
    if response.status_code == 200:
        return True
    assert (response.status_code, response.json["error"]) == (401, "invalid_client")
    return False


def test_client_secret_can_be_rotated(
    world: World, admin: Caller, machine: tuple[str, Caller]
) -> None:
    path, one = machine
    (first,) = list_credentials(admin, path)
    created = admin.post(path, {"type": "client_secret"})
    assert created.status_code == 201, created.text
    assert created.headers["Cache-Control"] == "no-store"
    secret = created.json["client_secret"]
    assert created.json == {
        "credential_id": created.json["credential_id"],
        "type": "client_secret",
        "created_at": created.json["created_at"],
        "expires_at": None,
        "host": None,
        "public_jwk": None,
        "client_id": one.id,
        "client_secret": secret,
    }
    assert secret_works(world, one, one.secret)
    assert secret_works(world, one, secret)
    third = admin.post(path, {"type": "client_secret"})
    assert (third.status_code, third.json["type"]) == (409, "/problems/too-many-keys")
    assert "Revoke one" in third.json["detail"]
    response = admin.get(path)
    assert [c["credential_id"] for c in response.json["credentials"]] == [
        first["credential_id"],
        created.json["credential_id"],
    ]
    assert not {one.secret, secret} & set(response.text.split('"'))
    ended = admin.call("DELETE", f"{path}/{first['credential_id']}")
    assert ended.status_code == 200
    assert ended.json["credential_id"] == first["credential_id"]
    assert admin.call("DELETE", f"{path}/{first['credential_id']}").json == ended.json
    # Revoking a credential invalidates its tokens.
    assert one.get("events?correlation_id=x").status_code == 401
    assert not secret_works(world, one, one.secret)
    assert secret_works(world, one, secret)
    assert [c["credential_id"] for c in list_credentials(admin, path)] == [
        created.json["credential_id"]
    ]
    assert audited(world, by=admin) == [
        ("credential.create", one.id, f"client_secret {created.json['credential_id']}"),
        ("credential.revoke", one.id, f"client_secret {first['credential_id']}"),
    ]


def test_public_key_can_be_registered_and_revoked(
    world: World, admin: Caller, machine: tuple[str, Caller]
) -> None:
    path, one = machine
    key, jwk = new_key()
    body = {"type": "public_jwk", "public_jwk": {**jwk, "kid": "mine"}}
    created = admin.post(path, body)
    assert created.status_code == 201, created.text
    assert "client_secret" not in created.json
    assert created.json["public_jwk"] == {**jwk, "kid": "mine"}
    assert created.json["client_id"] == one.id
    assert assertion_token_status(world, one.id, key) == 200
    again = admin.post(path, {"type": "public_jwk", "public_jwk": jwk})
    assert pointers(again) == ["/public_jwk"]
    assert created.json["credential_id"] in again.json["errors"][0]["detail"]
    admin.call("DELETE", f"{path}/{created.json['credential_id']}")
    assert assertion_token_status(world, one.id, key) == 401
    # A revoked key can be registered again.
    assert admin.post(path, {"type": "public_jwk", "public_jwk": jwk}).status_code == 201
    assert assertion_token_status(world, one.id, key) == 200


def test_fifth_public_key_returns_409(
    world: World, admin: Caller, machine: tuple[str, Caller]
) -> None:
    path, _ = machine
    responses = [
        admin.post(path, {"type": "public_jwk", "public_jwk": new_key()[1]}) for _ in range(5)
    ]
    assert [response.status_code for response in responses] == [201] * 4 + [409]
    assert "4 active public keys" in responses[-1].json["detail"]
    assert len(audited(world, by=admin)) == 4
    pages = [admin.get(f"{path}?limit=3").json]
    pages.append(admin.get(f"{path}?limit=3&page_token={pages[0]['next_page_token']}").json)
    assert [len(page["credentials"]) for page in pages] == [3, 2]
    assert pages[1]["next_page_token"] is None


@pytest.mark.all_databases
def test_concurrent_creates_respect_the_secret_limit(
    world: World, admin: Caller, machine: tuple[str, Caller]
) -> None:
    path, _ = machine

    def make(_: int) -> int:
        one = Caller(world.app.test_client(), admin.id, admin.secret, admin.token)
        return one.post(path, {"type": "client_secret"}).status_code

    with ThreadPoolExecutor(4) as pool:
        assert sorted(pool.map(make, range(4))) == [201, 409, 409, 409]
    assert len(list_credentials(admin, path)) == 2


def test_idempotent_repeat_registers_one_key(
    world: World, admin: Caller, machine: tuple[str, Caller]
) -> None:
    path, _ = machine
    body = {"type": "public_jwk", "public_jwk": new_key()[1]}
    first, again = (admin.post(path, body, headers={"Idempotency-Key": "k"}) for _ in range(2))
    assert (first.status_code, again.status_code) == (201, 201)
    assert first.json == again.json
    assert again.headers["Idempotency-Replayed"] == "true"
    assert len(list_credentials(admin, path)) == 2
    refused = admin.post(path, {"type": "client_secret"}, headers={"Idempotency-Key": "k2"})
    assert pointers(refused) == ["Idempotency-Key"]


@pytest.mark.parametrize(
    ("body", "pointer"),
    [
        ({}, "/type"),
        ({"type": "device"}, "/type"),
        ({"type": "public_jwk"}, "/public_jwk"),
        ({"type": "public_jwk", "public_jwk": {}}, "/public_jwk"),
        ({"type": "public_jwk", "public_jwk": {"kty": "oct", "k": "AAAA"}}, "/public_jwk"),
        ({"type": "public_jwk", "public_jwk": "x"}, "/public_jwk"),
        ({"type": "client_secret", "public_jwk": {}}, "/public_jwk"),
        ({"type": "client_secret", "client_secret": "mine"}, "/client_secret"),
    ],
)
def test_invalid_credential_returns_422(
    world: World, admin: Caller, alice: Caller, body: dict[str, Any], pointer: str
) -> None:
    path = f"admin/agents/{alice.id}/credentials"
    assert pointers(admin.post(path, body)) == [pointer]
    assert len(list_credentials(admin, path)) == 1
    assert audited(world, by=admin) == []


def test_private_key_is_rejected_and_not_echoed(world: World, admin: Caller, alice: Caller) -> None:
    path = f"admin/agents/{alice.id}/credentials"
    key = OKPKey.import_key(Ed25519PrivateKey.generate()).as_dict(private=True)
    response = admin.post(path, {"type": "public_jwk", "public_jwk": key})
    assert pointers(response) == ["/public_jwk"]
    assert key["d"] not in response.text
    assert len(list_credentials(admin, path)) == 1


def test_device_login_is_listed_and_can_be_revoked(
    world: World, admin: Caller, alice: Caller
) -> None:
    raw, tenant_id = decode_id(Prefix.AGENT, alice.id) or b"", world.tenants["acme"]
    login = partial(
        Login, principal_id=raw, tenant_id=tenant_id, client="restante-agent", host="laptop"
    )
    database = world.state.database
    family = database.run(lambda s: create_family(s, login(), (), now=database_now(s))).family_id
    path = f"admin/agents/{alice.id}/credentials"
    shown = list_credentials(admin, path)[1]
    assert (shown["type"], shown["host"]) == ("device", "laptop")
    assert shown["expires_at"] is not None
    ended = admin.call("DELETE", f"{path}/{encode_id(Prefix.KEY, family)}")
    assert ended.status_code == 200
    assert len(list_credentials(admin, path)) == 1
    # An expired login is not listed either.
    database.run(lambda s: create_family(s, login(), (), now=database_now(s) - FAMILY_LIFETIME))
    assert len(list_credentials(admin, path)) == 1


def test_credential_is_only_found_under_its_owner(
    world: World, admin: Caller, alice: Caller, bob: Caller, ci: Caller
) -> None:
    (of_bob,) = list_credentials(admin, f"admin/agents/{bob.id}/credentials")
    world.tenant("rival", "main")
    eve = world.agent("rival", "eve", verbs("main"))
    rival = administrator(world, "rival")
    (of_eve,) = list_credentials(rival, f"admin/agents/{eve.id}/credentials")
    bodies = []
    for credential_id in (of_bob["credential_id"], of_eve["credential_id"], unknown_id("key"), "x"):
        for below in (f"agents/{alice.id}", f"services/{ci.id}"):
            response = admin.call("DELETE", f"admin/{below}/credentials/{credential_id}")
            assert response.status_code == 404
            bodies.append({**response.json, "instance": "", "request_id": ""})
    assert all(body == bodies[0] for body in bodies)
    for path in (f"agents/{ci.id}", f"services/{alice.id}", f"agents/{eve.id}"):
        assert admin.get(f"admin/{path}/credentials").status_code == 404
    assert secret_works(world, bob, bob.secret)
    assert secret_works(world, eve, eve.secret)


def test_creating_a_credential_requires_the_right_to_grant_its_scopes(
    world: World, alice: Caller
) -> None:
    """Creating a credential lets the caller act as the credential's owner."""
    maker = administrator(world, "acme", "maker", "tenant:agents:write")
    path = f"admin/agents/{alice.id}/credentials"
    for body in ({"type": "client_secret"}, {"type": "public_jwk", "public_jwk": new_key()[1]}):
        refused = maker.post(path, body)
        assert (refused.status_code, refused.json["required_scope"]) == (403, "tenant:grants:write")
    # An agent without grants needs no extra scope, and neither does revoking.
    created = maker.post("admin/agents", {"name": "mine"}).json
    mine = f"admin/agents/{created['agent_id']}/credentials"
    assert maker.post(mine, {"type": "client_secret"}).status_code == 201
    (first,) = list_credentials(maker, path)
    assert maker.call("DELETE", f"{path}/{first['credential_id']}").status_code == 200


def test_service_cannot_create_credentials_for_a_stronger_service(
    world: World, alice: Caller
) -> None:
    both = administrator(world, "acme", "both", "tenant:agents:write", "tenant:grants:write")
    mighty = world.service("acme", "mighty", ["tenant:quarantine:write", "tenant:events:publish"])
    weak = world.service("acme", "weak", ["tenant:agents:write", "agent:main:publish"])
    refused = both.post(f"admin/services/{mighty.id}/credentials", {"type": "client_secret"})
    assert (refused.status_code, refused.json["required_scope"]) == (403, "tenant:events:publish")
    created = both.post(f"admin/services/{weak.id}/credentials", {"type": "client_secret"})
    assert created.status_code == 201
    # A service can create its own credentials if the token has all of its scopes.
    sole = administrator(world, "acme", "sole", "tenant:agents:write", "tenant:audit:read")
    own = f"admin/services/{sole.id}/credentials"
    assert sole.post(own, {"type": "client_secret"}).status_code == 201
    narrowed = world.narrowed(sole, ["tenant:agents:write"])
    refused = narrowed.post(own, {"type": "public_jwk", "public_jwk": new_key()[1]})
    assert (refused.status_code, refused.json["required_scope"]) == (403, "tenant:grants:write")
