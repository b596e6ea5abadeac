"""Verifying deliveries and challenges that the server's own code has signed."""

from __future__ import annotations

import json
from base64 import b64encode
from typing import Any

import pytest
from joserfc.jwk import OKPKey

from restante.callbacks.challenge import new_challenge
from restante.callbacks.secrets import compute_challenge_response
from restante_agent import ConfigurationError
from restante_agent.callbacks import ChallengeResponse, Message, VerificationError, Verifier
from tests.sdk.python.callbacks.requests import (
    BODY,
    JWKS,
    NEW,
    NOW,
    OLD,
    SECONDS,
    URL,
    sign_headers,
)
from tests.support.clock import FakeClock

pytestmark = pytest.mark.quick


def make_verifier(*secrets: str, now: float = SECONDS) -> Verifier:
    return Verifier(secrets=secrets or (NEW,), jwks=JWKS, _clock=lambda: now)


@pytest.mark.parametrize("url", [URL, "https://hooks.example.com/", "https://hooks.example.com/?"])
@pytest.mark.parametrize("secret", [NEW, OLD])
def test_delivery_verifies_with_either_secret(url: str, secret: str) -> None:
    delivery = make_verifier(secret).verify("POST", url, sign_headers(url), BODY)
    assert delivery == Message("evt_1", json.loads(BODY))


def test_challenge_is_answered_with_the_newest_secret() -> None:
    challenge_request = new_challenge(bytes(16), url=URL, secrets=[NEW], now=NOW)
    answer = make_verifier(NEW, OLD).verify(
        "POST", URL, {"Content-Type": "x"}, challenge_request.body
    )
    assert isinstance(answer, ChallengeResponse)
    assert json.loads(answer.body) == {
        "challenge_response": compute_challenge_response(NEW, challenge_request.token)
    }


@pytest.mark.parametrize("challenge", ["evt_1.1700000000.{}", "", "a b", "\ud800", "x" * 300, None])
def test_malformed_challenge_gets_no_mac(challenge: str | None) -> None:
    """The MAC of `id.timestamp.body` would be a valid delivery signature."""
    body = json.dumps({"type": "callback_challenge", "challenge": challenge}).encode()
    with pytest.raises(VerificationError, match="challenge"):
        make_verifier().verify("POST", URL, {}, body)


@pytest.mark.parametrize("jwks", [JWKS, None], ids=["both", "secret only"])
def test_replay_is_rejected_even_with_a_rewritten_signature(jwks: Any) -> None:
    clock = FakeClock(SECONDS)
    verifier, headers = Verifier(secrets=[NEW, OLD], jwks=jwks, _clock=clock), sign_headers()
    verifier.verify("POST", URL, headers, BODY)
    original = headers["webhook-signature"]
    for signature in (original, f"{original} v1,AAAA", " ".join(reversed(original.split(" ")))):
        clock.now += 100
        with pytest.raises(VerificationError, match="replay"):
            verifier.verify("POST", URL, {**headers, "webhook-signature": signature}, BODY)
    if jwks is not None:
        clock.now = SECONDS
        assert verifier.verify("POST", URL, sign_headers(), BODY).id == "evt_1"  # type: ignore[union-attr]  # a retry has a new signature


def test_keys_are_refetched_when_stale_or_unknown() -> None:
    clock, key_sets = FakeClock(SECONDS - 25), [{"keys": []}, JWKS, {"keys": []}]
    verifier = Verifier(secrets=[NEW], jwks=lambda: key_sets.pop(0), _clock=clock)
    rejected = pytest.raises(VerificationError, match="key is unknown")
    with rejected:
        verifier.verify("POST", URL, sign_headers(), BODY)
    with rejected:  # The keys are not fetched again within ten seconds.
        verifier.verify("POST", URL, sign_headers(), BODY)
    clock.now += 10
    assert verifier.verify("POST", URL, sign_headers(), BODY)
    clock.now += 299
    assert verifier.verify("POST", URL, sign_headers(), BODY)
    clock.now += 1
    with rejected:  # The server has removed the key.
        verifier.verify("POST", URL, sign_headers(), BODY)


@pytest.mark.parametrize(
    ("name", "old", "new"),
    [
        ("Signature-Input", "created=", 'created="a";x='),
        ("Signature-Input", "expires=", "x="),
        ("Signature-Input", '"webhook-id"', '"webhook-timestamp"'),
        ("Signature-Input", '"@path"', '"@path" "@path"'),
        ("Signature-Input", 'tag="restante-webhook"', 'tag="other"'),
        ("Signature", ":", ":A"),
        ("webhook-id", "evt", "\ud800"),
    ],
)
def test_tampered_signature_is_rejected(name: str, old: str, new: str) -> None:
    headers = sign_headers()
    headers[name] = headers[name].replace(old, new, 1)
    with pytest.raises(VerificationError):
        make_verifier().verify("POST", URL, headers, BODY)


@pytest.mark.parametrize("secrets", [[], "one text", ["whsec_?"]])
def test_invalid_secrets_are_refused(secrets: Any) -> None:
    with pytest.raises(ConfigurationError, match="secret"):
        Verifier(secrets=secrets)


@pytest.mark.parametrize("secret", ["", "whsec_", None])
def test_empty_secret_verifies_nothing(secret: Any) -> None:
    verifier = Verifier(secrets=[secret])
    with pytest.raises(ConfigurationError, match="missing or empty"):
        verifier.verify("POST", URL, sign_headers(), BODY)


@pytest.mark.parametrize(
    ("method", "url", "body"),
    [
        ("PUT", URL, BODY),
        ("POST", URL.replace("hook/", "hooks/"), BODY),
        ("POST", URL.replace("=restante", "=other"), BODY),
        ("POST", URL.partition("?")[0], BODY),
        ("POST", URL.replace("hooks.", "other."), BODY),
        ("POST", URL, BODY + b" "),
        ("POST", URL, b"[]"),
        ("POST", URL, b"nonsense"),
    ],
)
def test_tampered_request_is_rejected(method: str, url: str, body: bytes) -> None:
    with pytest.raises(VerificationError):
        make_verifier().verify(method, url, sign_headers(), body)


@pytest.mark.parametrize("name", [name for name in sign_headers() if name != "Content-Type"])
def test_missing_or_invalid_header_is_rejected(name: str) -> None:
    headers = sign_headers()
    del headers[name]
    with pytest.raises(VerificationError):
        make_verifier().verify("POST", URL, headers, BODY)
    with pytest.raises(VerificationError):
        make_verifier().verify("POST", URL, {**sign_headers(), name: "x"}, BODY)


@pytest.mark.parametrize("age", [-400, 301, 100_000])
def test_old_or_future_delivery_is_rejected(age: float) -> None:
    with pytest.raises(VerificationError):
        make_verifier(now=SECONDS + age).verify("POST", URL, sign_headers(), BODY)


def test_wrong_secret_or_key_is_rejected() -> None:
    with pytest.raises(VerificationError):
        make_verifier("whsec_" + b64encode(bytes(32)).decode()).verify(
            "POST", URL, sign_headers(), BODY
        )
    other_keys = {
        "keys": [{**OKPKey.generate_key("Ed25519").as_dict(private=False), "kid": "kid-1"}]
    }
    for jwks in (other_keys, {"keys": []}):
        with pytest.raises(VerificationError):
            Verifier(secrets=[NEW], jwks=jwks, _clock=lambda: SECONDS).verify(
                "POST", URL, sign_headers(), BODY
            )
