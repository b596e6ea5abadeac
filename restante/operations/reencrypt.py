"""Re-encrypt stored secrets with the newest secret key, or delete those whose key is lost.

`ENCRYPTED_COLUMNS` lists every encrypted column, and a test checks that none is missing. Keyed
hashes cannot be recomputed, so they are not listed. docs/how-to/upgrade-and-back-up.md explains what
happens to them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cache, partial
from typing import Any

from sqlalchemy import delete, select, update
from sqlalchemy.orm import QueryableAttribute, Session

from restante.audit.chain import record
from restante.audit.entries import Action, AuditContext
from restante.auth import server_keys
from restante.callbacks import secrets as callback_secrets
from restante.callbacks.registration.approval import pause_without_secret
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


@dataclass(frozen=True, slots=True, eq=False)
class EncryptedColumn:
    """An encrypted column.

    Attributes:
        context: Returns a row's associated data, which is its non-secret id.
        owner: Returns the public id of the object that a row belongs to, for messages.
        contents: A plural noun for the values, for messages.
        remedy: A sentence that says how to replace a value that cannot be decrypted.
    """

    column: QueryableAttribute[Any]
    key: QueryableAttribute[Any]
    purpose: Callable[[Any], str]
    context: Callable[[Any], str]
    owner: Callable[[Any], str]
    contents: str
    remedy: str

    def __str__(self) -> str:
        return f"{self.column.table.name}.{self.column.name}"


ENCRYPTED_COLUMNS = (
    EncryptedColumn(
        ServerKey.private_encrypted,
        ServerKey.kid,
        purpose=lambda row: server_keys.encryption_purpose(row.purpose),
        context=lambda row: str(row.kid),
        owner=lambda row: str(row.kid),
        contents="server keys",
        remedy="Replace each key with `restante keys rotate --emergency KID`.",
    ),
    EncryptedColumn(
        OidcTransaction.verifier_encrypted,
        OidcTransaction.state_hash,
        purpose=lambda _: oidc_state.LOGIN_ENCRYPTION_PURPOSE,
        context=lambda row: row.state_hash.hex(),
        owner=lambda row: row.state_hash.hex(),
        contents="unfinished logins",
        remedy="Those members must sign in again.",
    ),
    EncryptedColumn(
        CallbackSecret.secret_encrypted,
        CallbackSecret.secret_id,
        purpose=lambda _: callback_secrets.ENCRYPTION_PURPOSE,
        context=lambda row: callback_secrets.encryption_context(row.secret_id),
        owner=lambda row: encode_id(Prefix.CALLBACK, row.callback_id),
        contents="callback secrets",
        remedy="Register each callback again, with its secret.",
    ),
    EncryptedColumn(
        Callback.headers_encrypted,
        Callback.callback_id,
        purpose=lambda _: callback_secrets.ENCRYPTION_PURPOSE,
        context=lambda row: encode_id(Prefix.CALLBACK, row.callback_id),
        owner=lambda row: encode_id(Prefix.CALLBACK, row.callback_id),
        contents="callback headers",
        remedy="Register each callback again, with its headers.",
    ),
    EncryptedColumn(
        SourceSecret.secret_encrypted,
        SourceSecret.secret_id,
        purpose=lambda _: source_secrets.ENCRYPTION_PURPOSE,
        context=lambda row: source_secrets.encryption_context(row.secret_id),
        owner=lambda row: encode_id(Prefix.SOURCE, row.source_id),
        contents="source secrets",
        remedy="Set each source's secret again with `restante source set-secret`.",
    ),
    EncryptedColumn(
        MemberChannel.destination_encrypted,
        MemberChannel.member_id,
        purpose=lambda _: channels.ENCRYPTION_PURPOSE,
        context=lambda row: row.member_id.hex(),
        owner=lambda row: encode_id(Prefix.MEMBER, row.member_id),
        contents="notification URLs",
        remedy="Those members must save their URL again.",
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


def list_undecryptable(
    session: Session, secret_keys: Sequence[str]
) -> dict[EncryptedColumn, list[Any]]:
    """Return the rows that none of the keys decrypts, for each such column."""
    get_encryptor = cache(partial(Encryptor, secret_keys))

    def is_decryptable(target: EncryptedColumn, row: Any) -> bool:
        if not secret_keys:
            return False
        try:
            encryptor = get_encryptor(target.purpose(row))
            encryptor.decrypt(getattr(row, target.column.name), target.context(row))
        except DecryptionFailed:
            return False
        return True

    found: dict[EncryptedColumn, list[Any]] = {}
    for target in ENCRYPTED_COLUMNS:
        query = select(target.column.table).where(target.column.is_not(None)).order_by(target.key)
        rows = [row for row in session.execute(query) if not is_decryptable(target, row)]
        if rows:
            found[target] = rows
    return found


def list_decryption_warnings(session: Session, secret_keys: Sequence[str]) -> dict[str, str]:
    """Return a warning for each kind of value that the keys cannot decrypt, by its `contents`."""
    return {
        target.contents: (
            f"Some {target.contents} ({len(rows)} in total) were encrypted with a different key, "
            f"such as that of {target.owner(rows[0])}. Put that key in "
            f"RESTANTE_SECRET_KEY_PREVIOUS, or replace them. {target.remedy}"
        )
        for target, rows in list_undecryptable(session, secret_keys).items()
    }


def reset_secrets(
    session: Session, secret_keys: Sequence[str], *, audit: AuditContext
) -> dict[EncryptedColumn, int]:
    """Delete every value that the keys cannot decrypt, and create a new token key.

    No server may be running. A callback that loses its secret is paused.

    Returns:
        The number of deleted values in each column that had any.
    """
    server_keys.lock_keys(session)
    lost = list_undecryptable(session, secret_keys)
    for target, rows in lost.items():
        keys = [getattr(row, target.key.name) for row in rows]
        for start in range(0, len(keys), BATCH_SIZE):
            batch = keys[start : start + BATCH_SIZE]
            if target.column is Callback.headers_encrypted:  # The row is the callback itself.
                callback_secrets.delete_headers(session, batch)
            else:
                session.execute(delete(target.column.table).where(target.key.in_(batch)))
    secrets = [
        row for target in lost if target.key is CallbackSecret.secret_id for row in lost[target]
    ]
    pause_without_secret(session, {row.callback_id for row in secrets})
    token_keys = server_keys.ServerKeys(secret_keys, KeyPurpose.TOKEN)
    token_keys.get_active_key(session, database_now(session))
    counts = {target: len(rows) for target, rows in lost.items()}
    deleted = ", ".join(f"{target.contents}: {count}" for target, count in counts.items())
    record(session, None, audit, Action.SECRETS_RESET, reason=f"deleted {deleted}")
    return counts
