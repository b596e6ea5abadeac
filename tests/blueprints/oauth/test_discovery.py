"""The metadata (RFC 8414) and the key set (RFC 7517)."""

from __future__ import annotations

import pytest

from restante.models.auth import ServerKey
from tests.blueprints.oauth.conftest import Server, make_app

pytestmark = pytest.mark.quick


def test_all_workers_share_one_signing_key(server: Server) -> None:
    kids = {key["kid"] for key in server.client.get("/oauth/jwks.json").json["keys"]}
    second = make_app(server.database).test_client()
    assert {key["kid"] for key in second.get("/oauth/jwks.json").json["keys"]} == kids


def test_private_keys_are_encrypted_in_the_database(server: Server) -> None:
    public = server.client.get("/oauth/jwks.json").json["keys"][0]
    with server.database.engine.connect() as connection:
        row = connection.execute(ServerKey.__table__.select()).one()
    assert row.kid == public["kid"]
    assert b'"d"' not in row.private_encrypted
    assert b"OKP" not in row.private_encrypted
    assert '"d"' not in row.public_jwk
