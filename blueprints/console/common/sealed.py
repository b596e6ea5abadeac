"""Carry text from a POST to the page that it redirects to, encrypted for the member's session.

A browser cannot go back to the response of a POST, so forms redirect. Sealed text is safe in a URL
or a cookie: only this session can use it, for one purpose and for a limited time.
"""

from __future__ import annotations

from datetime import datetime, timedelta

from sqlalchemy.orm import Session

from blueprints.console.common.user import current_user
from restante.crypto import DecryptionFailed, Encryptor
from restante.storage.clock import database_now
from restante.tokens import decode_base64url, encode_base64url
from restante_server.extensions import app_state

VIEW_LIFETIME = timedelta(minutes=30)
"""How long the URL of a page with payloads keeps showing them."""


def seal(session: Session, text: str, *, purpose: str, lifetime: timedelta = VIEW_LIFETIME) -> str:
    """Return a URL-safe token from which `unseal` recovers `text`."""
    plaintext = f"{(database_now(session) + lifetime).isoformat()} {text}".encode(errors="replace")
    ciphertext = _build_encryptor().encrypt(plaintext, _build_context(purpose))
    return encode_base64url(ciphertext)


def unseal(session: Session, token: str, *, purpose: str) -> str | None:
    """Return the text, or None if the token is invalid, expired, or for another session or purpose."""
    try:
        ciphertext = decode_base64url(token)
        plaintext = _build_encryptor().decrypt(ciphertext, _build_context(purpose))
    except (ValueError, DecryptionFailed):
        return None
    expires_at, _, text = plaintext.decode().partition(" ")
    return text if datetime.fromisoformat(expires_at) > database_now(session) else None


def _build_encryptor() -> Encryptor:
    return Encryptor(app_state().settings.secret_keys, "console redirects")


def _build_context(purpose: str) -> str:
    return f"{current_user.session_id.hex()} {purpose}"
