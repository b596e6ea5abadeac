"""Test that deleting a tenant removes all of its rows and no others, even if it is interrupted."""

from __future__ import annotations

import time
from contextlib import suppress
from typing import Any

import pytest
from sqlalchemy import Table, insert

from restante.accounts.tenants import create_tenant
from restante.audit.chain import PLATFORM_CHAIN_ID, record_entry
from restante.audit.entries import IN_PROCESS, Action, NewAuditEntry
from restante.errors import NotFound
from restante.ids import new_id
from restante.models.audit import AuditChain, AuditEntry
from restante.models.inbox import EventHistory, InboxEvent
from restante.models.policies import POLICIES
from restante.operations import tenant_rows
from restante.operations.tenant_delete import TenantNotSuspended, delete_tenant, start_deletion
from restante.storage.clock import database_now
from restante_server.jobs import stats
from restante_server.jobs.base import Job
from tests.restante.operations.full_tenant import Dump, FullTenant, dump, make_full_tenant
from tests.support.audit import verify
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import make_tenant
from tests.support.jobs import make_job


class Killed(BaseException):
    """The process ended after a commit."""


def start(full: FullTenant) -> None:
    full.database.run(lambda session: start_deletion(session, full.public_id, audit=IN_PROCESS))


def delete(full: FullTenant, report: Any = lambda *_: None) -> None:
    start(full)
    delete_tenant(full.database, full.id, audit=IN_PROCESS, report=report)


def dump_tenants(database: TestDatabase) -> Dump:
    """Return the rows of all tenants, without those that belong to the platform."""
    rows = {
        t: r for t, r in dump(database).items() if POLICIES[t].owners or t.name == "restante_tenant"
    }
    for table in (AuditChain.__table__, AuditEntry.__table__):
        rows[table] = {row for row in rows[table] if row[0] != PLATFORM_CHAIN_ID}
    return rows


def prepare(database: TestDatabase) -> tuple[FullTenant, Dump]:
    """Return a suspended tenant, and the rows of another tenant that must stay."""
    make_full_tenant(database, "bystander")
    others = dump_tenants(database)
    full = make_full_tenant(database, "doomed")
    full.set_suspended(suspended=True)
    assert [t.name for t, rows in dump_tenants(database).items() if rows == others[t]] == []
    return full, others


def check_deleted(database: TestDatabase, full: FullTenant, others: Dump) -> None:
    assert dump_tenants(database) == others
    everything = repr(dump(database).values())
    assert full.marker not in everything
    assert full.inbox.id.hex() not in everything
    assert database.run(verify) is None


def test_delete_removes_every_row_of_the_tenant_and_no_other(
    database: TestDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tenant_rows, "BATCH_SIZE", 2)
    full, others = prepare(database)
    delete(full)
    check_deleted(database, full, others)
    database.run(lambda session: create_tenant(session, full.marker, require_signatures=True))


@pytest.mark.slow
def test_delete_that_is_killed_after_every_batch_has_the_same_result(
    sqlite_database: TestDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(time, "sleep", lambda _: None)
    full, others = prepare(sqlite_database)
    killed: list[Table] = []

    def kill(table: Table, _count: int) -> None:
        killed.append(table)
        raise Killed

    while not killed or killed[-1].name != "restante_tenant":
        with suppress(Killed):
            delete(full, kill)
        assert sqlite_database.run(verify) is None
    assert set(killed) == others.keys() - {AuditChain.__table__}
    check_deleted(sqlite_database, full, others)


def test_rows_that_are_written_during_or_after_the_deletion_do_not_stay(
    sqlite_database: TestDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    full = make_full_tenant(sqlite_database, "doomed")
    full.set_suspended(suspended=True)
    refusal = NewAuditEntry(full.id, IN_PROCESS, Action.TOKEN_REFUSE, reason=full.marker)

    def write_late(table: Table, _count: int) -> None:
        if table is not AuditEntry.__table__:
            sqlite_database.run(lambda session: record_entry(session, refusal))
        if table is InboxEvent.__table__:
            row = {"event_id": full.quarantined_id, "entry_id": new_id(), "generation": 1}
            row |= {"kind": "released", "at": sqlite_database.run(database_now)}
            sqlite_database.run(lambda s: s.execute(insert(EventHistory), row))

    def delete_after_measuring(job: Job, only: None) -> Any:
        depths = list(measure(job, only))
        delete(full, write_late)
        return depths

    sampler = make_job("sample", sqlite_database)
    measure = stats._iter_depths
    monkeypatch.setattr(stats, "_iter_depths", delete_after_measuring)
    sampler.run_once()
    sqlite_database.run(lambda session: record_entry(session, refusal))
    left = {table.name for table, rows in dump_tenants(sqlite_database).items() if rows}
    assert left == {"restante_sample"}  # These are the totals of the installation.
    assert full.inbox.id.hex() not in repr(dump(sqlite_database).values())


def test_delete_needs_a_suspended_tenant_which_then_cannot_be_resumed(
    database: TestDatabase,
) -> None:
    full = FullTenant(database, "", make_tenant(database).agent())
    with pytest.raises(TenantNotSuspended):
        start(full)
    full.set_suspended(suspended=True)
    start(full)
    with pytest.raises(NotFound, match="is being deleted"):
        full.set_suspended(suspended=False)
