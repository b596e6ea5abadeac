"""Test re-encrypting stored secrets under the newest secret key."""

from __future__ import annotations

import threading
from functools import partial

import pytest
from sqlalchemy import delete, func, insert, select, update
from sqlalchemy.orm import Session

from restante.auth.server_keys import ServerKeys, TokenKeys
from restante.auth.signatures.signing_keys import SigningKeys
from restante.crypto import DecryptionFailed, Encryptor
from restante.ids import new_id
from restante.members import oidc_state
from restante.members.oidc_state import (
    LoginSecrets,
    LoginState,
    consume_login_state,
    create_login_state,
)
from restante.models import metadata
from restante.models.auth import Credential, KeyPurpose, ServerKey, SigningKey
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
from tests.support.factories import AgentInbox

pytestmark = pytest.mark.quick

OLD, NEW, LOST = (letter * 20 + "-secret-of-tests" for letter in "onl")
BOTH = [NEW, OLD]
BY_NAME = {str(sealed): sealed for sealed in ENCRYPTED_COLUMNS}
TOKEN_KEYS = BY_NAME["restante_server_key.private_encrypted"]
SIGNING_KEYS = BY_NAME["restante_signing_key.secret_encrypted"]
JOURNEYS = BY_NAME["restante_oidc_transaction.verifier_encrypted"]


def create_encrypted_key(inbox: AgentInbox, secret_key: str) -> str:
    """Create a signing key encrypted under a secret key and return its ID."""

    def work(session: Session) -> str:
        credential_id = new_id()
        row = {"credential_id": credential_id, "principal_id": inbox.id, "kind": "client_secret"}
        session.execute(insert(Credential), row | {"created_at": database_now(session)})
        keys = SigningKeys([secret_key])
        return keys.mint(session, inbox.id, credential_id=credential_id)[0].public_id

    return inbox.run(work)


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
    database.run(old.ensure_signing_key)
    database.run(
        lambda s: ServerKeys([OLD], KeyPurpose.WEBHOOK).get_signing_key(s, database_now(s))
    )
    with pytest.raises(DecryptionFailed):
        database.run(TokenKeys("https://mail.example", [NEW]).ensure_signing_key)
    assert reencrypt_all(database, TOKEN_KEYS) == ReencryptResult(None, 2, 0, ())
    new = TokenKeys("https://mail.example", [NEW])
    database.run(new.ensure_signing_key)
    assert new.keys._cached_key is not None
    assert old.keys._cached_key is not None
    assert new.keys._cached_key[0] == old.keys._cached_key[0]
    assert new.keys._cached_key[1].thumbprint() == old.keys._cached_key[0]
    database.run(
        lambda s: ServerKeys([NEW], KeyPurpose.WEBHOOK).get_signing_key(s, database_now(s))
    )
    assert reencrypt_all(database, TOKEN_KEYS) == ReencryptResult(None, 0, 2, ())


def test_signing_keys_are_reencrypted(database: TestDatabase, inbox: AgentInbox) -> None:
    before, after = create_encrypted_key(inbox, OLD), create_encrypted_key(inbox, NEW)
    known = database.run(lambda s: SigningKeys(BOTH).load_verifying_keys(s, inbox.id))
    assert set(known) == {before, after}
    assert reencrypt_all(database, SIGNING_KEYS) == ReencryptResult(None, 1, 1, ())
    left = database.run(lambda s: SigningKeys([NEW]).load_verifying_keys(s, inbox.id))
    assert set(left) == {before, after}
    signature = known[before].verifier.sign(b"content")
    assert left[before].verifies(signature, b"content")
    assert not left[after].verifies(signature, b"content")


def test_pending_sign_ins_are_reencrypted(database: TestDatabase) -> None:
    ticket = begin_sign_in(database, OLD)
    assert reencrypt_all(database, JOURNEYS) == ReencryptResult(None, 1, 0, ())
    sealer = Encryptor([NEW], oidc_state.LOGIN_ENCRYPTION_PURPOSE)
    found = database.run(
        lambda s: consume_login_state(s, sealer, state=ticket.state, browser="browser")
    )
    assert isinstance(found, LoginState)
    assert found.verifier == ticket.verifier


def test_undecryptable_row_is_reported_and_unchanged(
    database: TestDatabase, inbox: AgentInbox
) -> None:
    lost, retained = create_encrypted_key(inbox, LOST), create_encrypted_key(inbox, OLD)
    column = select(SigningKey.secret_encrypted).order_by(SigningKey.key_id)
    before = database.run(lambda s: s.execute(column).scalars().all())
    assert reencrypt_all(database, SIGNING_KEYS) == ReencryptResult(None, 1, 0, (lost,))
    after = database.run(lambda s: s.execute(column).scalars().all())
    assert before[0] == after[0]
    assert before[1] != after[1]
    assert reencrypt_all(database, SIGNING_KEYS, NEW, LOST) == ReencryptResult(None, 1, 1, ())
    found = database.run(lambda s: SigningKeys([NEW]).load_verifying_keys(s, inbox.id))
    assert set(found) == {lost, retained}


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
    database.run(TokenKeys("https://mail.example", [OLD]).ensure_signing_key)
    database.run(lambda s: s.execute(delete(ServerKey)))
    assert reencrypt_all(database, TOKEN_KEYS) == ReencryptResult(None, 0, 0, ())
    count = select(func.count()).select_from(ServerKey)
    assert database.run(lambda s: s.execute(count).scalar_one()) == 0
