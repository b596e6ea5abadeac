"""Test re-encrypting stored secrets under the newest secret key."""

from __future__ import annotations

import threading
from functools import partial

import pytest
from sqlalchemy import delete, func, select, update
from sqlalchemy.orm import Session

from restante.auth.server_keys import ServerKeys, TokenKeys
from restante.crypto import DecryptionFailed, Encryptor
from restante.members import oidc_state
from restante.members.oidc_state import (
    LoginSecrets,
    LoginState,
    consume_login_state,
    create_login_state,
)
from restante.models import metadata
from restante.models.auth import KeyPurpose, ServerKey
from restante.models.members import OidcTransaction
from restante.operations import epochs, reencrypt
from restante.operations.reencrypt import (
    ENCRYPTED_COLUMNS,
    EncryptedColumn,
    ReencryptResult,
    reencrypt_batch,
)
from restante.storage.clock import database_now
from tests.support.databases.per_worker import TestDatabase

pytestmark = pytest.mark.quick

OLD, NEW, LOST = (letter * 20 + "-secret-of-tests" for letter in "onl")
BOTH = [NEW, OLD]
BY_NAME = {str(sealed): sealed for sealed in ENCRYPTED_COLUMNS}
TOKEN_KEYS = BY_NAME["restante_server_key.private_encrypted"]
JOURNEYS = BY_NAME["restante_oidc_transaction.verifier_encrypted"]


def create_encrypted_key(database: TestDatabase, secret_key: str) -> str:
    """Create a server key encrypted under a secret key and return its ID."""
    keys = ServerKeys([secret_key], KeyPurpose.TOKEN)
    return database.run(lambda s: keys.create(s, database_now(s)))[0]


def begin_sign_in(database: TestDatabase, secret_key: str) -> LoginSecrets:
    """Start a sign-in that is waiting for the identity provider."""
    sealer = Encryptor([secret_key], oidc_state.LOGIN_ENCRYPTION_PURPOSE)
    return database.run(
        lambda s: create_login_state(s, sealer, browser="browser", return_path="/account")
    )


def reencrypt_all(
    database: TestDatabase, sealed: EncryptedColumn, *secret_keys: str
) -> ReencryptResult:
    """Re-encrypt everything in one batch and return the result."""
    batch = database.run(
        lambda s: reencrypt_batch(s, sealed, secret_keys=list(secret_keys) or BOTH)
    )
    assert batch.after is None
    return batch


def test_every_encrypted_column_is_registered() -> None:
    named = {
        c for table in metadata.sorted_tables for c in table.c if c.name.endswith("_encrypted")
    }
    assert {sealed.column.expression for sealed in ENCRYPTED_COLUMNS} == named
    assert all(
        list(sealed.column.table.primary_key) == [sealed.key] for sealed in ENCRYPTED_COLUMNS
    )


def test_server_keys_are_reencrypted(database: TestDatabase) -> None:
    database.run(epochs.current)
    old = TokenKeys("https://mail.example", [OLD])
    database.run(old.ensure_active_key)
    database.run(lambda s: ServerKeys([OLD], KeyPurpose.WEBHOOK).get_active_key(s, database_now(s)))
    with pytest.raises(DecryptionFailed):
        database.run(TokenKeys("https://mail.example", [NEW]).ensure_active_key)
    assert reencrypt_all(database, TOKEN_KEYS) == ReencryptResult(None, 2, 0, ())
    new = TokenKeys("https://mail.example", [NEW])
    kid, key = database.run(lambda s: new.keys.get_active_key(s, database_now(s)))
    assert old.keys.find_private_key(kid) is not None
    assert key.thumbprint() == kid
    database.run(lambda s: ServerKeys([NEW], KeyPurpose.WEBHOOK).get_active_key(s, database_now(s)))
    assert reencrypt_all(database, TOKEN_KEYS) == ReencryptResult(None, 0, 2, ())


def test_pending_sign_ins_are_reencrypted(database: TestDatabase) -> None:
    ticket = begin_sign_in(database, OLD)
    assert reencrypt_all(database, JOURNEYS) == ReencryptResult(None, 1, 0, ())
    sealer = Encryptor([NEW], oidc_state.LOGIN_ENCRYPTION_PURPOSE)
    found = database.run(
        lambda s: consume_login_state(s, sealer, state=ticket.state, browser="browser")
    )
    assert isinstance(found, LoginState)
    assert found.verifier == ticket.verifier


def test_undecryptable_row_is_reported_and_unchanged(database: TestDatabase) -> None:
    def read_keys() -> dict[str, bytes]:
        rows = database.run(lambda s: s.execute(select(ServerKey.__table__)).all())
        return {row.kid: row.private_encrypted for row in rows}

    lost, retained = create_encrypted_key(database, LOST), create_encrypted_key(database, OLD)
    before = read_keys()
    assert reencrypt_all(database, TOKEN_KEYS) == ReencryptResult(None, 1, 0, (lost,))
    assert before[lost] == read_keys()[lost]
    assert before[retained] != read_keys()[retained]
    assert reencrypt_all(database, TOKEN_KEYS, NEW, LOST) == ReencryptResult(None, 1, 1, ())
    assert reencrypt_all(database, TOKEN_KEYS, NEW) == ReencryptResult(None, 0, 2, ())


def test_runs_in_batches_and_resumes_after_interruption(
    database: TestDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reencrypt, "BATCH_SIZE", 3)
    for _ in range(7):
        begin_sign_in(database, OLD)
    first = database.run(lambda s: reencrypt_batch(s, JOURNEYS, secret_keys=BOTH))
    assert (first.reencrypted, first.already_current) == (3, 0)
    assert first.after is not None
    # simulate a crash and a restart
    did, after = [], None
    for _ in range(3):
        batch = database.run(
            partial(reencrypt_batch, target=JOURNEYS, secret_keys=BOTH, after=after)
        )
        did.append((batch.reencrypted, batch.already_current))
        after = batch.after
    assert after is None
    assert did == [(0, 3), (3, 0), (1, 0)]


@pytest.mark.all_databases
def test_concurrently_changed_ciphertext_is_not_overwritten(database: TestDatabase) -> None:
    """The other writer could be a second `secrets rotate`."""
    for _ in range(2):
        begin_sign_in(database, OLD)
    column = select(OidcTransaction.state_hash)
    retained, _ = database.run(lambda s: s.execute(column).scalars().all())

    def work(session: Session) -> ReencryptResult:
        original = Encryptor.reencrypt

        def slow(sealer: Encryptor, box: bytes, context: str) -> bytes | None:
            newer = original(sealer, box, context)
            change = (
                update(OidcTransaction).values(verifier_encrypted=b"other")
                if context == retained.hex()
                else delete(OidcTransaction)
            )
            mine = OidcTransaction.state_hash == bytes.fromhex(context)
            session.execute(change.where(mine))
            return newer

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Encryptor, "reencrypt", slow)
            return reencrypt_batch(session, JOURNEYS, secret_keys=BOTH)

    assert database.run(work) == ReencryptResult(None, 0, 0, ())
    column = select(OidcTransaction.verifier_encrypted)
    assert database.run(lambda s: s.execute(column).scalars().all()) == [b"other"]


@pytest.mark.all_databases
def test_concurrent_runs_reencrypt_each_row_once(database: TestDatabase) -> None:
    for _ in range(50):
        begin_sign_in(database, OLD)
    did: list[ReencryptResult] = []
    copies = [
        threading.Thread(target=lambda: did.append(reencrypt_all(database, JOURNEYS)))
        for _ in range(3)
    ]
    for copy in copies:
        copy.start()
    for copy in copies:
        copy.join(60)
    assert sum(batch.reencrypted for batch in did) == 50
    assert reencrypt_all(database, JOURNEYS, NEW) == ReencryptResult(None, 0, 50, ())


def test_a_removed_key_is_not_brought_back(database: TestDatabase) -> None:
    database.run(epochs.current)
    database.run(TokenKeys("https://mail.example", [OLD]).ensure_active_key)
    database.run(lambda s: s.execute(delete(ServerKey)))
    assert reencrypt_all(database, TOKEN_KEYS) == ReencryptResult(None, 0, 0, ())
    count = select(func.count()).select_from(ServerKey)
    assert database.run(lambda s: s.execute(count).scalar_one()) == 0
