"""Attacks on private_key_jwt client authentication."""

from __future__ import annotations

import hmac
import json
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from hashlib import sha256
from typing import Any
from urllib.parse import urlencode

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from restante.auth.oauth.assertions import ASSERTION_TYPE, MAX_LIFETIME_SECONDS, SKEW_SECONDS
from restante.auth.rate_limits import MAX_FAILURES
from tests.blueprints.oauth.forged_tokens import encode, payload_of
from tests.end_to_end.attacks.clients import KeyClient, present, register_key
from tests.end_to_end.attacks.http_client import FORM, new_address
from tests.end_to_end.attacks.target_server import TargetTenant
from tests.support.world import unknown_id

pytestmark = pytest.mark.usefixtures("backend", "stopped_clock")

INVALID = "401 invalid_client"
COPIES = 8


@pytest.fixture
def carol(acme: TargetTenant) -> KeyClient:
    """An agent with a registered key."""
    return register_key(acme.agent())


def change_address(carol: KeyClient) -> KeyClient:
    """Return the client at a new address with no recorded failures."""
    carol.who.client.source_address = new_address()
    return carol


def test_wrong_audience_is_rejected(carol: KeyClient) -> None:
    issuer = carol.who.target_server.issuer
    for aud in (
        *("https://other.example", f"{issuer}/", carol.token_endpoint.replace("http:", "https:")),
        *(f"{issuer}/oauth/revoke", f"{carol.token_endpoint}?x", issuer.upper()),
        *([carol.token_endpoint, "https://other.example"], [], None, 1, {"a": 1}),
    ):
        assert carol.request_token(carol.assertion(aud=aud)).error == INVALID, aud
    for good in (issuer, [issuer], carol.token_endpoint, [issuer, carol.token_endpoint]):
        assert carol.request_token(carol.assertion(aud=good)).status_code == 200


def test_replayed_assertion_is_rejected(carol: KeyClient) -> None:
    """Of several concurrent copies, exactly one is accepted."""
    once = carol.assertion()
    assert carol.request_token(once).status_code == 200
    assert carol.request_token(once).error == INVALID
    copies = carol.assertion()
    with ThreadPoolExecutor(COPIES) as pool:
        responses = list(pool.map(carol.request_token, [copies] * COPIES))
    assert Counter(response.status_code for response in responses) == {200: 1, 401: COPIES - 1}
    # another assertion with the same jti, and the same one in a request for something else
    same = carol.assertion(jti="the-same-jti-again")
    assert carol.request_token(same, scope="agent:b:read").error == "400 invalid_scope"
    assert carol.request_token(same).error == INVALID
    assert carol.request_token(carol.assertion(jti="the-same-jti-again")).error == INVALID


@pytest.mark.parametrize(
    "claims",
    [
        {"exp": None},
        {"exp": lambda now: now + 86_400},
        {"exp": lambda now: now + MAX_LIFETIME_SECONDS + 5},
        {"iat": lambda now: now + SKEW_SECONDS - 5, "exp": lambda now: now + 400},
        {"exp": lambda now: now - 1},
        {"exp": lambda now: now},
        {"iat": lambda now: now - 3600},
        {"iat": lambda now: now + 600, "exp": lambda now: now + 660},
        {"iat": lambda now: now + 50, "exp": lambda now: now + 40},
        {"nbf": lambda now: now + 600},
        {"exp": "9999999999"},
        {"exp": 1e300},
        {"exp": True},
        {"exp": lambda now: -now},
        {"iat": "x"},
        {"jti": None},
        {"jti": ""},
        {"jti": "x" * 300},
        {"jti": 7},
    ],
)
def test_invalid_lifetime_is_rejected(carol: KeyClient, claims: dict[str, Any]) -> None:
    assert carol.request_token(carol.assertion(**claims)).error == INVALID
    assert carol.request_token().status_code == 200


def test_issuer_must_equal_subject(carol: KeyClient, acme: TargetTenant) -> None:
    eve = acme.agent()
    for claims in ({"iss": eve.id}, {"sub": eve.id}, {"iss": None}, {"sub": None}, {"sub": 5}):
        assert carol.request_token(carol.assertion(**claims)).error == INVALID


def test_assertion_for_another_client_is_rejected(carol: KeyClient, acme: TargetTenant) -> None:
    other, plain = register_key(acme.agent()), acme.agent()
    for named in (other.who.id, plain.id, unknown_id("agt"), unknown_id("svc"), "restante-agent"):
        assert carol.request_token(carol.assertion(iss=named, sub=named)).error == INVALID


def test_algorithm_must_match_the_registered_key(acme: TargetTenant) -> None:
    large = rsa.generate_private_key(65537, 2048)
    for key in (ec.generate_private_key(ec.SECP256R1()), large, None):
        one = acme.agent()
        client = register_key(one, key)
        good = client.assertion()
        assert client.request_token(good).status_code == 200
        for alg in ("none", "None", "HS256", "RS256", "ES384", "PS256", "Ed25519", "", None, 5):
            bad = client.assertion(header={"alg": alg})
            assert client.request_token(bad).error == INVALID, alg
    head, body = ({"alg": alg, "typ": "JWT"} for alg in ("HS256", "RS256"))
    client = register_key(acme.agent(), large)
    pem = large.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    claims = client.assertion().split(".")[1]
    for secret in (pem, pem.rstrip(), b"", b"secret"):
        message = f"{encode(json.dumps(head).encode())}.{claims}"
        mac = hmac.digest(secret, message.encode(), sha256)
        assert client.request_token(f"{message}.{encode(mac)}").error == INVALID
    message = f"{encode(json.dumps(body).encode())}.{claims}"
    made = large.sign(message.encode(), padding.PKCS1v15(), SHA256())
    assert client.request_token(f"{message}.{encode(made)}").error == INVALID
    unsigned = encode(b'{"alg":"none"}')
    assert client.request_token(f"{unsigned}.{claims}.").error == INVALID


def test_malformed_assertion_is_rejected(carol: KeyClient) -> None:
    head, body, sign = carol.assertion().split(".")
    deep = b'{"x":' + b"[" * 10_000 + b"]" * 10_000 + b"}"
    shallower = b'{"x":' + b"[" * 2_900 + b"]" * 2_900 + b"}"
    numbers = b'{"exp":' + b"9" * 5_000 + b"}"
    odd = [
        *("", ".", "..", "...", "a.b.c", "\x00.\x00.\x00", "\u00e9.\u00e9.\u00e9", "e30.e30.e30"),
        *(f"{head}.{encode(deep)}.{sign}", f"{encode(deep)}.{body}.{sign}"),
        *(f"{head}.{encode(shallower)}.{sign}", f"{encode(shallower)}.{body}.{sign}"),
        *(f"{head}.{encode(numbers)}.{sign}", f"{head}.{encode(b'[]')}.{sign}"),
        *(f"{head}.{encode(b'null')}.{sign}", f"{head}.{encode(bytes(50))}.{sign}"),
        *(f"{head}.{body}.{sign}=", f"{head}.{body}", "A" * 30_000),
        *(f"{head}.{body}.{sign[:-4]}AAAA", "\xff.\xff.\xff", "A" * 10_000),
    ]
    for number, text in enumerate(odd):
        if number % 10 == 0:
            change_address(carol)
        assert carol.request_token(text or " ").error in (INVALID, "400 invalid_request"), text[:60]
    assert change_address(carol).request_token().status_code == 200


def test_wrong_assertion_type_is_rejected(carol: KeyClient) -> None:
    http, good = carol.who.client, carol.assertion
    for kind in (
        "urn:ietf:params:oauth:client-assertion-type:saml2-bearer",
        "jwt",
        "",
        ASSERTION_TYPE.upper(),
    ):
        response = present(http, good(), client_assertion_type=kind)
        assert response.error == "400 invalid_request"
    plain = {"grant_type": "client_credentials"}
    assert (
        http.form("/oauth/token", **plain, client_assertion=good()).error == "400 invalid_request"
    )
    response = http.form("/oauth/token", **plain, client_assertion_type=ASSERTION_TYPE)
    assert response.error == "400 invalid_request"
    for twice in ("client_assertion_type", "client_assertion"):
        form = [
            *plain.items(),
            ("client_assertion_type", ASSERTION_TYPE),
            ("client_assertion", good()),
        ]
        form.append((twice, dict(form)[twice]))
        response = http.send(
            "POST", "/oauth/token", {"Content-Type": FORM}, urlencode(form).encode()
        )
        assert response.error == "400 invalid_request"


def test_mismatched_client_id_is_rejected(carol: KeyClient, acme: TargetTenant) -> None:
    for named in (acme.agent().id, "restante-agent", unknown_id("agt")):
        assert carol.request_token(client_id=named).error == "400 invalid_request"
    assert carol.request_token(client_id=carol.who.id).status_code == 200
    response = carol.who.client.form(
        "/oauth/token",
        carol.who.basic,
        grant_type="client_credentials",
        client_assertion_type=ASSERTION_TYPE,
        client_assertion=carol.assertion(),
    )
    assert response.error == "400 invalid_request"


def test_assertion_with_an_invalid_header_is_rejected(carol: KeyClient) -> None:
    headers: list[dict[str, Any]] = [
        {"alg": "ES256"},
        {"typ": "at+jwt"},
        {"typ": 5},
        {"kid": "another"},
        {"kid": ["x"]},
        {"crit": ["x"], "x": 1},
    ]
    for header in headers:
        assert carol.request_token(carol.assertion(header=header)).error == INVALID, header
    without_type = {"alg": "EdDSA", "jku": "https://x.example"}  # The URL is ignored.
    assert (
        carol.request_token(carol.made(without_type, payload_of(carol.assertion()))).status_code
        == 200
    )


def test_failed_assertions_are_counted_per_address(carol: KeyClient) -> None:
    forger = KeyClient(carol.who, ed25519.Ed25519PrivateKey.generate())
    change_address(carol)
    for _ in range(MAX_FAILURES):
        assert forger.request_token().error == INVALID
    response = forger.request_token()
    assert response.error == "429 temporarily_unavailable"
    assert 1 <= int(response.headers["Retry-After"]) <= 60
    assert carol.request_token().status_code == 200
