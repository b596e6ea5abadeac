"""Test the claims and the lifetime of an access token. The attacks are in tests/end_to_end/attacks."""

from __future__ import annotations

from datetime import timedelta

import pytest

from tests.blueprints.oauth.forged_tokens import header_of, payload_of
from tests.blueprints.support.tokens import read_inbox
from tests.support.clock import FakeClock
from tests.support.world import World

pytestmark = pytest.mark.quick


ISSUER = "https://mail.example"


@pytest.fixture
def settings() -> dict[str, object]:
    return {"public_url": ISSUER}


@pytest.fixture
def token(world: World, key_clock: FakeClock) -> str:
    """A valid token of an agent."""
    return world.agent("acme", "bob", ["agent:main:read"]).token


def is_rejected(world: World, token: str) -> bool:
    """Return whether the token is rejected, asserting that the 401 is the generic one."""
    response = read_inbox(world, token)
    if response.status_code == 200:
        return False
    assert response.status_code == 401, response.text
    assert response.headers["WWW-Authenticate"] == 'Bearer realm="restante", error="invalid_token"'
    assert response.mimetype == "application/problem+json"
    assert (
        response.json["detail"]
        == "The access token is missing, invalid or expired. Get a new one from /oauth/token. "
        "/llms.txt shows how."
    )
    return True


def test_token_has_the_expected_header_and_claims(world: World, token: str) -> None:
    assert header_of(token).keys() == {"alg", "typ", "kid"}
    assert header_of(token)["typ"] == "at+jwt"
    payload = payload_of(token)
    assert payload["iss"] == payload["aud"] == ISSUER
    assert payload["sub"] == payload["client_id"]
    assert payload["exp"] - payload["iat"] <= 600
    assert payload["scope"] == "agent:main:read"
    assert payload["jti"]
    assert not is_rejected(world, token)


def test_expired_token_is_rejected(world: World, token: str, key_clock: FakeClock) -> None:
    assert not is_rejected(world, token)
    key_clock.now += 601
    world.state.database.clock_offset = timedelta(seconds=601)
    assert is_rejected(world, token)
