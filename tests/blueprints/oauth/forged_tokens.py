"""Helpers that forge tokens by altering a valid one and signing it again."""

from __future__ import annotations

import json
from base64 import urlsafe_b64decode, urlsafe_b64encode
from typing import Any

from joserfc.jwk import OKPKey


def encode(content: bytes) -> str:
    return urlsafe_b64encode(content).rstrip(b"=").decode()


def decode(part: str) -> bytes:
    return urlsafe_b64decode(part + "=" * (-len(part) % 4))


def header_of(token: str) -> dict[str, Any]:
    return dict(json.loads(decode(token.split(".", maxsplit=1)[0])))


def payload_of(token: str) -> dict[str, Any]:
    return dict(json.loads(decode(token.split(".")[1])))


def sign_token(header: dict[str, Any] | bytes, payload: dict[str, Any] | bytes, key: OKPKey) -> str:
    """Return a token with a valid Ed25519 signature over any header and payload."""
    parts = [p if isinstance(p, bytes) else json.dumps(p).encode() for p in (header, payload)]
    message = ".".join(map(encode, parts))
    return f"{message}.{encode(key.private_key.sign(message.encode()))}"
