"""Attacks on the authorization server metadata and key set."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from sqlalchemy import update

from restante.audit.entries import IN_PROCESS
from restante.auth.server_keys import remove_server_key, rotate_keys
from restante.models.auth import ServerKey
from restante.storage.clock import database_now
from tests.blueprints.oauth.forged_tokens import header_of
from tests.end_to_end.attacks.clients import algorithm, register_key
from tests.end_to_end.attacks.logins import begin, log_in, poll, refresh
from tests.end_to_end.attacks.members import new_member
from tests.end_to_end.attacks.target_server import Attacker, TargetTenant, wait_until_rejected
from tests.support.serving import SECRET_KEY
from tests.support.waiting import wait_until

METADATA = "/.well-known/oauth-authorization-server"
KEYS = "/oauth/jwks.json"


def get_metadata(who: Attacker) -> dict[str, Any]:
    return dict(who.client.get(METADATA).json)


@pytest.mark.parametrize(
    "fields",
    [
        {"X-Forwarded-Host": "evil.example", "X-Forwarded-Proto": "https"},
        {"Forwarded": "host=evil.example;proto=https"},
        {"X-Original-URL": "https://evil.example/"},
    ],
)
@pytest.mark.usefixtures("real_server")
def test_forged_host_does_not_appear_in_metadata(alice: Attacker, fields: dict[str, str]) -> None:
    issuer = alice.target_server.issuer
    for target in (METADATA, KEYS):
        response = alice.client.send("GET", target, fields)
        assert response.status_code == 200
        assert b"evil" not in response.data
    addresses = {
        k: v for k, v in get_metadata(alice).items() if k.endswith(("_endpoint", "_uri", "issuer"))
    }
    assert len(addresses) == 8
    assert all(value.startswith(issuer) for value in addresses.values())
    for host in (b"evil.example", b"evil.example:443", b"[", b"", b"evil.example, x"):
        for target in (METADATA, KEYS):
            text = b"GET %s HTTP/1.1\r\nHost: %s\r\nConnection: close\r\n\r\n"
            status, got = alice.client.raw(text % (target.encode(), host))
            assert status in (200, 400, 421)
            assert b"evil" not in got
    form = f"client_id={alice.id}".encode()
    head = (
        "POST /oauth/device_authorization HTTP/1.1\r\nHost: evil.example\r\nConnection: close\r\n"
        f"Content-Type: application/x-www-form-urlencoded\r\nContent-Length: {len(form)}\r\n\r\n"
    )
    status, got = alice.client.raw(head.encode() + form)
    assert status in (200, 400, 421)
    assert b"evil" not in got


def test_key_set_contains_only_public_keys(alice: Attacker) -> None:
    keys = alice.client.get(KEYS).json["keys"]
    assert len({key["kid"] for key in keys}) == len(keys) == 1
    for key in keys:
        assert key["kty"] == "OKP"
        assert (key["alg"], key["use"]) == ("EdDSA", "sig")
        assert not {"d", "p", "q", "dp", "dq", "qi", "k"} & key.keys()
    assert header_of(alice.token)["kid"] in {key["kid"] for key in keys}


def kids(who: Attacker) -> set[str]:
    return {key["kid"] for key in who.client.get(KEYS).json["keys"]}


@pytest.mark.usefixtures("real_server")
def test_key_rotation_overlaps_old_and_new_keys(alice: Attacker) -> None:
    """The new key is published before it signs, and the old key verifies until it expires.

    A key can also be retired immediately. The test simulates time by editing the key rows.
    """
    target_server, secret_keys = alice.target_server, [SECRET_KEY]
    old = header_of(alice.token)["kid"]
    target_server.run(lambda s: rotate_keys(s, secret_keys, audit=IN_PROCESS))
    published = kids(alice)
    assert len(published) > 1
    assert old in published
    assert header_of(alice.signed_in().token)["kid"] == old
    now, row = target_server.run(database_now), update(ServerKey).where(ServerKey.kid == old)
    target_server.change(row.values(signs_until=now - timedelta(seconds=1)))
    newer = alice.signed_in()
    assert header_of(newer.token)["kid"] in published - {old}
    for _ in range(6):
        assert (alice.stats().status_code, newer.stats().status_code) == (200, 200)
    target_server.change(row.values(verifies_until=now - timedelta(seconds=1)))
    wait_until_rejected(alice)
    assert old not in kids(alice)
    assert newer.stats().status_code == 200
    target_server.run(
        lambda s: remove_server_key(s, header_of(newer.token)["kid"], secret_keys, audit=IN_PROCESS)
    )
    wait_until_rejected(newer)
    assert not published & kids(alice)
    # A worker that never knew the expired key pauses its key reloads for 0.1 s.
    newest = alice.signed_in()
    wait_until(lambda: newest.stats().status_code == 200, "the replacement key to be accepted")


def test_metadata_matches_what_the_server_supports(acme: TargetTenant) -> None:
    """Exercise each advertised grant, method, algorithm and endpoint."""
    one = acme.agent("agent:a:read")
    advertised = get_metadata(one)
    issuer = one.target_server.issuer
    assert advertised["response_types_supported"] == ["code"]
    assert advertised["grant_types_supported"] == [
        "client_credentials",
        "refresh_token",
        "urn:ietf:params:oauth:grant-type:device_code",
        "authorization_code",
    ]
    assert one.request_token(grant_type="authorization_code", code="x").error == "400 invalid_grant"
    assert one.request_token().status_code == 200
    login = log_in(one)
    assert refresh(one, login["refresh_token"]).status_code == 200
    begun = begin(one)
    assert begun["verification_uri"] == f"{issuer}/device"
    assert new_member(acme).approve(begun["user_code"]).status_code == 200
    assert poll(one, begun["device_code"]).status_code == 200
    for grant in ("password", "implicit", "urn:ietf:params:oauth:grant-type:jwt-bearer"):
        assert grant not in advertised["grant_types_supported"]
        assert one.request_token(grant_type=grant).error == "400 unsupported_grant_type"
    # Authentication methods: three for agents and services, and one more for logins.
    methods = ["client_secret_basic", "client_secret_post", "private_key_jwt", "none"]
    assert advertised["token_endpoint_auth_methods_supported"] == methods
    assert advertised["revocation_endpoint_auth_methods_supported"] == methods
    assert advertised["introspection_endpoint_auth_methods_supported"] == methods[:3]
    posted = one.client.form(
        "/oauth/token",
        grant_type="client_credentials",
        client_id=one.id,
        client_secret=one.secret,
    )
    assert posted.status_code == 200
    for name, algorithms in advertised.items():
        if "_alg_" in name:
            for_logins = [] if name.startswith("introspection") else ["PS256", "RS256"]
            assert algorithms == ["EdDSA", "ES256", "PS512", *for_logins], name
    private_keys = (
        ed25519.Ed25519PrivateKey.generate(),
        ec.generate_private_key(ec.SECP256R1()),
        rsa.generate_private_key(65537, 2048),
    )
    for key in private_keys:
        client = register_key(one, key)
        assert algorithm(key) in advertised["token_endpoint_auth_signing_alg_values_supported"]
        assert client.request_token().status_code == 200
    # Only the advertised endpoints exist.
    named = {
        url.removeprefix(issuer) for name, url in advertised.items() if name.endswith("_endpoint")
    }
    assert one.client.get("/oauth/authorize").status_code == 400
    for path in named - {"/oauth/authorize"}:
        assert one.client.form(path, x="y").status_code in (400, 401)
    for path in ("/register", "/oauth/userinfo"):
        assert path not in named
        assert one.client.form(path, x="y").status_code == 404
