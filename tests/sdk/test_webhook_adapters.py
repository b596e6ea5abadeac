"""The Flask and ASGI webhook adapters."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import anyio.lowlevel
from flask import Flask, request

from restante.callbacks.challenge import new_challenge
from restante.callbacks.secrets import compute_challenge_response
from restante_agent import Outage
from restante_agent._internal.handler_context import get_handler_context
from restante_agent.webhook import Delivery, Receiver
from restante_agent.webhook_adapters import AsgiReceiver, handle_flask_request
from tests.sdk.test_webhook import BODY, JWKS, NEW, NOW, SECONDS, fields

URL = "https://hooks.example.com/hook/%7e?from=restante"


def receiver() -> Receiver:
    return Receiver([NEW], jwks=JWKS, clock=lambda: SECONDS)


def test_flask_adapter_handles_deliveries_replays_and_challenges() -> None:
    app, verifier, seen = Flask("receiver"), receiver(), []

    @app.post("/hook/<rest>")
    def hook(rest: str) -> Any:
        return handle_flask_request(verifier, request, seen.append)

    client = app.test_client()

    def post(body: bytes, headers: dict[str, str]) -> Any:
        return client.post(
            "/hook/%7e?from=restante",
            base_url="https://hooks.example.com",
            environ_overrides={"RAW_URI": "/hook/%7e?from=restante"},
            data=body,
            headers=headers,
        )

    sent = fields(URL)
    assert post(BODY, sent).status_code == 204
    assert post(BODY, sent).status_code == 401
    assert seen == [Delivery("evt_1", json.loads(BODY))]
    with app.test_request_context("/", method="POST", headers={"Transfer-Encoding": "chunked"}):
        assert handle_flask_request(verifier, request, seen.append)[1] == 413  # No Content-Length.
    challenge = new_challenge(bytes(16), url=URL, secret=NEW, now=NOW)
    answer = post(challenge.body, {"Content-Type": "application/json"})
    assert answer.json == {"challenge_response": compute_challenge_response(NEW, challenge.token)}


def asgi(app: Any, body: bytes, headers: dict[str, str], *more: Any) -> tuple[int, bytes]:
    scope = {
        "type": "http",
        "method": "POST",
        "scheme": "https",
        "path": "/hook/~",
        "raw_path": b"/hook/%7e",
        "query_string": b"from=restante",
        "headers": [
            (b"host", b"hooks.example.com"),
            *((name.lower().encode(), value.encode()) for name, value in headers.items()),
            *((name.encode(), value.encode()) for name, value in more),
        ],
    }
    pieces = [
        {"type": "http.request", "body": body[:5], "more_body": True},
        {"type": "http.request", "body": body[5:]},
    ]
    sent: list[Any] = []

    async def receive() -> Any:
        return pieces.pop(0)

    async def send(message: Any) -> None:
        sent.append(message)

    asyncio.run(app(scope, receive, send))
    return sent[0]["status"], sent[1]["body"]


def test_asgi_receiver_handles_deliveries_replays_and_challenges() -> None:
    seen: list[Delivery] = []

    async def handle(delivery: Delivery) -> int:
        seen.append(delivery)
        return 202

    app = AsgiReceiver(receiver(), handle)
    sent = fields(URL)
    assert asgi(app, BODY, sent) == (202, b"")
    assert asgi(app, BODY, sent) == (401, b"")
    assert [delivery.id for delivery in seen] == ["evt_1"]
    challenge = new_challenge(bytes(16), url=URL, secret=NEW, now=NOW)
    status, body = asgi(app, challenge.body, {})
    assert status == 200
    assert json.loads(body) == {
        "challenge_response": compute_challenge_response(NEW, challenge.token)
    }
    repeated_header = ("Signature-Input", sent["Signature-Input"])
    assert asgi(AsgiReceiver(receiver(), handle), BODY, fields(URL), repeated_header)[0] == 401
    behind_proxy = AsgiReceiver(receiver(), lambda _: None, origin="https://other.example.com")
    assert asgi(behind_proxy, BODY, fields(URL))[0] == 401


def test_both_adapters_respond_to_an_outage_with_503() -> None:
    def handle(_: Delivery) -> None:
        raise Outage("down", seconds=89.5)

    assert asgi(AsgiReceiver(receiver(), handle), BODY, fields(URL)) == (503, b"")
    with Flask("receiver").test_request_context(
        base_url="https://hooks.example.com",
        method="POST",
        environ_overrides={"RAW_URI": "/hook/%7e?from=restante"},
        data=BODY,
        headers=fields(URL),
    ):
        response = handle_flask_request(receiver(), request, handle)
    assert response == (b"", 503, {"Restante-Outcome": "outage", "Retry-After": "90"})


def test_handlers_of_both_adapters_run_with_the_event_as_the_cause() -> None:
    causes = []

    def handle(_: Delivery) -> None:
        causes.append(get_handler_context().causation_id)

    async def handle_async(delivery: Delivery) -> None:
        await anyio.lowlevel.checkpoint()
        handle(delivery)

    with Flask("receiver").test_request_context(
        method="POST",
        base_url="https://hooks.example.com",
        environ_overrides={"RAW_URI": "/hook/%7e?from=restante"},
        data=BODY,
        headers=fields(URL),
    ):
        handle_flask_request(receiver(), request, handle)
    asgi(AsgiReceiver(receiver(), handle_async), BODY, fields(URL))
    assert causes == ["evt_1", "evt_1"]
    assert get_handler_context().causation_id is None
