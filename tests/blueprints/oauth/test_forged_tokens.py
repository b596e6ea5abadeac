"""Tests for tokens with a forged header or signature. JO-nnn numbers identify attack cases."""

from __future__ import annotations

import hmac
import json
import zlib
from hashlib import sha256

import pytest
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from joserfc.jwk import OKPKey

from restante.auth import access_tokens
from restante.auth.authenticator import KEY_RELOAD_SECONDS
from tests.blueprints.oauth.conftest import ISSUER, Server
from tests.blueprints.oauth.forged_tokens import (
    encode,
    header_of,
    is_rejected,
    payload_of,
    server_private_key,
    sign_token,
    with_header,
)
from tests.support.databases import TestDatabase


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


@pytest.mark.parametrize("alg", ["none", "nOnE", "None", "NONE", ""])
def test_unsigned_token_is_rejected(server: Server, token: str, alg: str) -> None:
    """JO-001, JO-002."""
    head = encode(json.dumps({**header_of(token), "alg": alg}).encode())
    body = token.split(".")[1]
    assert is_rejected(server, f"{head}.{body}.")
    assert is_rejected(server, f"{head}.{body}")


def test_hmac_with_public_key_or_guessable_secret_is_rejected(server: Server, token: str) -> None:
    """JO-003, JO-005, JO-006, JO-007."""
    public = server_private_key(server).public_key
    pem = public.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    secrets = [
        *(pem, pem.rstrip(), public.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)),
        public.public_bytes(Encoding.Raw, PublicFormat.Raw),
        *(b"", b"secret", b"changeme", ISSUER.encode(), bytes(32)),
    ]
    kids = [
        header_of(token)["kid"],
        "../../../../dev/null",
        "x' UNION SELECT 'c2VjcmV0' -- ",
        "1 OR 1=1",
    ]
    for kid in kids:
        head = encode(json.dumps({"alg": "HS256", "typ": "at+jwt", "kid": kid}).encode())
        message = f"{head}.{token.split('.')[1]}"
        for secret in secrets:
            mac = hmac.digest(secret, message.encode(), sha256)
            assert is_rejected(server, f"{message}.{encode(mac)}")


@pytest.mark.parametrize("alg", ["ES256", "PS256", "RS256", "Ed448", "Ed25519"])
def test_algorithm_must_match_the_key(server: Server, token: str, alg: str) -> None:
    """JO-004: a wrong `alg` is rejected even if the signature is valid."""
    assert is_rejected(server, with_header(server, token, alg=alg))


@pytest.mark.parametrize("kid", [None, "", "unknown", 1, ["x"], {"a": 1}])
def test_unknown_or_missing_kid_is_rejected(server: Server, token: str, kid: object) -> None:
    """JO-008, JO-009."""
    foreign = OKPKey.generate_key("Ed25519")
    header = {k: v for k, v in {**header_of(token), "kid": kid}.items() if v is not None}
    assert is_rejected(server, sign_token(header, payload_of(token), foreign))
    assert is_rejected(server, sign_token(header, payload_of(token), server_private_key(server)))


@pytest.mark.slow
def test_unknown_kids_reload_keys_at_most_once_per_interval(server: Server, token: str) -> None:
    """JO-008."""
    assert not is_rejected(server, token)
    foreign = OKPKey.generate_key("Ed25519")
    for _ in range(2):
        before, loaded = server.state.authenticator._public_keys, []
        for number in range(200):
            header = {**header_of(token), "kid": f"k{number}"}
            assert is_rejected(server, sign_token(header, payload_of(token), foreign))
            loaded.append(server.state.authenticator._public_keys)
        assert loaded[0] is not before
        assert loaded[-1] is loaded[0]
        server.pass_time(KEY_RELOAD_SECONDS)


@pytest.mark.parametrize(
    "member",
    [
        {"jku": "https://attacker.example/jwks.json"},
        {"x5u": "https://attacker.example/chain.pem"},
        {"x5c": ["MIIB"]},
        {"crit": ["exp-policy"], "exp-policy": 1},
        {"zip": "DEF"},
        {"b64": False, "crit": ["b64"]},
    ],
)
def test_unsupported_header_parameters_are_rejected(
    server: Server, token: str, member: dict[str, object]
) -> None:
    """JO-010, JO-012, JO-013, JO-014."""
    assert is_rejected(server, with_header(server, token, **member))


def test_embedded_jwk_is_rejected(server: Server, token: str) -> None:
    """JO-011."""
    foreign = OKPKey.generate_key("Ed25519")
    header = {**header_of(token), "jwk": foreign.as_dict(private=False)}
    assert is_rejected(server, sign_token(header, payload_of(token), foreign))


def test_compressed_encrypted_huge_or_nested_token_is_rejected(
    server: Server, token: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """JO-014, JO-015. An oversized token is rejected before any part is decoded."""
    decoded: list[str] = []
    decode = access_tokens.decode_base64url
    monkeypatch.setattr(
        access_tokens, "decode_base64url", lambda part: decoded.append(part) or decode(part)
    )
    deep = b'{"alg":"EdDSA","typ":"at+jwt","kid":' + b"[" * 3000 + b"]" * 3000 + b"}"
    for bad in (
        "a.b.c.d.e",
        encode(zlib.compress(b"x")) + ".." + encode(bytes(64)),
        f"{encode(deep)}.{token.split('.')[1]}.{encode(bytes(64))}",
        sign_token(
            header_of(token),
            b'{"x":' + b"[" * 3000 + b"]" * 3000 + b"}",
            server_private_key(server),
        ),
        "A" * 1_000_000,
        "A" * 300_000 + "." + "A" * 300_000 + "." + "A" * 300_000,
    ):
        assert is_rejected(server, bad)
    assert decoded
    assert max(map(len, decoded)) <= access_tokens._MAX_TOKEN_LENGTH
