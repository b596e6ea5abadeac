"""Manage the keys that agents sign their requests with.

A key is either a shared secret that the server generates, or a public key that the agent registers.
It is revoked together with the credential whose token created it. A credential has one current
shared secret, and an agent has at most four public keys. Asking for either is safe to repeat.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import insert, or_, select, update
from sqlalchemy.orm import Session

from restante import models
from restante.accounts.names import find_client_tenant_id
from restante.audit.chain import record
from restante.audit.entries import IN_PROCESS, Action, AuditContext
from restante.auth.signatures import jwk
from restante.crypto import DecryptionFailed, Encryptor
from restante.errors import NotFound, TooManyKeys, ValidationFailed
from restante.ids import Prefix, encode_id, new_id
from restante.models.auth import Credential
from restante.models.database import DatabaseEpoch
from restante.models.types import AnySelect
from restante.storage.clock import database_now, to_unix_time
from restante.storage.loading import RowLoader, as_public_id, change_rows, count_rows
from restante.storage.lookups import lock_principal
from restante.tokens import new_secret

MAX_PUBLIC_KEYS = 4
LIFETIME = timedelta(days=1)
SIGNING_KEY_ENCRYPTION_PURPOSE = "signing-keys"
_SECRET_PREFIX = "rstk_"


@dataclass(frozen=True, slots=True)
class SigningKey:
    """An agent's signing key. Without `expires_at`, it lasts until it or its credential is revoked."""

    key_id: str
    algorithm: jwk.Algorithm
    created_at: datetime
    expires_at: datetime | None
    public_jwk: dict[str, str] | None = None
    # Set only on a shared secret that `mint` returns.
    secret: str | None = field(default=None, repr=False)


_KEYS = RowLoader(
    SigningKey,
    models.auth.SigningKey.__table__,
    key_id=as_public_id(models.auth.SigningKey.key_id, Prefix.KEY),
)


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
    ) -> SigningKey:
        """Return the credential's shared secret, or a new one if half of its day has passed."""
        lock_principal(session, principal_id)
        now = database_now(session)
        current = _select_live(principal_id, now).where(
            models.auth.SigningKey.credential_id == credential_id,
            models.auth.SigningKey.expires_at > now + LIFETIME / 2,
        )
        for row in session.execute(
            current.add_columns(models.auth.SigningKey.secret_encrypted)
        ).all():
            with suppress(DecryptionFailed):  # The server's secret key was replaced.
                secret = self._encryptor.decrypt(row.secret_encrypted, row.key_id).decode()
                return _KEYS.build(row, secret=secret)
        secret, raw_id = new_secret(_SECRET_PREFIX), new_id()
        key = _insert_key(
            session,
            raw_id,
            principal_id,
            credential_id=credential_id,
            audit=audit,
            algorithm=jwk.Algorithm.HMAC_SHA256,
            lifetime=LIFETIME,
            secret_encrypted=self._encryptor.encrypt(
                secret.encode(), encode_id(Prefix.KEY, raw_id)
            ),
        )
        return replace(key, secret=secret)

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
        public = live.where(models.auth.SigningKey.public_jwk.is_not(None))
        for own in _KEYS.all(
            session, public.where(models.auth.SigningKey.credential_id == credential_id)
        ):
            if own.public_jwk == stored:
                return own
        if count_rows(session, public) >= MAX_PUBLIC_KEYS:
            raise TooManyKeys(
                f"The agent already has the maximum of {MAX_PUBLIC_KEYS} public signing keys. "
                "Revoke one, or omit public_jwk to get a shared secret."
            )
        key = _insert_key(
            session,
            new_id(),
            principal_id,
            credential_id=credential_id,
            audit=audit,
            algorithm=algorithm,
            public_jwk=json.dumps(stored),
        )
        return replace(key, public_jwk=stored)

    def load_verifying_keys(
        self, session: Session, principal_id: bytes
    ) -> dict[str, jwk.VerifyingKey]:
        """Return an agent's live keys by id, with shared secrets decrypted."""
        started_at = session.scalar(select(DatabaseEpoch.started_at))
        since, now = nonces_recorded_since(started_at), database_now(session)
        rows = session.execute(
            _select_live(principal_id, now).add_columns(models.auth.SigningKey.secret_encrypted)
        )
        keys = {}
        for row in rows:
            key_id = row.key_id
            material: Any
            try:
                if row.public_jwk is None:
                    material = self._encryptor.decrypt(row.secret_encrypted, key_id)
                else:
                    material = jwk.parse_jwk(row.public_jwk)[1]
            except DecryptionFailed:
                continue  # The secret cannot be decrypted, so the agent must create a new key.
            keys[key_id] = jwk.VerifyingKey.from_material(
                key_id, row.algorithm, material, since=since
            )
        return keys


def nonces_recorded_since(epoch_started_at: datetime | None) -> float:
    """Return the Unix time from which all used nonces are on record. A restore loses older ones."""
    if epoch_started_at is None:
        return 0.0
    # Allow one second, because clients round `created` down to whole seconds.
    return to_unix_time(epoch_started_at) - 1


def list_live_keys(session: Session, principal_id: bytes) -> list[SigningKey]:
    """Return an agent's live keys, oldest first."""
    return _KEYS.all(session, _select_live(principal_id, database_now(session)))


def revoke_key(
    session: Session, principal_id: bytes, *, key_id: bytes, audit: AuditContext = IN_PROCESS
) -> datetime:
    """Revoke a key and return when it was first revoked. Raises NotFound if it is not the agent's."""
    conditions = (
        models.auth.SigningKey.key_id == key_id,
        models.auth.SigningKey.principal_id == principal_id,
    )
    result = change_rows(
        session,
        update(models.auth.SigningKey)
        .where(*conditions, models.auth.SigningKey.revoked_at.is_(None))
        .values(revoked_at=database_now(session)),
    )
    revoked_at: datetime | None = session.scalar(
        select(models.auth.SigningKey.revoked_at).where(*conditions)
    )
    if revoked_at is None:
        raise NotFound
    if result:
        tenant_id = find_client_tenant_id(session, principal_id)
        record(session, tenant_id, audit, Action.SIGNING_KEY_REVOKE, encode_id(Prefix.KEY, key_id))
    return revoked_at


def _insert_key(
    session: Session,
    raw_id: bytes,
    principal_id: bytes,
    *,
    credential_id: bytes,
    audit: AuditContext,
    algorithm: jwk.Algorithm,
    lifetime: timedelta | None = None,
    **material: bytes | str,
) -> SigningKey:
    key_id = encode_id(Prefix.KEY, raw_id)
    now = database_now(session)
    expires_at = None if lifetime is None else now + lifetime
    tenant_id = find_client_tenant_id(session, principal_id)
    record(session, tenant_id, audit, Action.SIGNING_KEY_CREATE, key_id)
    session.execute(
        insert(models.auth.SigningKey).values(
            key_id=raw_id,
            principal_id=principal_id,
            credential_id=credential_id,
            algorithm=algorithm.value,
            created_at=now,
            expires_at=expires_at,
            **material,
        )
    )
    return SigningKey(key_id, algorithm, now, expires_at)


def _select_live(principal_id: bytes, now: datetime) -> AnySelect:
    return (
        _KEYS.select()
        .join(Credential, Credential.credential_id == models.auth.SigningKey.credential_id)
        .where(
            models.auth.SigningKey.principal_id == principal_id,
            models.auth.SigningKey.revoked_at.is_(None),
            or_(
                models.auth.SigningKey.expires_at.is_(None), models.auth.SigningKey.expires_at > now
            ),
            Credential.revoked_at.is_(None),
        )
        .order_by(models.auth.SigningKey.created_at, models.auth.SigningKey.key_id)
    )
