"""Manage the keys that agents sign their requests with.

A key is either a shared secret that the server generates, or a public key that the agent registers.
It is revoked together with the credential whose token created it. A credential has one current
shared secret, and an agent has at most four public keys. Asking for either is safe to repeat.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import ColumnElement, Select, or_, select, update
from sqlalchemy.orm import Session

from restante.accounts.names import find_client_tenant_id
from restante.audit.chain import record
from restante.audit.entries import IN_PROCESS, Action, AuditContext
from restante.auth.signatures import jwk
from restante.crypto import DecryptionFailed, Encryptor
from restante.errors import NotFound, TooManyKeys, ValidationFailed
from restante.ids import Prefix, encode_id, new_id
from restante.models.auth import Algorithm, Credential, SigningKey
from restante.models.database import DatabaseEpoch
from restante.models.types import not_null
from restante.storage.clock import database_now, to_unix_time
from restante.storage.loading import change_rows, count_rows
from restante.storage.lookups import lock_principal
from restante.tokens import new_secret

MAX_PUBLIC_KEYS = 4
LIFETIME = timedelta(days=1)
SIGNING_KEY_ENCRYPTION_PURPOSE = "signing-keys"
_SECRET_PREFIX = "rstk_"


class SigningKeys:
    """The store of agents' signing keys. Shared secrets are encrypted with `secret_keys`."""

    def __init__(self, secret_keys: Sequence[str]) -> None:
        self._encryptor = Encryptor(secret_keys, SIGNING_KEY_ENCRYPTION_PURPOSE)

    def mint(
        self,
        session: Session,
        principal_id: bytes,
        *,
        credential_id: bytes,
        audit: AuditContext = IN_PROCESS,
    ) -> tuple[SigningKey, str]:
        """Return the credential's key and its secret, or new ones if half of its day has passed."""
        lock_principal(session, principal_id)
        now = database_now(session)
        current = _select_live(principal_id, now).where(
            SigningKey.credential_id == credential_id,
            SigningKey.expires_at > now + LIFETIME / 2,
        )
        for key in session.scalars(current).all():
            with suppress(DecryptionFailed):  # The server's secret key was replaced.
                return key, self._decrypt(key).decode()
        secret = new_secret(_SECRET_PREFIX)
        key = SigningKey(
            key_id=new_id(),
            principal_id=principal_id,
            credential_id=credential_id,
            algorithm=Algorithm.HMAC_SHA256,
            created_at=now,
            expires_at=now + LIFETIME,
        )
        key.secret_encrypted = self._encryptor.encrypt(secret.encode(), key.public_id)
        return _save_key(session, key, audit), secret

    def register(
        self,
        session: Session,
        principal_id: bytes,
        *,
        credential_id: bytes,
        public_jwk: Mapping[str, Any],
        audit: AuditContext = IN_PROCESS,
    ) -> SigningKey:
        """Register a public key, or return it if the credential has already registered it.

        Raises TooManyKeys, or ValidationFailed for an unsafe key.
        """
        try:
            algorithm, _ = jwk.validate_public_key(public_jwk)
        except jwk.InvalidPublicKey as error:
            raise ValidationFailed.at("/public_jwk", str(error)) from None
        stored = jwk.canonical_jwk(public_jwk)
        lock_principal(session, principal_id)
        live = _select_live(principal_id, database_now(session))
        public = live.where(SigningKey.public_jwk.is_not(None))
        for own in session.scalars(public.where(SigningKey.credential_id == credential_id)):
            if own.public_jwk == stored:
                return own
        if count_rows(session, public) >= MAX_PUBLIC_KEYS:
            raise TooManyKeys(
                f"The agent already has the maximum of {MAX_PUBLIC_KEYS} public signing keys. "
                "Revoke one, or omit public_jwk to get a shared secret."
            )
        key = SigningKey(
            key_id=new_id(),
            principal_id=principal_id,
            credential_id=credential_id,
            algorithm=algorithm,
            created_at=database_now(session),
            public_jwk=stored,
        )
        return _save_key(session, key, audit)

    def load_verifying_keys(
        self, session: Session, principal_id: bytes
    ) -> dict[str, jwk.VerifyingKey]:
        """Return an agent's live keys by id, with shared secrets decrypted."""
        started_at = session.scalar(select(DatabaseEpoch.started_at))
        since, keys = nonces_recorded_since(started_at), {}
        for key in list_live_keys(session, principal_id):
            key_id = key.public_id
            try:
                material = (
                    jwk.parse_jwk(key.public_jwk)[1] if key.public_jwk else self._decrypt(key)
                )
            except DecryptionFailed:
                continue  # The secret cannot be decrypted, so the agent must create a new key.
            keys[key_id] = jwk.VerifyingKey.from_material(
                key_id, key.algorithm, material, since=since
            )
        return keys

    def _decrypt(self, key: SigningKey) -> bytes:
        return self._encryptor.decrypt(not_null(key.secret_encrypted), key.public_id)


def nonces_recorded_since(epoch_started_at: datetime | None) -> float:
    """Return the Unix time from which all used nonces are on record. A restore loses older ones."""
    if epoch_started_at is None:
        return 0.0
    # Allow one second, because clients round `created` down to whole seconds.
    return to_unix_time(epoch_started_at) - 1


def list_live_keys(session: Session, principal_id: bytes) -> list[SigningKey]:
    """Return an agent's live keys, oldest first."""
    return list(session.scalars(_select_live(principal_id, database_now(session))))


def revoke_key(
    session: Session, principal_id: bytes, *, key_id: bytes, audit: AuditContext = IN_PROCESS
) -> datetime:
    """Revoke a key and return when it was first revoked. Raises NotFound if it is not the agent's."""
    conditions = SigningKey.key_id == key_id, SigningKey.principal_id == principal_id
    was_live = _mark_revoked(session, *conditions)
    revoked_at: datetime | None = session.scalar(select(SigningKey.revoked_at).where(*conditions))
    if revoked_at is None:
        raise NotFound
    if was_live:
        tenant_id = find_client_tenant_id(session, principal_id)
        record(session, tenant_id, audit, Action.SIGNING_KEY_REVOKE, encode_id(Prefix.KEY, key_id))
    return revoked_at


def revoke_all_keys(session: Session, principal_id: bytes) -> None:
    """Revoke the keys of a removed client, so that they are pruned."""
    _mark_revoked(session, SigningKey.principal_id == principal_id)


def _mark_revoked(session: Session, *conditions: ColumnElement[bool]) -> int:
    statement = update(SigningKey).where(*conditions, SigningKey.revoked_at.is_(None))
    return change_rows(session, statement.values(revoked_at=database_now(session)))


def _save_key(session: Session, key: SigningKey, audit: AuditContext) -> SigningKey:
    tenant_id = find_client_tenant_id(session, key.principal_id)
    record(session, tenant_id, audit, Action.SIGNING_KEY_CREATE, key.public_id)
    session.add(key)
    session.flush()
    return key


def _select_live(principal_id: bytes, now: datetime) -> Select[SigningKey]:
    return (
        select(SigningKey)
        .join(Credential, Credential.credential_id == SigningKey.credential_id)
        .where(
            SigningKey.principal_id == principal_id,
            SigningKey.revoked_at.is_(None),
            or_(SigningKey.expires_at.is_(None), SigningKey.expires_at > now),
            Credential.revoked_at.is_(None),
        )
        .order_by(SigningKey.created_at, SigningKey.key_id)
    )
