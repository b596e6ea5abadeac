"""Posting signed requests to a receiver in Flask or in ASGI."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Callable, Mapping
from datetime import UTC, datetime
from typing import Any

import httpx2
from flask import Flask, request
from joserfc.jwk import OKPKey

from restante.callbacks.delivery.signing import WebhookKeys, build_signed_headers
from restante.egress.url import parse_url
from restante_agent import Delivery
from restante_agent.callbacks import Receiver
from tests.sdk.python.agents import make_delivery

ORIGIN, TARGET = "http://hooks.example.com:8443", "/hook/%7e?from=restante"
"""The signed URL, over plain HTTP."""
EVENT = {**make_delivery().event.raw, "attempts": 1}

Post = Callable[[Receiver, bytes, dict[str, str]], httpx2.Response]
NEW, OLD = "whsec_C2FVsBQIhrscChlQIMV+b5sSYspob7oD", "an earlier secret of thirty-two bytes"
NOW = datetime(2031, 5, 1, 12)
SECONDS = NOW.replace(tzinfo=UTC).timestamp()
KEY = OKPKey.generate_key("Ed25519")
JWKS = {"keys": [{**KEY.as_dict(private=False), "kid": "kid-1"}]}
URL = "https://hooks.example.com:8443/hook/%7e?from=restante"
BODY = b'{"event_id":"evt_1","payload":{"type":"t"}}'


def make_receiver(handler: Callable[[Delivery], object], **options: Any) -> Receiver:
    defaults: dict[str, Any] = {"secrets": [NEW], "jwks": JWKS, "_clock": lambda: SECONDS}
    return Receiver(handler, **defaults | options)


def sign(message: Mapping[str, Any] = EVENT, timeout: int = 60) -> tuple[bytes, dict[str, str]]:
    body = json.dumps(message).encode()
    return body, sign_headers(body=body) | {"Restante-Timeout": str(timeout)}


def post_to_flask(receiver: Receiver, body: bytes, headers: dict[str, str]) -> httpx2.Response:
    app = Flask("receiver")
    app.post("/hook/~")(lambda: receiver.handle_flask(request))
    sent = app.test_client().post(
        TARGET, base_url=ORIGIN, environ_overrides={"RAW_URI": TARGET}, data=body, headers=headers
    )
    return httpx2.Response(sent.status_code, headers=list(sent.headers), content=sent.data)


async def post_async(receiver: Receiver, body: bytes, headers: dict[str, str]) -> httpx2.Response:
    async def split_body() -> AsyncIterator[bytes]:
        yield body[:5]
        yield body[5:]

    async with httpx2.AsyncClient(transport=httpx2.ASGITransport(receiver.asgi)) as http:
        return await http.post(ORIGIN + TARGET, content=split_body(), headers=headers)


def post_to_asgi(receiver: Receiver, body: bytes, headers: dict[str, str]) -> httpx2.Response:
    return asyncio.run(post_async(receiver, body, headers))


def deliver(
    handler: Callable[[Delivery], object],
    post: Post = post_to_asgi,
    event: Mapping[str, Any] = EVENT,
    **options: Any,
) -> httpx2.Response:
    """Post an event to a new receiver that has these options."""
    return post(make_receiver(handler, **options), *sign(event))


def sign_headers(url: str = URL, body: bytes = BODY) -> dict[str, str]:
    signer = WebhookKeys("kid-1", KEY, [NEW, OLD])
    return build_signed_headers(parse_url(url), body, message_id="evt_1", signer=signer, now=NOW)
