"""Test webhooks end to end with a real server and a TLS receiver."""

from __future__ import annotations

import base64
import json
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import trustme
from http_message_signatures import InvalidSignature
from standardwebhooks import WebhookVerificationError

from restante.callbacks.secrets import compute_challenge_response
from restante_agent.callbacks import Message, VerificationError, Verifier
from tests.blueprints.support.callbacks import SECRET, http
from tests.end_to_end.acceptance.deployment import call, fetch_token
from tests.end_to_end.acceptance.verifiers import (
    ReceivedRequest,
    load_python_snippets,
    run_javascript_snippets,
    tamper_with,
)
from tests.restante.egress.servers import TlsServer, serving
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.serving import LiveServer, RestanteCommand
from tests.support.waiting import wait_until

Serve = Callable[..., LiveServer]
NEW = "whsec_" + base64.b64encode(b"the secret after it, of thirty-two").decode()
GRANTS = tuple(f"agent:main:{verb}" for verb in ("read", "claim", "callback"))


def parse_request(request: bytes) -> tuple[dict[str, str], bytes, Any]:
    """Return a request's headers, raw body and parsed body."""
    head, _, body = request.partition(b"\r\n\r\n")
    lines = [line.split(": ", 1) for line in head.decode().split("\r\n")[1:]]
    return {name.lower(): value for name, value in lines}, body, json.loads(body)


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
    restante_command: Callable[[str], RestanteCommand],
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
        command = restante_command(migrated_database_url)
        command.upgrade()
        tenant = command.create_tenant("acme")
        command.create_project(tenant, "main")
        agent = command.create_agent(tenant, "builder", grants=GRANTS)
        scopes = ("tenant:events:publish", "tenant:callbacks:write")
        service = command.create_service(tenant, "admin", scopes=scopes)
        served = serve(
            migrated_database_url,
            settings={
                "RESTANTE_EGRESS_ALLOW": f"localhost:{receiver.port}",
                "RESTANTE_EGRESS_CA_FILE": str(tmp_path / "ca.pem"),
            },
        )
        api, token = f"{served.url}/api/v1", fetch_token(served.url, agent, scope=" ".join(GRANTS))
        own = f"{api}/agents/{agent['agent_id']}"
        url = f"https://localhost:{receiver.port}/hook?from=restante"
        body = {"url": url, "secret": SECRET, "mode": "deliver"}
        callback = call(f"{own}/callbacks", token, body)[1]
        assert callback.get("status") == "pending_approval", callback
        admin = fetch_token(served.url, service)
        shown = call(f"{api}/admin/callbacks/{callback['callback_id']}", admin)[1]
        assert shown["seen"]["address"] == "allowed"
        assert shown["seen"]["certificate_names"] == ["localhost"]
        approve = f"{api}/admin/callbacks/{callback['callback_id']}/approve"
        assert call(approve, admin, {"reason": "ours"})[1]["status"] == "active"

        def delivered(text: str) -> ReceivedRequest:
            payload = {"type": "greeting", "text": text}
            event = {"recipients": [agent["agent_id"]], "project": "main", "payload": payload}
            published = call(f"{api}/events", admin, event)[1]["events"][0]["event_id"]
            path = f"{own}/inbox/{published}"
            wait_until(
                lambda: call(path, token)[1]["status"] == "completed", "the delivery to be acked"
            )
            fields, sent, parsed = parse_request(receiver.requests[-1])
            assert parsed["event_id"] == fields["webhook-id"] == published
            assert parsed["payload"] == payload
            return ReceivedRequest(url, fields, sent)

        before = delivered("ü")
        rotated = call(f"{own}/callbacks/{callback['callback_id']}/secret", token, {"secret": NEW})
        assert rotated[0] == 200, rotated
        while_rotating = delivered("both")
        jwks = call(f"{served.url}/oauth/jwks.json")[1]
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
