"""Test that chain verification detects tampering with audit entries."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from sqlalchemy import delete, insert, select, update
from sqlalchemy.orm import Session

from restante.audit.chain import PLATFORM_CHAIN_ID, entry_hash
from restante.audit.verify import ChainBreak, VerificationProgress, begin_chain, verify_batch
from restante.ids import Prefix, encode_id, new_id
from restante.models.audit import AuditChain, AuditEntry
from tests.restante.audit.chains import TENANT, add_entries, load_entries
from tests.support.audit import verify
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import enroll_tenant

pytestmark = pytest.mark.quick


def change_reason(session: Session) -> None:
    _update(session, 3, reason="another")


def change_and_rehash(session: Session) -> None:
    row = dict(session.execute(_third()).mappings().one()) | {"reason": "another"}
    _update(session, 3, reason="another", entry_hash=entry_hash(row))


def remove_one(session: Session) -> None:
    session.execute(delete(AuditEntry).where(*_is(3)))


def remove_the_last(session: Session) -> None:
    session.execute(delete(AuditEntry).where(*_is(5)))


def exchange_two(session: Session) -> None:
    for old, new in ((3, 99), (4, 3), (99, 4)):
        _update(session, old, number=new)


def insert_one(session: Session) -> None:
    row = dict(session.execute(_third()).mappings().one())
    for old in (5, 4):
        _update(session, old, number=old + 1)
    row |= {"number": 4, "entry_id": new_id(), "previous_hash": row["entry_hash"]}
    row["entry_hash"] = entry_hash(row)
    session.execute(insert(AuditEntry).values(row))


def add_at_the_end(session: Session) -> None:
    row = dict(session.execute(_third()).mappings().one())
    row |= {"number": 6, "entry_id": new_id()}
    session.execute(insert(AuditEntry).values(row | {"entry_hash": entry_hash(row)}))


def append_valid_entry(session: Session) -> None:
    connection = session.connection()
    row = dict(connection.execute(select(AuditEntry.__table__).where(*_is(5))).mappings().one())
    row |= {"number": 6, "entry_id": new_id(), "previous_hash": row["entry_hash"]}
    connection.execute(insert(AuditEntry).values(row | {"entry_hash": entry_hash(row)}))


def remove_the_end(session: Session) -> None:
    session.execute(delete(AuditChain).where(AuditChain.chain_id == TENANT))


def remove_the_beginning(session: Session) -> None:
    session.execute(delete(AuditEntry).where(*_is(1)))


def _is(number: int) -> tuple[Any, ...]:
    return AuditEntry.chain_id == TENANT, AuditEntry.number == number


def _third() -> Any:
    return select(AuditEntry.__table__).where(*_is(3))


def _update(session: Session, where: int, **values: Any) -> None:
    session.execute(update(AuditEntry).where(*_is(where)).values(**values))


@pytest.mark.parametrize(
    ("spoil", "number", "fault"),
    [
        (change_reason, 3, "modified"),
        (change_and_rehash, 4, "does not link"),
        (remove_one, 3, "missing"),
        (remove_the_last, 5, "missing"),
        (remove_the_beginning, 1, "missing"),
        (exchange_two, 3, "modified"),
        (insert_one, 5, "modified"),
        (add_at_the_end, 6, "does not link"),
        (append_valid_entry, 6, "after the recorded end"),
        (remove_the_end, 1, "after the recorded end"),
    ],
)
def test_tampered_chain_is_detected(
    database: TestDatabase, spoil: Callable[[Session], None], number: int, fault: str
) -> None:
    add_entries(database, "platform", tenant_id=None)
    add_entries(database, *"abcde")
    assert database.run(verify) is None
    database.run(spoil)
    broken = database.run(verify)
    assert broken is not None
    assert (broken.number, broken.tenant_id) == (number, encode_id(Prefix.TENANT, TENANT))
    assert fault in broken.problem
    assert in_steps(database, 2) == broken


def in_steps(database: TestDatabase, batch: int) -> ChainBreak | None:
    progress = VerificationProgress()
    while not progress.finished:
        progress = database.run(lambda s, p=progress: verify_batch(s, p, batch=batch))
    return progress.broken


def test_entries_added_during_verification_are_not_errors(database: TestDatabase) -> None:
    add_entries(database, *"abcd")
    progress, steps = VerificationProgress(), 0
    while not progress.finished:
        progress = database.run(lambda s, p=progress: verify_batch(s, p, batch=2))
        steps += 1
        if steps < 4:
            add_entries(database, f"later {steps}")
    assert progress.broken is None
    assert progress.chains == 1
    assert progress.entries == len(load_entries(database)) == 7


def test_single_chain_can_be_verified(database: TestDatabase) -> None:
    add_entries(database, *"abc")
    foreign = new_id()
    add_entries(database, *"de", tenant_id=foreign)
    database.run(
        lambda s: s.execute(
            update(AuditEntry)
            .where(AuditEntry.chain_id == foreign, AuditEntry.number == 1)
            .values(reason="another")
        )
    )
    progress = begin_chain(TENANT)
    while progress.in_chain and not progress.finished:
        progress = database.run(lambda s, p=progress: verify_batch(s, p, batch=2))
    assert (progress.entries, progress.broken) == (3, None)
    progress = database.run(lambda s: verify_batch(s, begin_chain(foreign)))
    assert progress.broken is not None
    assert progress.broken.number == 1


@pytest.mark.parametrize("whose", ["tenant", "platform"])
def test_deleted_chain_is_detected(database: TestDatabase, whose: str) -> None:
    tenant = enroll_tenant(database, "main")
    enroll_tenant(database, name="empty")
    assert database.run(verify) is None
    chain_id = tenant.id if whose == "tenant" else PLATFORM_CHAIN_ID

    def remove(session: Session) -> None:
        for table in (AuditEntry.__table__, AuditChain.__table__):
            session.execute(delete(table).where(table.c.chain_id == chain_id))

    database.run(remove)
    assert database.run(verify) == ChainBreak(chain_id, 1, "the whole audit log is missing")
