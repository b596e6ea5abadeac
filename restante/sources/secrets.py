"""Validate, store and rotate the secrets with which providers sign their deliveries.

Secrets are stored encrypted. A secret that is replaced stays valid for 24 hours.
"""

from __future__ import annotations

import re
from base64 import b64decode, b64encode
from collections.abc import Sequence
from datetime import datetime
from secrets import compare_digest, token_bytes
from typing import Any

from sqlalchemy import Row, delete, or_, select
from sqlalchemy.orm import Session

from restante.crypto import DecryptionFailed, Encryptor
from restante.errors import ValidationFailed
from restante.ids import Prefix, encode_id, new_id
from restante.models.sources import Scheme, SourceSecret
from restante.sources.providers import PROVIDERS
from restante.storage.rotation import retire_current_secret

ENCRYPTION_PURPOSE = "source-secrets"
MAX_SECRET_LENGTH = 512
CHOSEN_SECRET_SCHEMES = frozenset(
    scheme for scheme in Scheme if not PROVIDERS[scheme].issues_secret
)
"""Schemes whose senders can be given a secret. The other providers issue their own."""

_STANDARD_PREFIX = "whsec_"
_API_KEY = re.compile(r"[prs]k_|xox[a-z][-.]|xapp-")
"""The start of Stripe's API keys and Slack's tokens, which are easy to paste by mistake."""


def generate_secret(scheme: Scheme) -> str:
    """Return a random 256-bit secret. Raises ValidationFailed if the provider issues its own."""
    if scheme not in CHOSEN_SECRET_SCHEMES:
        raise ValidationFailed.at(
            "/secret", "cannot be generated for this provider. Copy the provider's signing secret"
        )
    key = token_bytes(32)
    is_standard = scheme is Scheme.STANDARD_WEBHOOKS
    return _STANDARD_PREFIX + b64encode(key).decode() if is_standard else key.hex()


def check_secret(scheme: Scheme, secret: str) -> None:
    """Raise ValidationFailed if `secret` cannot be a secret of this scheme."""
    if not 1 <= len(secret) <= MAX_SECRET_LENGTH:
        problem = f"must be 1 to {MAX_SECRET_LENGTH} characters long"
    elif not secret.isprintable() or secret != secret.strip():
        problem = "must be printable, with no leading or trailing spaces or line breaks"
    elif _API_KEY.match(secret):
        problem = "looks like an API key or access token, not a webhook signing secret"
    elif not derive_hmac_keys(scheme, secret):
        problem = f"must be one symmetric key, in the form {_STANDARD_PREFIX} followed by base64"
    else:
        return
    raise ValidationFailed.at("/secret", f"{problem}. Copy the signing secret from the provider")


def derive_hmac_keys(scheme: Scheme, secret: str) -> list[bytes]:
    """Return the HMAC keys that a secret can stand for, or none if it is malformed.

    Only Standard Webhooks encodes its secrets. Its libraries decode the secret as base64, but some
    senders, such as Polar, use the whole text, so both keys are returned.
    """
    is_signing_token = scheme is Scheme.GITLAB and secret.startswith(_STANDARD_PREFIX)
    if scheme is not Scheme.STANDARD_WEBHOOKS and not is_signing_token:
        return [secret.encode()]
    encoded = secret.removeprefix("v1,").removeprefix(_STANDARD_PREFIX)  # Supabase shows the v1.
    try:
        padded = encoded.replace("-", "+").replace("_", "/") + "=" * (-len(encoded) % 4)
        decoded = b64decode(padded, validate=True)
    except ValueError:
        decoded = b""
    # whpk_ and whsk_ are the two halves of an asymmetric key.
    if re.search(r"\bwh[ps]k_", secret) or (not decoded and re.search(r"\bwhsec_", secret)):
        return []
    return [key for key in (decoded, secret.encode()) if key]


class SourceSecrets:
    """The store for source secrets, which encrypts them with the server's `secret_keys`."""

    def __init__(self, secret_keys: Sequence[str]) -> None:
        self._encryptor = Encryptor(secret_keys, ENCRYPTION_PURPOSE)

    def add(self, session: Session, source_id: bytes, secret: str, *, now: datetime) -> None:
        """Store a source's new secret, and let the current one expire. The source must be locked.

        Setting the current secret again changes nothing, so retries cannot push out an old one.
        """
        if self.is_current(session, source_id, secret):
            return
        row = _find_current(session, source_id)
        if row is not None and self._decrypt(row) is None:
            delete_secrets(session, source_id)  # Its secret key is lost.
        retire_current_secret(session, SourceSecret, SourceSecret.source_id == source_id, now)
        secret_id = new_id()
        encrypted = self._encryptor.encrypt(secret.encode(), encryption_context(secret_id))
        session.add(
            SourceSecret(secret_id=secret_id, source_id=source_id, secret_encrypted=encrypted)
        )
        session.flush()

    def is_current(self, session: Session, source_id: bytes, secret: str) -> bool:
        """Return whether this is the source's newest secret."""
        row = _find_current(session, source_id)
        current = None if row is None else self._decrypt(row)
        given = secret.encode(errors="surrogateescape")
        return current is not None and compare_digest(current.encode(), given)

    def load_valid(self, session: Session, source_id: bytes, now: datetime) -> list[str]:
        """Return the secrets that are valid at `now`.

        Raises:
            DecryptionFailed: None of them can be decrypted. Setting a new secret repairs this.
        """
        is_valid = or_(SourceSecret.expires_at.is_(None), SourceSecret.expires_at > now)
        query = select(SourceSecret.__table__).where(SourceSecret.source_id == source_id, is_valid)
        rows = session.execute(query)
        decrypted = [self._decrypt(row) for row in rows]
        if decrypted and not any(decrypted):
            raise DecryptionFailed
        return [secret for secret in decrypted if secret is not None]

    def _decrypt(self, row: SourceSecret | Row[Any]) -> str | None:
        context = encryption_context(row.secret_id)
        try:
            return self._encryptor.decrypt(row.secret_encrypted, context).decode()
        except DecryptionFailed:
            return None


def _find_current(session: Session, source_id: bytes) -> SourceSecret | None:
    return session.scalar(select(SourceSecret).filter_by(source_id=source_id, expires_at=None))


def delete_secrets(session: Session, source_id: bytes, *, keep_current: bool = False) -> None:
    """Delete a source's secrets."""
    statement = delete(SourceSecret).where(SourceSecret.source_id == source_id)
    if keep_current:
        statement = statement.where(SourceSecret.expires_at.is_not(None))
    session.execute(statement)


def encryption_context(secret_id: bytes) -> str:
    """Return the associated data that binds a secret's ciphertext to its row."""
    return encode_id(Prefix.KEY, secret_id)
