"""Re-encrypt stored secrets with the newest secret key, in batches.

`ENCRYPTED_COLUMNS` lists every encrypted column, and a test checks that none is missing. Keyed
hashes cannot be recomputed, so they are not listed. docs/how-to/upgrade-and-back-up.md explains what
happens to them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from sqlalchemy import select, update
from sqlalchemy.orm import QueryableAttribute, Session

from restante.auth import server_keys
from restante.callbacks import secrets as callback_secrets
from restante.crypto import DecryptionFailed, Encryptor
from restante.ids import Prefix, encode_id
from restante.member_notifications import channels
from restante.members import oidc_state
from restante.models.auth import KeyPurpose, ServerKey
from restante.models.callbacks import Callback, CallbackSecret
from restante.models.members import MemberChannel, OidcTransaction
from restante.models.sources import SourceSecret
from restante.sources import secrets as source_secrets
from restante.storage.clock import database_now
from restante.storage.loading import change_rows

BATCH_SIZE = 200


@dataclass(frozen=True, slots=True)
class EncryptedColumn:
    """An encrypted column. `context` returns a row's associated data, which is its non-secret id."""

    column: QueryableAttribute[Any]
    key: QueryableAttribute[Any]
    purpose: Callable[[Any], str]
    context: Callable[[Any], str]

    def __str__(self) -> str:
        return f"{self.column.table.name}.{self.column.name}"


ENCRYPTED_COLUMNS = (
    EncryptedColumn(
        ServerKey.private_encrypted,
        ServerKey.kid,
        purpose=lambda row: server_keys.encryption_purpose(row.purpose),
        context=lambda row: str(row.kid),
    ),
    EncryptedColumn(
        OidcTransaction.verifier_encrypted,
        OidcTransaction.state_hash,
        purpose=lambda _: oidc_state.LOGIN_ENCRYPTION_PURPOSE,
        context=lambda row: row.state_hash.hex(),
    ),
    EncryptedColumn(
        CallbackSecret.secret_encrypted,
        CallbackSecret.secret_id,
        purpose=lambda _: callback_secrets.ENCRYPTION_PURPOSE,
        context=lambda row: callback_secrets.encryption_context(row.secret_id),
    ),
    EncryptedColumn(
        Callback.headers_encrypted,
        Callback.callback_id,
        purpose=lambda _: callback_secrets.ENCRYPTION_PURPOSE,
        context=lambda row: encode_id(Prefix.CALLBACK, row.callback_id),
    ),
    EncryptedColumn(
        SourceSecret.secret_encrypted,
        SourceSecret.secret_id,
        purpose=lambda _: source_secrets.ENCRYPTION_PURPOSE,
        context=lambda row: source_secrets.encryption_context(row.secret_id),
    ),
    EncryptedColumn(
        MemberChannel.destination_encrypted,
        MemberChannel.member_id,
        purpose=lambda _: channels.ENCRYPTION_PURPOSE,
        context=lambda row: row.member_id.hex(),
    ),
)


@dataclass(frozen=True, slots=True)
class ReencryptResult:
    """The result of re-encrypting one batch of rows.

    Attributes:
        after: The key of the last row, or None if there are no more rows.
        already_current: The number of rows that already used the newest key.
        undecryptable: The ids of the rows that none of the secret keys can decrypt.
    """

    after: Any | None
    reencrypted: int
    already_current: int
    undecryptable: tuple[str, ...]


def reencrypt_batch(
    session: Session,
    target: EncryptedColumn,
    *,
    secret_keys: Sequence[str],
    after: Any | None = None,
) -> ReencryptResult:
    """Re-encrypt the next batch of rows whose key is greater than `after`.

    This is safe to run concurrently with itself and with the server. A ciphertext is replaced only
    if it has not changed since it was read.
    """
    table = target.column.table
    query = select(table).where(target.column.is_not(None)).order_by(target.key).limit(BATCH_SIZE)
    rows = session.execute(query if after is None else query.where(target.key > after)).all()
    encryptors: dict[str, Encryptor] = {}
    reencrypted = already_current = 0
    undecryptable = []
    for row in rows:
        purpose, context = target.purpose(row), target.context(row)
        encryptor = encryptors.setdefault(purpose, Encryptor(secret_keys, purpose))
        key, ciphertext = (getattr(row, column.name) for column in (target.key, target.column))
        try:
            newer = encryptor.reencrypt(ciphertext, context)
        except DecryptionFailed:
            undecryptable.append(context)
            continue
        if newer is None:
            already_current += 1
            continue
        result = change_rows(
            session,
            update(table)
            .where(target.key == key, target.column == ciphertext)
            .values({target.column: newer}),
        )
        reencrypted += result
    last = getattr(rows[-1], target.key.name) if len(rows) == BATCH_SIZE else None
    return ReencryptResult(last, reencrypted, already_current, tuple(undecryptable))


def check_secret_keys(session: Session, secret_keys: Sequence[str]) -> None:
    """Raise DecryptionFailed unless the keys belong to this database. This changes nothing.

    The active server key decides, as it does when a server starts. In a database that was never
    served, any other secret does.
    """
    keys = server_keys.ServerKeys(secret_keys, KeyPurpose.TOKEN)
    now = database_now(session)
    if keys.list_live(session, now):
        keys.check_decryptable(session, now)
        return
    for target in ENCRYPTED_COLUMNS:
        query = select(target.column.table).where(target.column.is_not(None)).limit(1)
        for row in session.execute(query).all():
            encryptor = Encryptor(secret_keys, target.purpose(row))
            encryptor.decrypt(getattr(row, target.column.name), target.context(row))
