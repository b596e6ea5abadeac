"""Test creation and encryption of the keys that sign tokens."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from datetime import UTC

import pytest
from sqlalchemy import select

from restante.accounts.enrollment import AuthenticatedClient
from restante.auth.access_tokens import verify
from restante.auth.server_keys import TokenKeys
from restante.crypto import DecryptionFailed
from restante.ids import new_id
from restante.models.accounts import PrincipalKind
from restante.models.auth import ServerKey
from restante.operations import epochs
from restante.permissions.scopes import ProjectScope, ScopeAction
from restante.storage.clock import database_now
from tests.support.databases.per_worker import TestDatabase

ISSUER = "https://mail.example"
SECRET, OTHER = "s" * 20 + "ecret-of-tests-1", "o" * 20 + "ther-of-tests-12"
CLIENT = AuthenticatedClient(new_id(), new_id(), PrincipalKind.AGENT, new_id())


@pytest.mark.all_databases
def test_concurrent_workers_create_one_key(database: TestDatabase) -> None:
    database.run(epochs.current)
    workers = [TokenKeys(ISSUER, [SECRET]) for _ in range(6)]
    with ThreadPoolExecutor(6) as pool:
        issued = list(pool.map(lambda w: database.run(lambda s: w.issue(s, CLIENT, [])), workers))
    (row,) = database.run(lambda s: s.execute(select(ServerKey.__table__)).all())
    keys = database.run(TokenKeys(ISSUER, [SECRET]).load_public_keys)
    assert list(keys) == [row.kid]
    assert len({token.access_token for token in issued}) == 6


def test_worker_verifies_token_signed_by_another(database: TestDatabase) -> None:
    first, second = TokenKeys(ISSUER, [SECRET]), TokenKeys(ISSUER, [SECRET])
    scopes = [ProjectScope("p1", ScopeAction.READ)]
    token = database.run(lambda s: first.issue(s, CLIENT, scopes)).access_token
    now = database.run(database_now).replace(tzinfo=UTC).timestamp()
    claims = verify(token, issuer=ISSUER, keys=database.run(second.load_public_keys), now=now)
    assert (claims.principal_id, claims.credential_id) == (
        CLIENT.principal_id,
        CLIENT.credential_id,
    )
    assert claims.scopes == set(scopes)


def test_changed_secret_key_needs_the_previous_key(database: TestDatabase) -> None:
    database.run(TokenKeys(ISSUER, [SECRET]).ensure_active_key)
    with pytest.raises(DecryptionFailed, match="RESTANTE_SECRET_KEY_PREVIOUS"):
        database.run(TokenKeys(ISSUER, [OTHER]).ensure_active_key)
    database.run(TokenKeys(ISSUER, [OTHER, SECRET]).ensure_active_key)
    rows = database.run(lambda s: s.execute(select(ServerKey.__table__)).all())
    assert len(rows) == 1


def test_verifying_needs_no_secret_key(database: TestDatabase) -> None:
    database.run(TokenKeys(ISSUER, [SECRET]).ensure_active_key)
    assert len(database.run(TokenKeys(ISSUER, [OTHER]).load_public_keys)) == 1
