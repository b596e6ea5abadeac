"""Store and rotate the keys that sign access tokens and webhooks, and issue access tokens.

Keys are created on first use and stored in the database, with the private key encrypted. The oldest
key that may still sign is the active one. A successor is therefore published, and reaches every
process and key set cache, before it signs anything.

Keys are rotated with an overlap, either on demand (`rotate_keys`) or on a schedule
(`rotate_due_keys`). `remove_server_key` withdraws a compromised key at once.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from joserfc.jwk import OKPKey
from sqlalchemy import ColumnElement, bindparam, or_, select
from sqlalchemy.orm import Session

from restante.accounts.enrollment import AuthenticatedClient
from restante.audit.chain import record
from restante.audit.entries import SERVER, Action, AuditContext
from restante.auth.access_tokens import ALGORITHM, LIFETIME_SECONDS, Claims, sign
from restante.auth.signatures.signing_keys import SigningKey, derive_signing_key
from restante.context import KeySchedule
from restante.crypto import DecryptionFailed, Encryptor
from restante.errors import NotFound
from restante.ids import new_id
from restante.models.auth import Audience, KeyPurpose, ServerKey
from restante.models.database import DatabaseEpoch
from restante.permissions.scopes import Scope
from restante.storage.clock import database_now, to_unix_time
from restante.storage.statements import CompiledStatement

PUBLICATION_DELAY = timedelta(seconds=330)
"""How long a key is published before it signs: the key set's 300 s cache lifetime plus a margin."""
VERIFY_GRACE = timedelta(seconds=LIFETIME_SECONDS + 60)
"""How long a key still verifies after it stops signing: a token's lifetime plus a margin."""


class ServerKeys:
    """The server keys for one purpose. Their private keys are cached in the process."""

    def __init__(self, secret_keys: Sequence[str], purpose: KeyPurpose) -> None:
        self.purpose = purpose
        self._encryptor = Encryptor(secret_keys, encryption_purpose(purpose))
        self._private_keys: dict[str, OKPKey] = {}

    def get_active_key(self, session: Session, now: datetime) -> tuple[str, OKPKey]:
        """Return the id and private key of the active key, creating a key if there is none.

        Raises:
            DecryptionFailed: None of the configured secret keys decrypts the private key.
        """
        row = self._find_active_row(session, now)
        if row is None:
            lock_keys(session)
            row = self._find_active_row(session, now)
        if row is None:
            return self.create(session, now)
        return row.kid, self.decrypt_private_key(*row)

    def decrypt_private_key(self, kid: str, encrypted: bytes) -> OKPKey:
        """Return a private key, and cache it. Raises DecryptionFailed."""
        if kid not in self._private_keys:
            private = self._encryptor.decrypt(encrypted, kid)
            self._private_keys[kid] = OKPKey.import_key(json.loads(private))
        return self._private_keys[kid]

    def find_private_key(self, kid: str) -> OKPKey | None:
        """Return a private key from the cache, or None."""
        return self._private_keys.get(kid)

    def list_live(self, session: Session, now: datetime) -> list[ServerKey]:
        """Return the keys that have not expired, oldest first."""
        return list_server_keys(session, now, [self.purpose])

    def create(self, session: Session, now: datetime) -> tuple[str, OKPKey]:
        """Create a key that signs once all older keys have stopped. Call `lock_keys` first."""
        key = OKPKey.generate_key("Ed25519")
        kid = key.thumbprint()
        common = {"kid": kid, "alg": ALGORITHM, "use": "sig"}
        private = json.dumps({**key.as_dict(private=True), **common}).encode()
        session.add(
            ServerKey(
                kid=kid,
                purpose=self.purpose,
                algorithm=ALGORITHM,
                public_jwk=json.dumps({**key.as_dict(private=False), **common}),
                private_encrypted=self._encryptor.encrypt(private, kid),
                created_at=now,
            )
        )
        session.flush()
        self._private_keys[kid] = key
        return kid, key

    def retire(self, session: Session, keys: Iterable[ServerKey], now: datetime) -> None:
        """Schedule the end of the given keys.

        They sign until a successor created now has reached every cache, and verify for
        `VERIFY_GRACE` after that.
        """
        for key in keys:
            key.signs_until = now + PUBLICATION_DELAY
            key.verifies_until = key.signs_until + VERIFY_GRACE
        session.flush()

    def _find_active_row(self, session: Session, now: datetime) -> _KeyRow | None:
        return _ACTIVE_KEY.first(session, {"purpose": self.purpose.value, "now": now})


def encryption_purpose(purpose: str) -> str:
    """Return the encryption purpose for private keys. It is an input to key derivation."""
    return f"{purpose}-keys"


def find_token_secret_key(session: Session, secret_keys: Sequence[str]) -> str | None:
    """Return the secret key that decrypts the active token key, or None if there is no token key.

    Raises:
        DecryptionFailed: None of `secret_keys` decrypts it.
    """
    values = {"purpose": KeyPurpose.TOKEN.value, "now": database_now(session)}
    if (row := _ACTIVE_KEY.first(session, values)) is None:
        return None
    for secret_key in secret_keys:
        encryptor = Encryptor([secret_key], encryption_purpose(KeyPurpose.TOKEN))
        with suppress(DecryptionFailed):
            encryptor.decrypt(row.private_encrypted, row.kid)
            return secret_key
    raise DecryptionFailed


def lock_keys(session: Session) -> None:
    """Take the lock that serialises changes to server keys, until the transaction ends."""
    session.execute(select(DatabaseEpoch.epoch_id).with_for_update())


def list_server_keys(
    session: Session, now: datetime, purposes: Collection[KeyPurpose] = tuple(KeyPurpose)
) -> list[ServerKey]:
    """Return the unexpired keys for the given purposes, oldest first."""
    query = select(ServerKey).where(
        ServerKey.purpose.in_(purposes),
        _null_or_after(ServerKey.verifies_until, now),
    )
    return list(session.scalars(query.order_by(ServerKey.created_at, ServerKey.kid)))


def _null_or_after(column: Any, now: datetime | ColumnElement[datetime]) -> ColumnElement[bool]:
    return or_(column.is_(None), column > now)


class _KeyRow(NamedTuple):
    kid: str
    private_encrypted: bytes


_ACTIVE_KEY = CompiledStatement(
    select(ServerKey.kid, ServerKey.private_encrypted)
    .where(
        ServerKey.purpose == bindparam("purpose"),
        _null_or_after(ServerKey.signs_until, bindparam("now")),
        _null_or_after(ServerKey.verifies_until, bindparam("now")),
    )
    .order_by(ServerKey.created_at, ServerKey.kid)
    .limit(1),
    _KeyRow,
)


@dataclass(frozen=True, slots=True)
class RotationResult:
    """The ids of the keys that a rotation created, and all keys that are live after it."""

    created: tuple[str, ...]
    keys: tuple[ServerKey, ...]
    now: datetime


def rotate_keys(
    session: Session, secret_keys: Sequence[str], *, audit: AuditContext
) -> RotationResult:
    """Create a successor to the token key, and to the key of every other purpose in use.

    A successor is published at once and starts signing after `PUBLICATION_DELAY`. Tokens signed by
    the old key stay valid until they expire.

    Raises:
        DecryptionFailed: `secret_keys` are not the secret keys that the servers use.
    """
    lock_keys(session)
    now = database_now(session)
    purposes = {key.purpose for key in list_server_keys(session, now)} | {KeyPurpose.TOKEN}
    created = [
        _create_successor(session, ServerKeys(secret_keys, purpose), now, audit)
        for purpose in sorted(purposes)
    ]
    return RotationResult(tuple(created), tuple(list_server_keys(session, now)), now)


def rotate_due_keys(session: Session, schedule: KeySchedule) -> int:
    """Rotate keys that are older than the schedule allows, and return how many. Safe to race."""
    if not _list_due_purposes(session, schedule, database_now(session)):
        return 0
    lock_keys(session)
    now = database_now(session)
    # Another process may have rotated them before we got the lock.
    due = _list_due_purposes(session, schedule, now)
    for purpose in due:
        _create_successor(session, ServerKeys(schedule.secret_keys, purpose), now, SERVER)
    return len(due)


def remove_server_key(
    session: Session, kid: str, secret_keys: Sequence[str], *, audit: AuditContext
) -> RotationResult:
    """Remove a key. Every node rejects its tokens at once.

    A replacement is created unless the purpose has another key that is not retiring. The servers
    must have the first of `secret_keys`, which encrypts it.

    Raises:
        NotFound: No live key has this id. The message lists the live keys.
    """
    lock_keys(session)
    now = database_now(session)
    keys = list_server_keys(session, now)
    removed = next((key for key in keys if key.kid == kid), None)
    if removed is None:
        raise NotFound(
            f"No active key has the ID {kid}. Active keys: "
            f"{', '.join(k.kid for k in keys) or 'none'}."
        )
    session.delete(removed)
    session.flush()
    record(session, None, audit, Action.KEYS_REMOVE, kid, reason=f"{removed.purpose} key")
    remaining = [
        k for k in keys if k.purpose is removed.purpose and k.kid != kid and k.may_sign(now)
    ]
    created = []
    if not any(key.signs_until is None for key in remaining):
        # Keys that were about to stop signing continue until the new successor has been published.
        server_keys = ServerKeys(secret_keys, removed.purpose)
        server_keys.retire(session, remaining, now)
        created.append(server_keys.create(session, now)[0])
    return RotationResult(tuple(created), tuple(list_server_keys(session, now)), now)


def _create_successor(
    session: Session, keys: ServerKeys, now: datetime, audit: AuditContext
) -> str:
    old = [key for key in keys.list_live(session, now) if key.signs_until is None]
    if old:
        # A process that missed a change of the secret key must not encrypt the successor.
        keys.get_active_key(session, now)
    keys.retire(session, old, now)
    kid, _ = keys.create(session, now)
    record(session, None, audit, Action.KEYS_ROTATE, kid, reason=f"{keys.purpose} key")
    return kid


def _list_due_purposes(session: Session, schedule: KeySchedule, now: datetime) -> list[KeyPurpose]:
    return sorted(
        key.purpose
        for key in list_server_keys(session, now)
        if key.signs_until is None and key.created_at <= now - schedule.every
    )


@dataclass(frozen=True, slots=True)
class IssuedToken:
    """An access token with the details that go into the token response."""

    access_token: str = field(repr=False)
    expires_in_seconds: int
    scopes: tuple[Scope, ...]
    signing_key: SigningKey | None


class TokenKeys:
    """The issuer of access tokens and the source of their public keys. Each process has one."""

    def __init__(self, issuer: str, secret_keys: Sequence[str]) -> None:
        self.issuer = issuer
        self.keys = ServerKeys(secret_keys, KeyPurpose.TOKEN)

    def issue(
        self,
        session: Session,
        client: AuthenticatedClient,
        scopes: Iterable[Scope],
        audience: Audience = Audience.API,
        *,
        follows_grants: bool = False,
    ) -> IssuedToken:
        """Issue an access token. The caller must have checked that the client may have the scopes."""
        now = database_now(session)
        kid, key = self.keys.get_active_key(session, now)
        sorted_scopes = tuple(sorted(scopes, key=str))
        issued_at = int(to_unix_time(now))
        claims = Claims(
            token_id=new_id().hex(),
            kid=kid,
            principal_id=client.principal_id,
            kind=client.kind,
            credential_id=client.credential_id,
            scopes=frozenset(sorted_scopes),
            issued_at=issued_at,
            expires_at=issued_at + LIFETIME_SECONDS,
            audience=audience,
            follows_grants=follows_grants,
        )
        token = sign(claims, issuer=self.issuer, key=key)
        return IssuedToken(token, LIFETIME_SECONDS, sorted_scopes, derive_signing_key(claims, key))

    def find_signing_key(self, claims: Claims) -> SigningKey | None:
        """Return the signing key of a token that `load_public_keys` has verified, if it has one."""
        server_key = self.keys.find_private_key(claims.kid)
        return None if server_key is None else derive_signing_key(claims, server_key)

    def ensure_active_key(self, session: Session) -> None:
        """Create a server key if there is none. Raises DecryptionFailed if it cannot be decrypted."""
        self.keys.get_active_key(session, database_now(session))

    def load_public_keys(self, session: Session) -> Mapping[str, OKPKey]:
        """Return the public keys that currently verify access tokens, by key id.

        This also caches their private keys, so that `find_signing_key` needs no statement.
        """
        keys = self.keys.list_live(session, database_now(session))
        for key in keys:
            # Without its secret key, a server still accepts the requests that need no signature.
            with suppress(DecryptionFailed):
                self.keys.decrypt_private_key(key.kid, key.private_encrypted)
        return {key.kid: OKPKey.import_key(json.loads(key.public_jwk)) for key in keys}

    def public_key_set(self, session: Session) -> dict[str, Any]:
        """Return the JWK set (RFC 7517, section 5) of all live token and webhook keys."""
        now = database_now(session)
        self.keys.get_active_key(session, now)
        return {"keys": [json.loads(key.public_jwk) for key in list_server_keys(session, now)]}
