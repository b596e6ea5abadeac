"""The metadata (RFC 8414) and the key set (RFC 7517)."""

from __future__ import annotations

import pytest

from restante.storage.tables.accounts import server_key
from tests.blueprints.oauth.conftest import ISSUER, Server, make_app


@pytest.mark.parametrize(
    "headers",
    [
        {"Host": "evil.example"},
        {"X-Forwarded-Host": "evil.example", "X-Forwarded-Proto": "http"},
        {"Forwarded": "host=evil.example"},
    ],
)
def test_metadata_urls_come_from_settings_not_headers(
    server: Server, headers: dict[str, str]
) -> None:
    """JO-102."""
    reported = server.client.get("/.well-known/oauth-authorization-server", headers=headers)
    assert reported.json["issuer"] == ISSUER
    assert b"evil" not in reported.data
    assert all(
        v.startswith(ISSUER) for k, v in reported.json.items() if k.endswith(("_endpoint", "_uri"))
    )
    assert b"evil" not in server.client.get("/oauth/jwks.json", headers=headers).data


def test_metadata_lists_exactly_the_supported_features(server: Server) -> None:
    """JO-105: every grant, method and endpoint that is named is tried by the tests of this folder."""
    reported = server.client.get("/.well-known/oauth-authorization-server").json
    assert reported["grant_types_supported"] == [
        "client_credentials",
        "refresh_token",
        "urn:ietf:params:oauth:grant-type:device_code",
        "authorization_code",
    ]
    methods = ["client_secret_basic", "client_secret_post", "private_key_jwt", "none"]
    assert reported["token_endpoint_auth_methods_supported"] == methods
    assert reported["revocation_endpoint_auth_methods_supported"] == methods
    assert reported["introspection_endpoint_auth_methods_supported"] == methods[:3]
    algorithms = [value for name, value in reported.items() if "_alg_" in name]
    of_agents = ["EdDSA", "ES256", "PS512"]
    assert algorithms == [[*of_agents, "PS256", "RS256"]] * 2 + [of_agents]
    endpoints = {name: url for name, url in reported.items() if name.endswith("_endpoint")}
    assert endpoints.pop("authorization_endpoint") == f"{ISSUER}/oauth/authorize"
    assert len(endpoints) == 5
    for url in endpoints.values():
        response = server.client.post(
            url.removeprefix(ISSUER), data={"grant_type": "x", "token": "x"}
        )
        assert response.status_code in (400, 401)


def test_key_set_contains_only_public_keys(server: Server) -> None:
    """JO-103."""
    response = server.client.get("/oauth/jwks.json")
    assert response.status_code == 200
    keys = response.json["keys"]
    assert len({key["kid"] for key in keys}) == len(keys) == 1
    for key in keys:
        assert key["kty"] == "OKP"
        assert (key["alg"], key["use"]) == ("EdDSA", "sig")
        assert not {"d", "p", "q", "dp", "dq", "qi", "k"} & key.keys()


def test_all_workers_share_one_signing_key(server: Server) -> None:
    kids = {key["kid"] for key in server.client.get("/oauth/jwks.json").json["keys"]}
    second = make_app(server.database).test_client()
    assert {key["kid"] for key in second.get("/oauth/jwks.json").json["keys"]} == kids


def test_private_keys_are_encrypted_in_the_database(server: Server) -> None:
    public = server.client.get("/oauth/jwks.json").json["keys"][0]
    with server.database.engine.connect() as connection:
        row = connection.execute(server_key.select()).one()
    assert row.kid == public["kid"]
    assert b'"d"' not in row.private_encrypted
    assert b"OKP" not in row.private_encrypted
    assert '"d"' not in row.public_jwk
