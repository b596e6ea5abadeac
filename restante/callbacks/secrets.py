"""Validate, store and rotate the secrets with which callbacks are signed.

Secrets are stored encrypted. A secret that is replaced stays valid for 24 hours.
"""

from __future__ import annotations

import hmac
import secrets as randomness
from base64 import b64decode, b64encode
from collections.abc import Mapping, Sequence
from datetime import datetime
from hashlib import sha256

import orjson
from sqlalchemy import bindparam, delete, select, update
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.audit.entries import Action
from restante.callbacks.callbacks import lock_callback
from restante.crypto import DecryptionFailed, Encryptor
from restante.errors import ValidationFailed
from restante.ids import Prefix, encode_id, new_id, parse_id
from restante.models.callbacks import Callback, CallbackSecret
from restante.models.types import not_null
from restante.permissions.roles import Permission
from restante.storage.clock import database_now
from restante.storage.rotation import retire_current_secret
from restante.storage.statements import CompiledStatement

PREFIX = "whsec_"
MIN_SECRET_BYTES = 32
MIN_KEY_BYTES = 24  # Standard Webhooks sets this minimum for `whsec_` secrets.
MAX_SECRET_LENGTH = 512
CREATE_SECRET = "export RESTANTE_CALLBACK_SECRET=whsec_$(openssl rand -base64 32)"


def decode_key(secret: str) -> bytes:
    """Return a secret's HMAC key: the Base64-decoded text after `whsec_`, or else its UTF-8 bytes.

    Raises ValueError if the text after `whsec_` is not Base64.
    """
    if not secret.startswith(PREFIX):
        return secret.encode()
    return b64decode(secret.removeprefix(PREFIX), validate=True)


def check_secret(secret: str) -> str:
    """Return `secret`, or raise ValidationFailed if its length or encoding is invalid."""
    if len(secret) > MAX_SECRET_LENGTH:
        raise _invalid_secret(f"must be at most {MAX_SECRET_LENGTH} characters long")
    if len(secret.encode()) < MIN_SECRET_BYTES:
        raise _invalid_secret(f"must be at least {MIN_SECRET_BYTES} bytes long")
    try:
        key = decode_key(secret)
    except ValueError:
        raise _invalid_secret("must be valid base64 after the whsec_ prefix") from None
    if secret.startswith(PREFIX) and len(key) < MIN_KEY_BYTES:
        raise _invalid_secret(
            f"must decode to at least {MIN_KEY_BYTES} bytes after the whsec_ prefix"
        )
    return secret


def compute_challenge_response(secret: str, challenge: str) -> str:
    """Return the expected response to a challenge: HMAC-SHA256 in lowercase hex."""
    return hmac.new(decode_key(secret), challenge.encode(), sha256).hexdigest()


def contains_secret(secrets: Sequence[str], secret: str) -> bool:
    """Return whether `secret` is one of `secrets`, comparing in constant time."""
    return any(hmac.compare_digest(secret.encode(), other.encode()) for other in secrets)


def _invalid_secret(detail: str) -> ValidationFailed:
    return ValidationFailed.at("/secret", f"{detail}. To create a secret, run `{CREATE_SECRET}`")


ENCRYPTION_PURPOSE = "callback-secrets"


class CallbackSecrets:
    """The store for secrets and gateway headers, which encrypts them with the server's `secret_keys`."""

    def __init__(self, secret_keys: Sequence[str]) -> None:
        self._encryptor = Encryptor(secret_keys, ENCRYPTION_PURPOSE)

    def add(self, session: Session, callback_id: bytes, secret: str, *, now: datetime) -> None:
        """Store a new secret. The current one signs for another day. The callback must be locked."""
        live = self.load_readable(session, callback_id, now)
        if contains_secret(live[:1], secret):
            return  # A repeated rotation must not end the overlap.
        if not live:
            delete_secrets(session, callback_id)
        of_callback = CallbackSecret.callback_id == callback_id
        retire_current_secret(session, CallbackSecret, of_callback, now)
        secret_id = new_id()
        encrypted = self._encryptor.encrypt(secret.encode(), encryption_context(secret_id))
        session.add(
            CallbackSecret(
                secret_id=secret_id,
                callback_id=callback_id,
                secret_encrypted=encrypted,
                created_at=now,
            )
        )
        session.flush()

    def load_live(self, session: Session, callback_id: bytes, now: datetime) -> list[str]:
        """Return the secrets that sign at `now`, newest first. Fails if one cannot be decrypted."""
        rows = _LIVE.rows(session, {"callback": callback_id, "now": now})
        decrypt = self._encryptor.decrypt
        return [decrypt(encrypted, encryption_context(id_)).decode() for id_, encrypted in rows]

    def load_readable(self, session: Session, callback_id: bytes, now: datetime) -> list[str]:
        """Return the live secrets, or none if decryption fails, so that a new one can replace them."""
        try:
            return self.load_live(session, callback_id, now)
        except DecryptionFailed:
            return []

    def set_headers(self, hook: Callback, headers: Mapping[str, str]) -> None:
        """Replace the gateway headers of a new or locked callback."""
        hook.header_names, hook.headers_encrypted = tuple(sorted(headers)), None
        if headers:
            hook.headers_encrypted = self._encryptor.encrypt(orjson.dumps(headers), hook.public_id)

    def read_headers(self, hook: Callback) -> dict[str, str]:
        """Return a callback's gateway headers. Fails if they cannot be decrypted."""
        if hook.headers_encrypted is None:
            return {}
        return dict(orjson.loads(self._encryptor.decrypt(hook.headers_encrypted, hook.public_id)))


def list_old_secret_expiries(session: Session, callback_id: bytes, now: datetime) -> list[datetime]:
    """Return when the replaced secrets of a callback stop signing, soonest first."""
    end = CallbackSecret.signs_until
    query = select(end).where(CallbackSecret.callback_id == callback_id, end > now).order_by(end)
    return [not_null(at) for at in session.scalars(query)]


def delete_secrets(session: Session, callback_id: bytes) -> None:
    """Delete all of a callback's secrets."""
    session.execute(delete(CallbackSecret).where(CallbackSecret.callback_id == callback_id))


def delete_headers(session: Session, callback_ids: Sequence[bytes]) -> None:
    """Delete the gateway headers of callbacks."""
    callbacks = update(Callback).where(Callback.callback_id.in_(callback_ids))
    session.execute(callbacks.values(headers_encrypted=None, header_names=()))


def encryption_context(secret_id: bytes) -> str:
    """Return the associated data that binds a secret's ciphertext to its row."""
    return encode_id(Prefix.KEY, secret_id)


KEY_BYTES = 32


def generate_secret() -> str:
    """Return a random secret in the Standard Webhooks format."""
    return PREFIX + b64encode(randomness.token_bytes(KEY_BYTES)).decode()


def rotate_secret(
    session: Session, admin: AdminCaller, public_id: str, secrets: CallbackSecrets
) -> str:
    """Give a callback a new random secret and return it, or raise NotFound."""
    admin.require(Permission.CALLBACKS_WRITE)
    hook = lock_callback(session, admin.tenant_id, parse_id(Prefix.CALLBACK, public_id))
    secret = generate_secret()
    secrets.add(session, hook.id, secret, now=database_now(session))
    admin.record(session, Action.CALLBACK_SECRET, hook.public_id)
    return secret


_LIVE = CompiledStatement(
    select(CallbackSecret.secret_id, CallbackSecret.secret_encrypted)
    .where(CallbackSecret.callback_id == bindparam("callback"))
    .where(CallbackSecret.signs_until.is_(None) | (CallbackSecret.signs_until > bindparam("now")))
    .order_by(CallbackSecret.signs_until.is_not(None), CallbackSecret.secret_id.desc())
)
