"""Test the claims and the lifetime of an access token. The attacks are in tests/end_to_end/attacks."""

from __future__ import annotations

from datetime import timedelta

import pytest

from tests.blueprints.oauth.conftest import ISSUER, Server
from tests.blueprints.oauth.forged_tokens import (
    header_of,
    is_rejected,
    payload_of,
)
from tests.support.databases.per_worker import TestDatabase

pytestmark = pytest.mark.quick


@pytest.fixture
def database(sqlite_database: TestDatabase) -> TestDatabase:
    """Nothing here depends on the database."""
    return sqlite_database


@pytest.fixture
def token(server: Server) -> str:
    """A good token of an agent."""
    tenant = server.tenant()
    tenant.project("p1")
    return server.token(tenant.agent("bob", "agent:p1:read"))


def test_token_has_the_expected_header_and_claims(server: Server, token: str) -> None:
    assert header_of(token).keys() == {"alg", "typ", "kid"}
    assert header_of(token)["typ"] == "at+jwt"
    payload = payload_of(token)
    assert payload["iss"] == payload["aud"] == ISSUER
    assert payload["sub"] == payload["client_id"]
    assert payload["exp"] - payload["iat"] <= 600
    assert payload["scope"] == "agent:p1:read"
    assert payload["jti"]
    assert not is_rejected(server, token)


def test_expired_token_is_rejected(server: Server, token: str) -> None:
    assert not is_rejected(server, token)
    server.pass_time(601)
    server.state.database.clock_offset = timedelta(seconds=601)
    assert is_rejected(server, token)
