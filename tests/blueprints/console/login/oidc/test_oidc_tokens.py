"""Test that ID tokens with invalid claims, algorithms or keys are rejected."""

from __future__ import annotations

import hmac
import json
from base64 import urlsafe_b64encode
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from joserfc import jws
from joserfc.errors import SecurityWarning
from joserfc.jwk import ECKey, OctKey, RSAKey

from tests.blueprints.console.support.oidc_visitor import Visitor, invited, last_reason
from tests.blueprints.console.support.rogue_provider import CLIENT_ID, CLIENT_SECRET, RogueProvider
from tests.support.clock import FakeClock
from tests.support.world import World

pytestmark = pytest.mark.quick


@pytest.fixture(autouse=True)
def operator(world: World) -> None:
    invited(world)


def encode_segment(content: Any) -> str:
    data = content if isinstance(content, bytes) else json.dumps(content).encode()
    return urlsafe_b64encode(data).rstrip(b"=").decode()


HOUR = timedelta(hours=1)  # from now on


@pytest.mark.slow
@pytest.mark.parametrize(
    "claims",
    [
        {"iss": "https://evil.example"},
        {"iss": None},
        {"aud": "somebody-else"},
        {"aud": None},
        {"aud": []},
        {"aud": [CLIENT_ID, "somebody-else"]},
        {"aud": [CLIENT_ID, "somebody-else"], "azp": "somebody-else"},
        {"azp": "somebody-else"},
        {"azp": ""},
        {"azp": [CLIENT_ID]},
        {"iss": ["https://evil.example"]},
        {"nonce": 1},
        {"exp": float("inf")},
        pytest.param({"exp": 10**400}, id="exp overflows a float"),
        {"at_hash": ""},
        {"at_hash": ["a"]},
        {"sub": None},
        {"sub": ""},
        {"sub": 1},
        {"sub": "s" * 256},
        {"nonce": "another"},
        {"nonce": None},
        {"exp": -HOUR},
        {"exp": None},
        {"exp": "tomorrow"},
        {"exp": True},
        {"iat": None},
        {"iat": -HOUR},
        {"iat": HOUR},
        {"nbf": HOUR},
        {"at_hash": "AAAAAAAAAAAAAAAAAAAAAA"},
    ],
    ids=str,
)
def test_invalid_claims_are_rejected(
    visitor: Visitor, world: World, claims: dict[str, object]
) -> None:
    refused = visitor.sign_in(**claims)
    assert refused.status_code == 400
    assert "response is invalid" in refused.text
    assert not visitor.is_in()
    assert last_reason(world).startswith("the identity provider's response is invalid: ")


def test_several_audiences_are_accepted_with_azp(visitor: Visitor) -> None:
    assert visitor.sign_in(aud=[CLIENT_ID, "another"], azp=CLIENT_ID).status_code == 303


TokenFactory = Callable[[RogueProvider, dict[str, Any]], str]


def _unsigned(provider: RogueProvider, claims: dict[str, Any]) -> str:
    return f"{encode_segment({'alg': 'none'})}.{encode_segment(claims)}."


def _by_secret(provider: RogueProvider, claims: dict[str, Any]) -> str:
    key = OctKey.import_key(CLIENT_SECRET.ljust(32, "."))
    return jws.serialize_compact({"alg": "HS256"}, json.dumps(claims), key, algorithms=["HS256"])


def _by_public_key(provider: RogueProvider, claims: dict[str, Any]) -> str:
    """Key confusion: the public key's PEM as a secret."""
    signed = f"{encode_segment({'alg': 'HS256', 'kid': provider.kid})}.{encode_segment(claims)}"
    secret = provider.key.as_pem(private=False)
    return f"{signed}.{encode_segment(hmac.digest(secret, signed.encode(), 'sha256'))}"


def _by_own_key(provider: RogueProvider, claims: dict[str, Any]) -> str:
    """The attacker's key in the header."""
    own = RSAKey.generate_key(2048)
    header = {"alg": "RS256", "kid": provider.kid, "jwk": own.as_dict(private=False)}
    return jws.serialize_compact(header, json.dumps(claims), own, algorithms=["RS256"])


def _by_unknown_key(provider: RogueProvider, claims: dict[str, Any]) -> str:
    own = RSAKey.generate_key(2048)
    return jws.serialize_compact({"alg": "RS256", "kid": "x"}, json.dumps(claims), own)


def _by_unadvertised_algorithm(provider: RogueProvider, claims: dict[str, Any]) -> str:
    return provider.sign(claims, alg="PS256")


def _as_access_token(provider: RogueProvider, claims: dict[str, Any]) -> str:
    return provider.sign(claims, typ="at+jwt")


def _critical(provider: RogueProvider, claims: dict[str, Any]) -> str:
    signed = provider.sign(claims)
    head = encode_segment({"alg": "RS256", "kid": provider.kid, "crit": ["x"], "x": 1})
    return f"{head}.{signed.split('.', 1)[1]}"


def _altered(provider: RogueProvider, claims: dict[str, Any]) -> str:
    head, _, signature = provider.sign(claims).split(".")
    return f"{head}.{encode_segment({**claims, 'email': 'root@example.com'})}.{signature}"


def _with_duplicate_claim(provider: RogueProvider, claims: dict[str, Any]) -> str:
    """Return a correctly signed token with a duplicate claim."""
    text = json.dumps(claims)[:-1] + f', "sub": {json.dumps(claims["sub"])}}}'
    header = {"alg": "RS256", "kid": provider.kid}
    return jws.serialize_compact(header, text, provider.key)


def _deep(provider: RogueProvider, claims: dict[str, Any]) -> str:
    return f"{encode_segment(b'[' * 5000)}.{encode_segment(claims)}.{encode_segment(b'x')}"


def _huge(provider: RogueProvider, claims: dict[str, Any]) -> str:
    return provider.sign({**claims, "x": "x" * 100_000})


@pytest.mark.slow
@pytest.mark.parametrize(
    "make",
    [
        *(_unsigned, _by_secret, _by_public_key, _by_own_key, _by_unknown_key),
        *(
            _by_unadvertised_algorithm,
            _as_access_token,
            _critical,
            _altered,
            _with_duplicate_claim,
            _deep,
            _huge,
        ),
        *("", ".", "..", "a.b.c", "é.é.é", "x" * 100),
    ],
)
def test_forged_or_malformed_tokens_are_rejected(
    visitor: Visitor, provider: RogueProvider, make: TokenFactory
) -> None:
    refused = visitor.sign_in(
        make=lambda claims: make if isinstance(make, str) else make(provider, claims)
    )
    assert refused.status_code == 400, refused.text
    assert not visitor.is_in()


def test_unsuitable_signing_keys_are_rejected(visitor: Visitor, provider: RogueProvider) -> None:
    good = provider.jwk(provider.key, provider.kid)
    with pytest.warns(SecurityWarning):
        short = RSAKey.generate_key(1024)
    for keys in (
        [],
        [{**good, "use": "enc"}],
        [{**good, "alg": "RS512"}],
        [{"kty": "oct", "k": "c2VjcmV0", "kid": provider.kid}],
        [{"kty": "RSA", "kid": provider.kid}],
        [{"kty": "RSA", "kid": provider.kid, "n": 1, "e": []}],
        [provider.jwk(ECKey.generate_key("P-256"), provider.kid)],
        [provider.jwk(short, provider.kid)],
        [good, good],
        ["nonsense", None],
    ):
        provider.keys = keys
        visitor.client.application.extensions["restante"].oidc_flow.provider._keys.value = None
        assert visitor.sign_in().status_code == 400, keys
    assert not visitor.is_in()


def test_key_refresh_is_rate_limited(
    visitor: Visitor, world: World, provider: RogueProvider
) -> None:
    kept = world.state.oidc_flow.provider._keys
    clock = FakeClock(1000.0)
    kept._monotonic = clock
    assert visitor.sign_in().status_code == 303
    provider.key, provider.kid = RSAKey.generate_key(2048), "second"
    provider.keys = [provider.jwk(provider.key, "second")]
    assert visitor.sign_in().status_code == 400  # The keys were fetched too recently.
    clock.now += 31
    assert visitor.sign_in().status_code == 303
    assert provider.calls.count("/jwks") == 2
    for _ in range(3):
        visitor.sign_in(make=lambda claims: _by_unknown_key(provider, claims))
    assert provider.calls.count("/jwks") == 2
