"""Secrets of callbacks: what stands for the bytes that sign (contract 5.10). Pure."""

from __future__ import annotations

import binascii
import hmac
import secrets as randomness
from base64 import b64decode, b64encode
from collections.abc import Sequence
from datetime import datetime, timedelta
from hashlib import sha256

from sqlalchemy import delete, insert, or_, select, update
from sqlalchemy.orm import Session

from restante.accounts.operators import Administrator
from restante.audit.chain import record
from restante.audit.entries import Action, Entry
from restante.crypto import Sealer
from restante.errors import ValidationFailed
from restante.permissions.roles import Right
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id, new_id
from restante.storage.tables.webhooks import callback_secret
from restante.webhooks.callbacks import find_locked, raw_id

# MERGED restante/webhooks/secrets

PREFIX = "whsec_"
FEWEST_BYTES = 32
FEWEST_KEY_BYTES = 24  # of a whsec_ secret, as Standard Webhooks says
MOST_CHARACTERS = 512


def key_of(secret: str) -> bytes:
    """The HMAC key: the base64 of what follows `whsec_`, else the UTF-8 bytes. ValueError for no base64."""
    if not secret.startswith(PREFIX):
        return secret.encode()
    try:
        return b64decode(secret.removeprefix(PREFIX), validate=True)
    except binascii.Error as error:
        raise ValueError(str(error)) from None


def check_secret(secret: str) -> str:
    """The secret; ValidationFailed for one that is too short, too long or no base64 where it says so."""
    if len(secret) > MOST_CHARACTERS:
        raise _wrong(f"may have {MOST_CHARACTERS} characters")
    if len(secret.encode()) < FEWEST_BYTES:
        raise _wrong(f"must have at least {FEWEST_BYTES} bytes: take some from a random generator")
    try:
        key = key_of(secret)
    except ValueError:
        raise _wrong("begins with whsec_, and what follows is no base64") from None
    if secret.startswith(PREFIX) and len(key) < FEWEST_KEY_BYTES:
        raise _wrong(f"begins with whsec_, and stands for less than {FEWEST_KEY_BYTES} bytes")
    return secret


def response_to(secret: str, challenge: str) -> str:
    """hex(HMAC-SHA256(secret, challenge)), in lower case: what a receiver answers."""
    return hmac.new(key_of(secret), challenge.encode(), sha256).hexdigest()


def _wrong(detail: str) -> ValidationFailed:
    return ValidationFailed.at("/secret", detail)


# MERGED restante/webhooks/sealed
# The secrets of callbacks in the database: sealed, the newest and for a day the one before it.

SEALED_FOR = "callback-secrets"
SIGNS_ON = timedelta(hours=24)
"""So long the secret before the newest signs besides it."""


class Secrets:
    """Keeps and opens them. `secret_keys`: what they are sealed with."""

    def __init__(self, secret_keys: Sequence[str]) -> None:
        self._sealer = Sealer(secret_keys, SEALED_FOR)

    def add(self, session: Session, callback_id: bytes, secret: str, *, now: datetime) -> None:
        """The newest. The one before it signs for a day more, all others no longer."""
        connection, secret_id = session.connection(), new_id()
        own = callback_secret.c.callback_id == callback_id
        connection.execute(
            delete(callback_secret).where(own, callback_secret.c.signs_until.is_not(None))
        )
        connection.execute(update(callback_secret).where(own).values(signs_until=now + SIGNS_ON))
        connection.execute(
            insert(callback_secret).values(
                secret_id=secret_id,
                callback_id=callback_id,
                secret_encrypted=self._sealer.seal(secret.encode(), context_of(secret_id)),
                created_at=now,
            )
        )

    def live(self, session: Session, callback_id: bytes, now: datetime) -> list[str]:
        """Those that sign now, the newest first. SealBroken where our secret keys open one no more."""
        rows = session.connection().execute(
            select(callback_secret.c.secret_id, callback_secret.c.secret_encrypted)
            .where(
                callback_secret.c.callback_id == callback_id,
                or_(callback_secret.c.signs_until.is_(None), callback_secret.c.signs_until > now),
            )
            .order_by(
                callback_secret.c.signs_until.is_not(None), callback_secret.c.secret_id.desc()
            )
        )
        return [
            self._sealer.open(row.secret_encrypted, context_of(row.secret_id)).decode()
            for row in rows
        ]


def forget(session: Session, callback_id: bytes) -> None:
    """A callback that is removed has none."""
    session.connection().execute(
        delete(callback_secret).where(callback_secret.c.callback_id == callback_id)
    )


def context_of(secret_id: bytes) -> str:
    """What a secret is sealed with besides: whose box it is."""
    return encode_id(Prefix.KEY, secret_id)


# MERGED restante/webhooks/secret_rotation
# An administrator has a callback sign with another secret, which is told once and to nobody else.

KEY_BYTES = 32


def rotate_secret(
    session: Session, who: Administrator, public_id: str, secrets: Secrets
) -> tuple[str, datetime]:
    """A new secret of Standard Webhooks' form → (it, until when the one before it signs besides).

    A challenge is answered with the new one from now on. Raises NotFound and what
    `Administrator.require` does.
    """
    who.require(Right.CALLBACKS_WRITE)
    found = find_locked(session, who.tenant_id, raw_id(public_id))
    secret = PREFIX + b64encode(randomness.token_bytes(KEY_BYTES)).decode()
    now = database_now(session)
    secrets.add(session, found.id, secret, now=now)
    record(session, Entry(who.tenant_id, who.by, Action.CALLBACK_SECRET, found.public_id))
    return secret, now + SIGNS_ON
