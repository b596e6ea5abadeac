"""Test callback secrets and challenge responses."""

from __future__ import annotations

import hmac
import json
from base64 import b64decode, b64encode
from datetime import datetime
from ipaddress import ip_address

import pytest

from restante.callbacks.challenge import Challenge, ChallengeFailure, check_response, new_challenge
from restante.callbacks.secrets import check_secret, compute_challenge_response, decode_key
from restante.egress.client import EgressResponse
from restante.errors import ValidationFailed
from tests.support.vectors.rfc9421 import DATA

pytestmark = pytest.mark.quick

SECRET = "a secret of at least thirty-two bytes"
NOW = datetime(2026, 1, 1, 12)


def challenge(secret: str = SECRET) -> Challenge:
    return new_challenge(bytes(16), url="https://hooks.example.com/", secrets=[secret], now=NOW)


def make_response(body: bytes, *, status: int = 200, truncated: bool = False) -> EgressResponse:
    address = ip_address("93.184.215.14")
    return EgressResponse(status, {}, body, truncated, address, None, 0.1)


def response_body(response: object) -> bytes:
    return json.dumps({"challenge_response": response}).encode()


@pytest.mark.parametrize("vector", DATA["hmac_sha256_challenge_vectors"], ids=lambda v: v["id"])
def test_a_response_is_the_hmac_of_the_challenge(vector: dict[str, str]) -> None:
    key = b64decode(vector["secret_b64"])
    assert (
        compute_challenge_response(f"whsec_{vector['secret_b64']}", vector["token_text"])
        == vector["hmac_sha256_hex"]
    )
    assert (
        hmac.digest(key, vector["token_text"].encode(), "sha256").hex()
        == (vector["hmac_sha256_hex"])
    )


def test_whsec_secret_is_base64_and_others_are_raw_bytes() -> None:
    raw = bytes(range(32))
    assert decode_key("whsec_" + b64encode(raw).decode()) == raw
    assert decode_key("ä" * 16) == "ä".encode() * 16


@pytest.mark.parametrize(
    "secret",
    [
        "",
        "s" * 31,
        "ä" * 15,
        "whsec_" + "!" * 40,
        "whsec_" + "A" * 31,
        "whsec_" + b64encode(bytes(23)).decode(),
        "s" * 513,
    ],
)
def test_invalid_secret_error_points_to_the_field(secret: str) -> None:
    with pytest.raises(ValidationFailed) as refused:
        check_secret(secret)
    assert refused.value.members["errors"][0]["pointer"] == "/secret"


@pytest.mark.parametrize("secret", ["s" * 32, "ä" * 16, "whsec_" + b64encode(bytes(24)).decode()])
def test_minimum_length_secret_is_accepted(secret: str) -> None:
    assert check_secret(secret) == secret


def test_correct_response_is_accepted_with_extra_fields() -> None:
    issued = challenge()
    right = compute_challenge_response(SECRET, issued.token)
    assert check_response(issued, make_response(response_body(right))) is None
    assert (
        check_response(
            issued, make_response(json.dumps({"x": 1, "challenge_response": right}).encode())
        )
        is None
    )


def test_challenge_body_has_expected_fields_and_fresh_token() -> None:
    issued = challenge()
    assert json.loads(issued.body) == {
        "type": "callback_challenge",
        "callback_id": "cb_" + "0" * 32,
        "challenge": issued.token,
        "expires_at": "2026-01-01T12:01:00.000000Z",
    }
    assert issued.token != challenge().token
    assert issued.token not in repr(issued)
    assert SECRET not in repr(issued)


def test_wrong_responses_fail_with_a_reason() -> None:
    issued = challenge()
    right = compute_challenge_response(SECRET, issued.token)
    assert (
        check_response(issued, make_response(response_body(issued.token)))
        is ChallengeFailure.SIGNATURE
    )
    assert (
        check_response(issued, make_response(response_body(right[:32])))
        is ChallengeFailure.SIGNATURE
    )
    assert (
        check_response(issued, make_response(response_body(right.upper())))
        is ChallengeFailure.SIGNATURE
    )
    assert check_response(issued, make_response(response_body("ü"))) is ChallengeFailure.SIGNATURE
    assert (
        check_response(issued, make_response(response_body("\ud800"))) is ChallengeFailure.SIGNATURE
    )
    assert (
        check_response(
            issued,
            make_response(response_body(compute_challenge_response(SECRET, challenge().token))),
        )
        is ChallengeFailure.SIGNATURE
    )
    assert (
        check_response(
            issued, make_response(response_body(compute_challenge_response("x" * 32, issued.token)))
        )
        is ChallengeFailure.SIGNATURE
    )
    for status in (201, 202, 204, 301, 400, 500):
        assert (
            check_response(issued, make_response(response_body(right), status=status))
            is ChallengeFailure.STATUS
        )
    assert (
        check_response(issued, make_response(response_body(right), truncated=True))
        is ChallengeFailure.BODY
    )
    for body in (
        b"",
        b"ok",
        b"[]",
        b"null",
        b"\x1f\x8b\x08",
        response_body(None),
        response_body(1),
        b"[" * 4000,
    ):
        assert check_response(issued, make_response(body)) is ChallengeFailure.BODY, body
    assert check_response(issued, make_response(right.encode())) is ChallengeFailure.BODY
