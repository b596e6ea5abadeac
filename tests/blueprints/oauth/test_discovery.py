"""The metadata (RFC 8414) and the key set (RFC 7517)."""

from __future__ import annotations

import pytest

from restante.models.auth import ServerKey
from tests.support.world import World, open_world

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("database")]


def test_all_workers_share_one_signing_key(world: World) -> None:
    kids = {key["kid"] for key in world.client.get("/oauth/jwks.json").json["keys"]}
    with open_world(world.state.settings.database_url, {}, populate=False) as second:
        assert {key["kid"] for key in second.client.get("/oauth/jwks.json").json["keys"]} == kids


def test_private_keys_are_encrypted_in_the_database(world: World) -> None:
    public = world.client.get("/oauth/jwks.json").json["keys"][0]
    with world.state.database.engine.connect() as connection:
        row = connection.execute(ServerKey.__table__.select()).one()
    assert row.kid == public["kid"]
    assert b'"d":' not in row.private_encrypted
    assert b'"OKP"' not in row.private_encrypted
    assert '"d"' not in row.public_jwk
