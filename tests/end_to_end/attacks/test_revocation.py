"""Attacks on token revocation and introspection."""

from __future__ import annotations

import pytest
from sqlalchemy import update

from restante.models.accounts import Client
from tests.end_to_end.attacks.clients import register_key
from tests.end_to_end.attacks.http_client import AttackResponse
from tests.end_to_end.attacks.logins import log_in, refresh
from tests.end_to_end.attacks.target_server import Attacker, TargetTenant, wait_until_rejected
from tests.support.http_client import basic, bearer
from tests.support.serving import LiveServer

pytestmark = pytest.mark.usefixtures("backend")

INACTIVE = b'{"active": false}'


def revoke(who: Attacker, token: str, **form: str) -> AttackResponse:
    return who.client.form("/oauth/revoke", who.basic, token=token, **form)


def introspect(who: Attacker, token: str, **form: str) -> AttackResponse:
    return who.client.form("/oauth/introspect", who.basic, token=token, **form)


def test_revoking_an_unknown_token_returns_200(alice: Attacker) -> None:
    for token in ("garbage", "rstr_" + "A" * 43, "a.b.c", "\x00", "\u00e9", alice.token + "x"):
        response = revoke(alice, token)
        assert (response.status_code, response.json) == (200, {})
    for form in ({}, {"token": ""}):
        response = alice.client.form("/oauth/revoke", alice.basic, **form)
        assert response.error == "400 invalid_request"
    assert alice.stats().status_code == 200


def test_revoking_another_clients_token_has_no_effect(alice: Attacker, bob: Attacker) -> None:
    stranger = bob.target_server.tenant().agent()
    login = log_in(bob)
    for token in (alice.token, login["access_token"], login["refresh_token"]):
        thief = bob if token == alice.token else alice
        for one in (thief, stranger):
            assert revoke(one, token).status_code == 200
        for named in (thief.id, "restante-agent"):
            assert bob.client.form("/oauth/revoke", client_id=named, token=token).status_code == 200
    # Knowing the client_id is not enough to revoke a token that was obtained with a secret.
    assert (
        bob.client.form("/oauth/revoke", client_id=alice.id, token=alice.token).status_code == 200
    )
    assert alice.target_server.audited("token.revoke", alice.id) == []
    assert alice.target_server.audited("token.revoke", bob.id) == []
    assert alice.stats().status_code == 200
    assert bob.stats(login["access_token"]).status_code == 200
    assert refresh(bob, login["refresh_token"]).status_code == 200


def test_revoking_a_refresh_token_ends_the_login(bob: Attacker) -> None:
    """Earlier and later refresh tokens and the access tokens all stop working."""
    first = log_in(bob)
    second = refresh(bob, first["refresh_token"]).json
    other = log_in(bob)
    response = bob.client.form("/oauth/revoke", client_id=bob.id, token=second["refresh_token"])
    assert response.status_code == 200
    for token in (first["refresh_token"], second["refresh_token"]):
        assert refresh(bob, token).error == "400 invalid_grant"
    wait_until_rejected(bob, first["access_token"], second["access_token"])
    assert bob.stats(other["access_token"]).status_code == 200
    assert refresh(bob, other["refresh_token"]).status_code == 200
    assert len(bob.target_server.audited("token.revoke", bob.id)) == 1


def test_revocation_requires_authentication(alice: Attacker, bob: Attacker) -> None:
    login = log_in(bob)
    for fields in ({}, bearer(alice.token), basic(alice.id, "wrong")):
        for token in (alice.token, login["refresh_token"]):
            response = alice.client.form("/oauth/revoke", fields, token=token)
            assert response.error == "401 invalid_client"
            assert response.headers["WWW-Authenticate"].startswith("Basic ")
    assert alice.stats().status_code == 200
    assert refresh(bob, login["refresh_token"]).status_code == 200


@pytest.mark.parametrize("hint", ["access_token", "refresh_token", "", "nonsense", "\u00e9"])
def test_wrong_token_type_hint_is_ignored(alice: Attacker, bob: Attacker, hint: str) -> None:
    login = log_in(bob)
    assert revoke(bob, login["refresh_token"], token_type_hint=hint).status_code == 200
    assert refresh(bob, login["refresh_token"]).error == "400 invalid_grant"
    assert revoke(alice, alice.token, token_type_hint=hint).status_code == 200
    wait_until_rejected(alice, alice.token)


def test_introspection_requires_authentication(alice: Attacker, bob: Attacker) -> None:
    """Public clients cannot authenticate, so they cannot introspect."""
    token = log_in(bob)["access_token"]
    for fields in ({}, bearer(token), bearer(alice.token), basic(bob.id, "wrong")):
        response = bob.client.form("/oauth/introspect", fields, token=token)
        assert response.error == "401 invalid_client"
    for named in (bob.id, "restante-agent"):
        response = bob.client.form("/oauth/introspect", client_id=named, token=token)
        assert response.error == "401 invalid_client"


def test_introspection_hides_tokens_of_other_clients(alice: Attacker, acme: TargetTenant) -> None:
    strangers = [
        alice.target_server.tenant().agent(),
        alice.target_server.tenant().service("tenant:audit:read"),
        acme.agent(),
        acme.service("tenant:agents:read", "tenant:audit:read"),
    ]
    for one in strangers:
        response = introspect(one, alice.token)
        assert (response.status_code, response.data) == (200, INACTIVE)
    own = introspect(alice, alice.token).json
    issuer = alice.target_server.issuer
    assert own | {"iat": 0, "exp": 0, "jti": ""} == {
        "active": True,
        "scope": "agent:a:claim agent:a:read",
        "client_id": alice.id,
        "sub": alice.id,
        "iss": issuer,
        "aud": issuer,
        "token_type": "Bearer",
        "iat": 0,
        "exp": 0,
        "jti": "",
    }
    assert own["exp"] - own["iat"] == 600


def test_inactive_tokens_get_identical_responses(
    alice: Attacker, acme: TargetTenant, bob: Attacker
) -> None:
    now = alice.target_server.now()
    revoked = alice.signed_in()
    assert introspect(alice, revoked.token).json["active"] is True
    assert revoke(alice, revoked.token).status_code == 200
    login = log_in(bob)
    assert introspect(bob, login["refresh_token"]).json["active"] is True
    after = refresh(bob, login["refresh_token"]).json
    disabled = acme.agent().signed_in()
    own = update(Client).where(Client.principal_id == disabled.raw)
    alice.target_server.change(own.values(status="disabled"))
    responses = [
        introspect(alice, alice.with_claims(iat=now - 700, exp=now - 100)),
        introspect(alice, revoked.token),
        introspect(alice, disabled.token),
        introspect(alice, "unknown"),
        introspect(alice, alice.token[:-4] + "AAAA"),
        introspect(alice, alice.with_header(typ="JWT")),
        introspect(alice, "\x00.\u00e9.x"),
        introspect(bob, login["refresh_token"]),
    ]
    assert {(response.status_code, response.data) for response in responses} == {(200, INACTIVE)}
    assert introspect(bob, after["refresh_token"]).json["active"] is True
    assert revoke(bob, after["refresh_token"]).status_code == 200
    for name in ("refresh_token", "access_token"):
        assert introspect(bob, after[name]).data == INACTIVE


@pytest.mark.parametrize("method", ["GET", "HEAD", "PUT", "DELETE", "PATCH", "OPTIONS"])
def test_methods_other_than_post_return_405(
    alice: Attacker, method: str, real_server: LiveServer
) -> None:
    for name in ("introspect", "revoke", "device_authorization"):
        response = alice.client.send(method, f"/oauth/{name}?token={alice.token}", alice.basic)
        assert (response.status_code, response.headers["Allow"]) == (405, "POST")
    assert alice.token not in real_server.log.read_text()
    response = alice.client.form(f"/oauth/introspect?token={alice.token}", alice.basic, token="x")
    assert response.error == "400 invalid_request"


def test_client_with_a_key_can_revoke_and_introspect(acme: TargetTenant) -> None:
    one = acme.agent()
    client = register_key(one)
    token = client.request_token().json["access_token"]
    form = {"client_assertion_type": "urn:ietf:params:oauth:client-assertion-type:jwt-bearer"}
    for path, told in (("introspect", True), ("revoke", None), ("introspect", False)):
        response = one.client.form(
            f"/oauth/{path}", token=token, client_assertion=client.assertion(), **form
        )
        assert response.status_code == 200
        assert response.json.get("active") is told
