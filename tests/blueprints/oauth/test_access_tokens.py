"""Tests for access token validation. JO-nnn numbers identify attack cases."""

from __future__ import annotations

import json
from datetime import timedelta

import pytest

from tests.blueprints.oauth.conftest import ISSUER, Server, public_id
from tests.blueprints.oauth.forged_tokens import (
    decode,
    encode,
    header_of,
    is_rejected,
    payload_of,
    server_private_key,
    sign_token,
    with_claims,
    with_header,
)
from tests.support.databases import TestDatabase

LEEWAY_SECONDS = 30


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


def test_tampered_token_is_rejected(server: Server, token: str) -> None:
    """JO-016, JO-017."""
    head, body, signature = token.split(".")
    flipped = bytearray(decode(signature))
    flipped[0] ^= 1
    other = with_claims(server, token, jti="other")
    for bad in (
        f"{head}.{body}.",
        f"{head}.{body}.{signature[:-4]}",
        f"{head}.{body}.{encode(bytes(flipped))}",
        f"{head}.{other.split('.')[1]}.{signature}",
        f"{head}.{body}",
        token + ".",
    ):
        assert is_rejected(server, bad)


def test_duplicate_claim_is_rejected(server: Server, token: str) -> None:
    """JO-018."""
    payload = json.dumps(payload_of(token)).encode()
    victim = b'"sub":"agt_' + b"0" * 32 + b'"'
    for body in (b"{" + victim + b"," + payload[1:], payload[:-1] + b"," + victim + b"}"):
        assert is_rejected(server, sign_token(header_of(token), body, server_private_key(server)))


def test_non_canonical_base64url_is_rejected(server: Server, token: str) -> None:
    """JO-019."""
    head, body, signature = token.split(".")
    # the last letter of 64 bytes carries four bits that must be zero
    last = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
    loose = signature[:-1] + last[last.index(signature[-1]) + 1]
    for bad in (
        f"{head}.{body}.{signature}==",
        f"{head}=.{body}.{signature}",
        f"{head}.{body}.{loose}",
        token.replace("-", "+").replace("_", "/") if set("-_") & set(token) else f"{token}=",
    ):
        assert is_rejected(server, bad)


def test_invalid_time_claims_are_rejected(server: Server, token: str) -> None:
    """JO-020 to JO-024."""
    now = payload_of(token)["iat"]
    for bad in (
        {"iat": now - 700, "exp": now - 100},
        {"iat": now - 600, "exp": now - LEEWAY_SECONDS},
        {"nbf": now + 600},
        {"iat": now + 600, "exp": now + 1200},
        {"exp": None},
        {"iat": None},
        *({"exp": wrong} for wrong in ("9999999999", True, -1, 10**18, 1.5, now + 601, [now + 60])),
    ):
        assert is_rejected(server, with_claims(server, token, **bad)), bad
    infinite = json.dumps({**payload_of(token), "exp": 0}).replace('"exp": 0', '"exp": 1e400')
    assert is_rejected(
        server, sign_token(header_of(token), infinite.encode(), server_private_key(server))
    )


def test_expired_token_is_rejected(server: Server, token: str) -> None:
    assert not is_rejected(server, token)
    server.pass_time(601)
    server.state.database.clock_offset = timedelta(seconds=601)
    assert is_rejected(server, token)


def test_wrong_issuer_or_audience_is_rejected(server: Server, token: str) -> None:
    """JO-025 to JO-028."""
    for bad in (
        {"aud": "https://other.example"},
        {"aud": None},
        {"aud": []},
        {"aud": {ISSUER: 1}},
        {"iss": "https://other.example"},
        {"iss": ISSUER + "/"},
        {"iss": ISSUER.upper()},
        {"iss": ISSUER.replace("https", "http")},
        {"iss": [ISSUER]},
    ):
        assert is_rejected(server, with_claims(server, token, **bad)), bad
    assert not is_rejected(
        server, with_claims(server, token, aud=["https://other.example", ISSUER])
    )


@pytest.mark.parametrize("typ", [None, "", "JWT", "jwt", "id+jwt", "at", 1])
def test_wrong_typ_is_rejected(server: Server, token: str, typ: object) -> None:
    """JO-029, JO-030, JO-032."""
    assert is_rejected(server, with_header(server, token, typ=typ))


@pytest.mark.parametrize("typ", ["AT+JWT", "at+JWT", "application/at+jwt"])
def test_typ_is_case_insensitive(server: Server, token: str, typ: str) -> None:
    """JO-031."""
    assert not is_rejected(server, with_header(server, token, typ=typ))


def test_scope_must_be_a_non_empty_string(server: Server, token: str) -> None:
    """JO-036."""
    for bad in (["agent:p1:read"], None, 1, ""):
        assert is_rejected(server, with_claims(server, token, scope=bad))


@pytest.mark.parametrize(
    "scope",
    [
        "agent:p1",
        "agent:p1:*",
        "agent:*:read",
        "agent:p1x:read",
        "Agent:P1:Read",
        "agent:p1:read:extra",
        "agent:p1:publish",
        "tenant:events:publish",
    ],
)
def test_malformed_or_ungranted_scope_gives_no_access(
    server: Server, token: str, scope: str
) -> None:
    """JO-034, JO-035: even a correctly signed token cannot exceed the grants."""
    assert server.call(with_claims(server, token, scope=scope)).json["scopes"] == []


def test_sub_must_be_the_agent_or_service(server: Server, token: str) -> None:
    """JO-051."""
    for sub in (
        "admin",
        "",
        "opr_" + "0" * 32,
        "agt_1",
        payload_of(token)["sub"].replace("agt", "svc"),
    ):
        assert is_rejected(server, with_claims(server, token, sub=sub, client_id=sub))
    assert is_rejected(server, with_claims(server, token, client_id="agt_" + "0" * 32))


def test_client_secret_is_not_a_bearer_token(server: Server) -> None:
    bob = server.tenant().agent("bob")
    assert is_rejected(server, bob.client_secret)
    assert is_rejected(server, public_id(bob))
