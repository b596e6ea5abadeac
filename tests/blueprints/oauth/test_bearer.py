"""Tests for how a bearer token may be sent (RFC 6750)."""

from __future__ import annotations

import pytest

from tests.blueprints.oauth.conftest import Server
from tests.support.databases import TestDatabase


@pytest.fixture
def database(sqlite_database: TestDatabase) -> TestDatabase:
    """Nothing here depends on the database."""
    return sqlite_database


@pytest.fixture
def token(server: Server) -> str:
    tenant = server.tenant()
    tenant.project("p1")
    return server.token(tenant.agent("bob", "agent:p1:read"))


@pytest.mark.parametrize(
    "headers",
    [{}, {"Authorization": ""}, {"Authorization": "Basic YTpi"}, {"Authorization": "Nothing x"}],
)
def test_challenge_without_a_token_has_no_error_code(
    server: Server, headers: dict[str, str]
) -> None:
    """JO-038."""
    response = server.client.get("/whoami", headers=headers)
    assert response.status_code == 401
    assert response.headers["WWW-Authenticate"] == 'Bearer realm="restante"'


def test_token_in_the_query_string_is_ignored(server: Server, token: str) -> None:
    """JO-039."""
    response = server.client.get(f"/whoami?access_token={token}")
    assert response.status_code == 401
    assert response.headers["WWW-Authenticate"] == 'Bearer realm="restante"'
    assert token not in response.text


def test_token_sent_in_two_ways_returns_400(server: Server, token: str) -> None:
    """JO-040."""
    headers = {"Authorization": f"Bearer {token}"}
    response = server.client.get(f"/whoami?access_token={token}", headers=headers)
    assert (response.status_code, response.json["type"]) == (400, "/problems/ambiguous-credentials")
    response = server.client.open(
        "/whoami", method="GET", headers=headers, data={"access_token": token}
    )
    assert response.status_code == 400


def test_two_authorization_headers_return_400(server: Server, token: str) -> None:
    """JO-041: servers join them with a comma."""
    for joined in (
        f"Bearer {token},Bearer {token}",
        f"Bearer {token}, Basic YTpi",
        f"Basic YTpi,Bearer {token}",
    ):
        response = server.client.get("/whoami", headers={"Authorization": joined})
        assert response.status_code == 400


@pytest.mark.parametrize("scheme", ["bEaReR", "BEARER", "bearer"])
def test_scheme_is_case_insensitive(server: Server, token: str, scheme: str) -> None:
    """JO-042."""
    response = server.client.get("/whoami", headers={"Authorization": f"{scheme} {token}"})
    assert response.status_code == 200


@pytest.mark.parametrize("token_text", ["", "two words", "ümlaut", "a\tb", "=", "a=b"])
def test_malformed_token_returns_401(server: Server, token_text: str) -> None:
    response = server.client.get("/whoami", headers={"Authorization": f"Bearer {token_text}"})
    assert response.status_code == 401
