"""Test webhooks end to end with a real server and a TLS receiver."""

from __future__ import annotations

import base64
import json
import ssl
from pathlib import Path
from typing import Any

import pytest
import trustme
from http_message_signatures import InvalidSignature
from standardwebhooks import WebhookVerificationError

from restante.callbacks.secrets import compute_challenge_response
from restante_agent.callbacks import Message, VerificationError, Verifier
from tests.blueprints.support.callbacks import SECRET, http
from tests.end_to_end.acceptance.verifiers import (
    ReceivedRequest,
    load_python_snippets,
    parse_request,
    run_javascript_snippets,
    tamper_with,
)
from tests.restante.egress.servers import TlsServer, serving
from tests.support.approvals import build_approval
from tests.support.deployment import Deployment
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.serving import Serve
from tests.support.waiting import wait_until
from tests.support.world import verbs

NEW = "whsec_" + base64.b64encode(b"the secret after it, of thirty-two").decode()


def verify_in_python(
    arrived: list[ReceivedRequest], jwks: dict[str, Any], secrets: list[str]
) -> None:
    """Assert that the documented Python snippets accept deliveries and reject altered ones."""
    page, wrong_secret = load_python_snippets(), f"whsec_{base64.b64encode(bytes(32)).decode()}"
    for delivery in arrived:
        for secret in secrets:
            assert page["verify_by_secret"](secret, delivery.headers, delivery.body) == json.loads(
                delivery.body
            )
        with pytest.raises(WebhookVerificationError):
            page["verify_by_secret"](wrong_secret, delivery.headers, delivery.body)
        page["verify_by_key"](jwks, delivery.method, delivery.url, delivery.headers, delivery.body)
        for what, other in tamper_with(delivery).items():
            with pytest.raises(InvalidSignature):
                pytest.fail(f"{what}: {page['verify_by_key'](jwks, *parts(other))}")
        verifier = Verifier(secrets=secrets, jwks=jwks)
        expected = Message(delivery.headers["webhook-id"], json.loads(delivery.body))
        assert verifier.verify(*parts(delivery)) == expected
        with pytest.raises(VerificationError, match="replay"):
            verifier.verify(*parts(delivery))


def parts(delivery: ReceivedRequest) -> tuple[Any, ...]:
    return delivery.method, delivery.url, delivery.headers, delivery.body


def test_deliveries_verify_with_third_party_libraries(
    migrated_database_url: str,
    serve: Serve,
    tmp_path: Path,
) -> None:
    authority = trustme.CA()
    authority.cert_pem.write_to_path(str(tmp_path / "ca.pem"))
    there: list[TlsServer] = []

    def answering(line: ssl.SSLSocket) -> None:
        _, _, parsed = parse_request(there[0].requests[-1])
        body = b""
        if parsed.get("type") == "callback_challenge":
            response = compute_challenge_response(SECRET, parsed["challenge"])
            body = json.dumps({"challenge_response": response}).encode()
        line.sendall(http(body))

    with serving(authority, answering, name="localhost") as receiver:
        there.append(receiver)
        served = serve(
            migrated_database_url,
            settings={
                "RESTANTE_EGRESS_ALLOW": f"localhost:{receiver.port}",
                "RESTANTE_EGRESS_CA_FILE": str(tmp_path / "ca.pem"),
            },
        )
        deployment = Deployment(served, grants=verbs("p", "read", "claim", "callback"))
        agent, admin = deployment.agent, deployment.add_service("tenant:callbacks:write")
        url = f"https://localhost:{receiver.port}/hook?from=restante"
        body = {"url": url, "secret": SECRET, "mode": "deliver"}
        callback = agent.post("A/callbacks", body).json
        assert callback.get("status") == "pending_approval", callback
        shown = admin.get(f"admin/callbacks/{callback['callback_id']}").json
        assert shown["seen"]["address"] == "allowed"
        assert shown["seen"]["certificate_names"] == ["localhost"]
        approve = f"admin/callbacks/{callback['callback_id']}/approve"
        assert admin.post(approve, build_approval(shown)).json["status"] == "active"

        def delivered(text: str) -> ReceivedRequest:
            payload = {"type": "greeting", "text": text}
            event = {"recipients": [agent.id], "project": "p", "payload": payload}
            published = deployment.producer.post("events", event).json["events"][0]["event_id"]
            path = f"A/inbox/{published}"
            wait_until(
                lambda: agent.get(path).json["status"] == "completed", "the delivery to be acked"
            )
            fields, sent, parsed = parse_request(receiver.requests[-1])
            assert parsed["event_id"] == fields["webhook-id"] == published
            assert parsed["payload"] == payload
            return ReceivedRequest(url, fields, sent)

        before = delivered("ü")
        rotated = agent.post(f"A/callbacks/{callback['callback_id']}/secret", {"secret": NEW})
        assert rotated.status_code == 200, rotated.text
        while_rotating = delivered("both")
        jwks = served.client.get("/oauth/jwks.json").json
        assert receiver.names == ["localhost"] * len(receiver.requests)

    verify_in_python([before], jwks, [SECRET])
    verify_in_python([while_rotating], jwks, [NEW, SECRET])
    verify_in_javascript(tmp_path, before, while_rotating, jwks)


def verify_in_javascript(
    folder: Path, before: ReceivedRequest, while_rotating: ReceivedRequest, jwks: dict[str, Any]
) -> None:
    cases = [(before, SECRET), (while_rotating, SECRET), (while_rotating, NEW)]
    wrong = [(before, NEW), *((other, SECRET) for other in tamper_with(before).values())]
    parsed = skip_if_unavailable(lambda: run_javascript_snippets(folder, jwks, cases + wrong))
    assert parsed[: len(cases)] == [{"secret": "good", "key": "good"}] * len(cases)
    assert (parsed[len(cases)]["secret"] != "good", parsed[len(cases)]["key"]) == (True, "good")
    assert all(verdict["key"] != "good" for verdict in parsed[len(cases) + 1 :])
