"""Test manual and scheduled rotation of server keys, and their removal."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
from sqlalchemy import select

from restante.audit.entries import IN_PROCESS
from restante.auth.access_tokens import LIFETIME_SECONDS
from restante.auth.server_keys import (
    PUBLICATION_DELAY,
    VERIFY_GRACE,
    RotationResult,
    ServerKeys,
    TokenKeys,
    list_server_keys,
    remove_server_key,
    rotate_due_keys,
    rotate_keys,
)
from restante.context import KeySchedule
from restante.crypto import DecryptionFailed
from restante.errors import NotFound
from restante.models.audit import AuditEntry
from restante.models.auth import KeyPurpose, ServerKey
from restante.operations import epochs
from restante.storage.clock import database_now
from restante_server.jobs.base import JobGroup
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import pass_time
from tests.support.jobs import make_job

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("stopped_clock")]

SECRETS = ["s" * 20 + "ecret-of-tests-1"]
OTHERS = ["o" * 20 + "ther-of-tests-12"]
SCHEDULE = KeySchedule(SECRETS, timedelta(days=30))
AFTER_PUBLICATION = PUBLICATION_DELAY.total_seconds() + 1


@pytest.fixture
def keys(database: TestDatabase) -> TokenKeys:
    """Return the token keys of a process that has created the first key."""
    database.run(epochs.current)
    created = TokenKeys("https://mail.example", SECRETS)
    database.run(created.ensure_active_key)
    return created


def signing_kid(database: TestDatabase, keys: TokenKeys) -> str:
    return database.run(lambda s: keys.keys.get_active_key(s, database_now(s)))[0]


def verifying_kids(database: TestDatabase, keys: TokenKeys) -> set[str]:
    return set(database.run(keys.load_public_keys))


def rotate(database: TestDatabase) -> RotationResult:
    return database.run(lambda s: rotate_keys(s, SECRETS, audit=IN_PROCESS))


def remove_key(database: TestDatabase, kid: str) -> RotationResult:
    return database.run(lambda s: remove_server_key(s, kid, SECRETS, audit=IN_PROCESS))


def audited(database: TestDatabase) -> list[tuple[str, str]]:
    query = select(AuditEntry.action, AuditEntry.target).order_by(AuditEntry.number)
    return [(row.action, row.target) for row in database.run(lambda s: s.execute(query).all())]


def test_key_is_published_before_and_after_its_signing_period(
    database: TestDatabase, keys: TokenKeys
) -> None:
    old = signing_kid(database, keys)
    (new,) = rotate(database).created
    assert signing_kid(database, keys) == old
    assert verifying_kids(database, keys) == {old, new}
    pass_time(database, PUBLICATION_DELAY.total_seconds() - 1)
    assert signing_kid(database, keys) == old
    pass_time(database, 2)
    assert signing_kid(database, keys) == new
    # tokens that the old key just signed remain valid for their full lifetime
    pass_time(database, LIFETIME_SECONDS)
    assert verifying_kids(database, keys) == {old, new}
    pass_time(database, VERIFY_GRACE.total_seconds() - LIFETIME_SECONDS)
    assert verifying_kids(database, keys) == {new}
    assert audited(database) == [("keys.rotate", new)]


def test_expired_keys_are_pruned(database: TestDatabase, keys: TokenKeys) -> None:
    (new,) = rotate(database).created
    pruner = make_job("cleanup", database)
    pass_time(database, AFTER_PUBLICATION)
    assert pruner.run_once()["server_key"] == 0
    pass_time(database, VERIFY_GRACE.total_seconds())
    assert pruner.run_once()["server_key"] == 1
    pass_time(database, days=400)
    assert pruner.run_once()["server_key"] == 0
    kids = database.run(lambda s: s.execute(select(ServerKey.kid)).scalars().all())
    assert kids == [new]
    assert signing_kid(database, keys) == new


def test_quick_rotations_each_get_a_publication_period(
    database: TestDatabase, keys: TokenKeys
) -> None:
    first = signing_kid(database, keys)
    (second,) = rotate(database).created
    pass_time(database, 100)
    (third,) = rotate(database).created
    pass_time(database, AFTER_PUBLICATION - 100)
    assert signing_kid(database, keys) == second  # the third has been published for 231 s
    pass_time(database, 100)
    assert signing_kid(database, keys) == third
    assert verifying_kids(database, keys) == {first, second, third}


def test_another_process_signs_with_the_same_key(database: TestDatabase, keys: TokenKeys) -> None:
    other = TokenKeys("https://mail.example", SECRETS)
    (new,) = rotate(database).created
    assert signing_kid(database, keys) == signing_kid(database, other)
    pass_time(database, AFTER_PUBLICATION)
    assert signing_kid(database, keys) == signing_kid(database, other) == new


def test_removing_the_signing_key_creates_a_new_one(
    database: TestDatabase, keys: TokenKeys
) -> None:
    old = signing_kid(database, keys)
    result = remove_key(database, old)
    (new,) = result.created
    assert [key.kid for key in result.keys] == [new]
    assert signing_kid(database, keys) == new
    assert verifying_kids(database, keys) == {new}
    assert audited(database) == [("keys.remove", old)]


def test_existing_successor_replaces_removed_key(database: TestDatabase, keys: TokenKeys) -> None:
    old = signing_kid(database, keys)
    (new,) = rotate(database).created
    assert remove_key(database, old).created == ()
    assert signing_kid(database, keys) == new
    assert verifying_kids(database, keys) == {new}


def test_removed_successor_is_replaced(database: TestDatabase, keys: TokenKeys) -> None:
    old = signing_kid(database, keys)
    (next_one,) = rotate(database).created
    pass_time(database, 200)
    (another,) = remove_key(database, next_one).created
    assert verifying_kids(database, keys) == {old, another}
    pass_time(database, PUBLICATION_DELAY.total_seconds() - 1)
    assert signing_kid(database, keys) == old
    pass_time(database, 2)
    assert signing_kid(database, keys) == another


def test_removing_verify_only_key_creates_no_key(database: TestDatabase, keys: TokenKeys) -> None:
    old = signing_kid(database, keys)
    (new,) = rotate(database).created
    pass_time(database, AFTER_PUBLICATION)
    assert remove_key(database, old).created == ()
    assert verifying_kids(database, keys) == {new}


def test_unknown_key_error_lists_existing_keys(database: TestDatabase, keys: TokenKeys) -> None:
    with pytest.raises(NotFound, match=signing_kid(database, keys)):
        remove_key(database, "nobodys")
    assert len(verifying_kids(database, keys)) == 1
    assert audited(database) == []


def test_wrong_secret_key_blocks_rotation_but_not_removal(
    database: TestDatabase, keys: TokenKeys
) -> None:
    """Servers could not decrypt the new key, but a leaked key must still be removable."""
    old = signing_kid(database, keys)
    with pytest.raises(DecryptionFailed):
        database.run(lambda s: rotate_keys(s, OTHERS, audit=IN_PROCESS))
    assert verifying_kids(database, keys) == {old}
    (new,) = database.run(lambda s: remove_server_key(s, old, OTHERS, audit=IN_PROCESS)).created
    assert verifying_kids(database, keys) == {new}


@pytest.mark.all_databases
def test_concurrent_scheduled_rotations_create_one_key(
    database: TestDatabase, keys: TokenKeys
) -> None:
    old = signing_kid(database, keys)
    assert database.run(lambda s: rotate_due_keys(s, SCHEDULE)) == 0
    pass_time(database, days=30)
    with ThreadPoolExecutor(4) as pool:
        created = list(
            pool.map(lambda _: database.run(lambda s: rotate_due_keys(s, SCHEDULE)), range(4))
        )
    assert sorted(created) == [0, 0, 0, 1]
    (new,) = verifying_kids(database, keys) - {old}
    assert audited(database) == [("keys.rotate", new)]
    pass_time(database, days=29)
    assert database.run(lambda s: rotate_due_keys(s, SCHEDULE)) == 0


def test_maintenance_rotates_keys_on_schedule(database: TestDatabase, keys: TokenKeys) -> None:
    database.context.key_schedule = SCHEDULE
    services = JobGroup([make_job("key_rotation", database)])
    assert services.run_once() == {"key_rotation": {"created": 0}}
    pass_time(database, days=30)
    assert services.run_once() == {"key_rotation": {"created": 1}}
    assert services.run_once() == {"key_rotation": {"created": 0}}
    database.context.key_schedule = None
    pass_time(database, days=100)
    assert services.run_once() == {"key_rotation": {"created": 0}}


def test_other_purpose_keys_rotate_and_verify_no_tokens(
    database: TestDatabase, keys: TokenKeys
) -> None:
    webhooks = ServerKeys(SECRETS, KeyPurpose.WEBHOOK)
    hook, _ = database.run(lambda s: webhooks.get_active_key(s, database_now(s)))
    token = signing_kid(database, keys)
    assert hook != token
    assert verifying_kids(database, keys) == {token}
    result = rotate(database)
    created = {key.purpose: key.kid for key in result.keys if key.kid in result.created}
    assert set(created) == {KeyPurpose.TOKEN, KeyPurpose.WEBHOOK}
    assert len(verifying_kids(database, keys)) == 2
    assert remove_key(database, hook).created == ()
    of_hooks = database.run(lambda s: list_server_keys(s, database_now(s), [KeyPurpose.WEBHOOK]))
    assert [key.kid for key in of_hooks] == [created[KeyPurpose.WEBHOOK]]


def test_private_key_decrypts_only_for_its_purpose(database: TestDatabase, keys: TokenKeys) -> None:
    row = database.run(lambda s: s.execute(select(ServerKey.__table__)).one())
    with pytest.raises(DecryptionFailed):
        ServerKeys(SECRETS, KeyPurpose.WEBHOOK)._encryptor.decrypt(row.private_encrypted, row.kid)
