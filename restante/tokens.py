"""Generate, hash and encode secrets and other opaque tokens.

Unlike `restante.crypto`, this module needs only the standard library, so `restante.inbox` can use it.
"""

from __future__ import annotations

import binascii
import hashlib
import secrets
from base64 import urlsafe_b64decode, urlsafe_b64encode


def new_secret(prefix: str = "") -> str:
    """Return 256 random bits as URL-safe text. A prefix lets secret scanners recognise a leak."""
    return prefix + secrets.token_urlsafe(32)


def hash_secret(secret: str) -> bytes:
    """Return the SHA-256 hash under which a secret is stored. Any text is accepted.

    The hash is not stretched, so it does not protect a value that can be guessed, such as a password.
    """
    return hashlib.sha256(secret.encode("utf-8", "surrogatepass")).digest()


def encode_base64url(content: bytes) -> str:
    """Encode bytes as base64url without padding (RFC 7515, section 2)."""
    return urlsafe_b64encode(content).rstrip(b"=").decode()


def decode_base64url(text: str) -> bytes:
    """Decode text. Raises ValueError unless it is exactly what `encode_base64url` writes."""
    try:
        content = urlsafe_b64decode(text + "=" * (-len(text) % 4))
    except binascii.Error:
        raise ValueError("invalid base64url") from None
    if encode_base64url(content) != text:
        raise ValueError("invalid base64url")
    return content
