"""Run the JavaScript tests that need no server."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from joserfc.jwk import OKPKey

from restante.callbacks.challenge import new_challenge
from restante.callbacks.delivery.signing import WebhookKeys, build_signed_headers
from restante.callbacks.secrets import compute_challenge_response
from restante.egress.url import parse_url
from tests.sdk.js.node_tests import CASES, NODE_VERSIONS, run_cases, with_package
from tests.support.vectors import rfc9421

NEW_SECRET, OLD_SECRET = (
    "whsec_C2FVsBQIhrscChlQIMV+b5sSYspob7oD",
    "an earlier secret of thirty-two bytes",
)
NOW = datetime(2031, 5, 1, 12)
URL = "https://hooks.example.com:8443/hook/%7e?from=restante"
URLS = (URL, "https://hooks.example.com/", "https://hooks.example.com/?")
BODY = b'{"event_id":"evt_1","payload":{"type":"t"}}'


def build_signed_webhooks() -> dict[str, object]:
    """Return webhook deliveries and a challenge, signed by the server's own code."""
    key = OKPKey.generate_key("Ed25519")
    signer = WebhookKeys("kid-1", key, [NEW_SECRET, OLD_SECRET])
    challenge = new_challenge(bytes(16), url=URL, secrets=[NEW_SECRET], now=NOW)
    deliveries: list[dict[str, Any]] = [
        {
            "url": url,
            "headers": build_signed_headers(
                parse_url(url), BODY, message_id="evt_1", signer=signer, now=NOW
            ),
            "body": BODY.decode(),
        }
        for url in URLS
    ]
    return {
        "now": NOW.replace(tzinfo=UTC).timestamp(),
        "secrets": [NEW_SECRET, OLD_SECRET],
        "jwks": {"keys": [{**key.as_dict(private=False), "kid": "kid-1"}]},
        "deliveries": [
            {
                **delivery,
                "headers": {name.lower(): value for name, value in delivery["headers"].items()},
            }
            for delivery in deliveries
        ],
        "challenge": {
            "body": challenge.body.decode(),
            "response": compute_challenge_response(NEW_SECRET, challenge.token),
        },
    }


@pytest.mark.slow
@pytest.mark.parametrize("version", NODE_VERSIONS)
def test_node_unit_tests_pass(version: str, tmp_path: Path) -> None:
    signed = tmp_path / "signed.json"
    signed.write_text(json.dumps(build_signed_webhooks()))
    vectors = Path(rfc9421.__file__).with_suffix(".json")
    env = {"SIGNED": str(signed), "VECTORS": str(vectors)}
    files = sorted(path.name for path in CASES.glob("*.test.mjs"))
    assert files
    run_cases(with_package(tmp_path / "node"), *files, version=version, env=env)
