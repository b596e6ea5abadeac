"""Sign webhook requests in two ways: RFC 9421 with a server key, and Standard Webhooks with secrets.

The signatures cover exactly the bytes that are sent.
"""

from __future__ import annotations

import hmac
import secrets
from base64 import b64encode
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from hashlib import sha256
from typing import Any

import http_sf
from http_sf.innerlist import ser_innerlist
from joserfc.jwk import OKPKey
from sqlalchemy.orm import Session

from restante.auth.server_keys import ServerKeys
from restante.auth.signatures.base import Component, ParsedSignature, RawRequest, signature_base
from restante.callbacks.secrets import CallbackSecrets, decode_key
from restante.egress.url import Target
from restante.models.callbacks import Callback
from restante.storage.clock import database_now, to_unix_time

TAG = "restante-webhook"
VALID_SECONDS = 300
JSON = "application/json"


@dataclass(frozen=True, slots=True)
class WebhookKeys:
    """The keys for a delivery: a server key with its id, and the callback's secrets, newest first."""

    kid: str
    key: OKPKey
    secrets: Sequence[str]


@dataclass(frozen=True, slots=True)
class Message:
    """The content of a request to a callback's URL, and the keys and the time that sign it."""

    message_id: str
    body: bytes
    signer: WebhookKeys = field(repr=False)
    now: datetime
    timeout_seconds: int
    gateway_headers: Mapping[str, str] = field(repr=False)


def build_message(
    session: Session, hook: Callback, keys: ServerKeys, store: CallbackSecrets
) -> Message:
    """Return an empty message with the callback's current keys and settings."""
    now = database_now(session)
    signer = WebhookKeys(*keys.get_active_key(session, now), store.load_live(session, hook.id, now))
    return Message("", b"", signer, now, hook.timeout_seconds, store.read_headers(hook))


def build_signed_headers(
    target: Target, body: bytes, *, message_id: str, signer: WebhookKeys, now: datetime
) -> dict[str, str]:
    """Return the headers, including both signatures, for a POST of `body`. `now` is naive UTC."""
    created = int(to_unix_time(now))
    headers = {
        "Content-Type": JSON,
        "Content-Digest": f"sha-256=:{b64encode(sha256(body).digest()).decode()}:",
        "webhook-id": message_id,
        "webhook-timestamp": str(created),
        "webhook-signature": standard_signature(message_id, created, body, signer.secrets),
    }
    return headers | _message_signature(target, headers, created=created, signer=signer)


def standard_signature(
    message_id: str, timestamp: int, body: bytes, secrets_: Sequence[str]
) -> str:
    """Return the Standard Webhooks header: one `v1,` signature per secret, separated by spaces."""
    text = f"{message_id}.{timestamp}.".encode() + body
    return " ".join(
        "v1," + b64encode(hmac.digest(decode_key(secret), text, sha256)).decode()
        for secret in secrets_
    )


def _message_signature(
    target: Target, headers: Mapping[str, str], *, created: int, signer: WebhookKeys
) -> dict[str, str]:
    message = RawRequest(
        "POST",
        target.path,
        target.authority,
        f"https://{target.authority}",
        {name.lower(): (value,) for name, value in headers.items()},
    )
    names = [
        *("@method", "@authority", "@path"),
        *(("@query",) if message.has_query else ()),
        *("content-digest", "content-type", "webhook-id"),
    ]
    parameters: dict[str, Any] = {
        "created": created,
        "expires": created + VALID_SECONDS,
        "keyid": signer.kid,
        "nonce": secrets.token_urlsafe(16),
        "alg": "ed25519",
        "tag": TAG,
    }
    members: list[Any] = [(name, {}) for name in names]
    text = ser_innerlist((members, parameters))
    components = tuple(Component(name, {}) for name in names)
    base = signature_base(ParsedSignature(components, parameters, text, b""), message)
    signature: bytes = signer.key.get_op_key("sign").sign(base)  # type: ignore[union-attr]  # The key is Ed25519.
    return {"Signature-Input": f"sig={text}", "Signature": f"sig={http_sf.ser(signature)}"}
