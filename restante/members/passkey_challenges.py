"""Issue and check the challenges that passkeys sign (WebAuthn Level 3, section 13.4.3).

A challenge holds its expiry, 128 random bits and an HMAC, which also covers its purpose and a cookie
of the browser. Issuing one stores nothing, so any process can check it and anonymous requests cannot
fill a table. A challenge is recorded as used only after a valid response.
"""

from __future__ import annotations

import hashlib
import hmac
import secrets
import struct
from collections.abc import Sequence
from datetime import datetime, timedelta
from enum import StrEnum

from sqlalchemy import insert, select
from sqlalchemy.orm import Session

from restante.crypto import derive_key
from restante.models.members import UsedChallenge
from restante.storage.clock import database_now, from_unix_time, to_unix_time
from restante.storage.transaction import retry_on_duplicate

CHALLENGE_LIFETIME = timedelta(minutes=5)
_BODY = struct.Struct(">Q16s")  # The expiry in Unix seconds, and the random bytes.


class Ceremony(StrEnum):
    """The purpose of a challenge."""

    REGISTER = "register"
    SIGN_IN = "sign_in"
    REAUTHENTICATE = "reauthenticate"


class Challenges:
    """Issues challenges with the first secret key, and accepts those of any key.

    The `browser` argument is the value of a cookie, which the response must come with.
    """

    def __init__(self, secret_keys: Sequence[str]) -> None:
        self._keys = [derive_key(key, "passkey challenges") for key in secret_keys]

    def issue(self, session: Session, ceremony: Ceremony, browser: str) -> bytes:
        """Return a new challenge of 56 bytes."""
        expires_at = to_unix_time(database_now(session) + CHALLENGE_LIFETIME)
        body = _BODY.pack(int(expires_at), secrets.token_bytes(16))
        return _sign(self._keys[0], body, ceremony, browser)

    def is_open(self, session: Session, challenge: bytes, ceremony: Ceremony, browser: str) -> bool:
        """Return whether a challenge is for this purpose and browser, unexpired and unused."""
        body = challenge[: _BODY.size]
        expected = (_sign(key, body, ceremony, browser) for key in self._keys)
        if not any(hmac.compare_digest(challenge, signed) for signed in expected):
            return False
        used = select(UsedChallenge.__table__).where(
            UsedChallenge.challenge_hash == _hash(challenge)
        )
        is_unused = session.execute(used).first() is None
        return is_unused and database_now(session) < _read_expiry(challenge)


def mark_used(session: Session, challenge: bytes) -> None:
    """Record an open challenge as used. Of two concurrent callers, one retries and finds it used."""
    row = {"challenge_hash": _hash(challenge), "expires_at": _read_expiry(challenge)}
    with retry_on_duplicate():
        session.execute(insert(UsedChallenge).values(row))


def _sign(key: bytes, body: bytes, ceremony: Ceremony, browser: str) -> bytes:
    audience = f"{ceremony} {browser}".encode("utf-8", "surrogatepass")
    return body + hmac.digest(key, body + audience, "sha256")


def _read_expiry(challenge: bytes) -> datetime:
    seconds, _ = _BODY.unpack_from(challenge)
    return from_unix_time(seconds)


def _hash(challenge: bytes) -> bytes:
    return hashlib.sha256(challenge).digest()
