"""Delete a suspended tenant with all of its data, in small transactions.

A row is deleted only after the rows that belong to it, and the tenant's own row goes last. Whatever
remains after an interruption can therefore still be found, and running the deletion again finishes
it. This is the only code that deletes quarantined events.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from functools import cache, partial
from operator import itemgetter
from typing import Any

from sqlalchemy import RowMapping, Table, delete, select
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session

from restante.accounts.suspension import lock_tenant, save_status
from restante.audit.chain import record
from restante.audit.entries import Action, AuditContext
from restante.errors import RestanteError
from restante.ids import Prefix, encode_id
from restante.models.accounts import Tenant, TenantStatus
from restante.models.audit import AuditChain, AuditEntry
from restante.models.inbox import Inbox, LeaseEntry, ScheduledEvent, TimerEntry
from restante.models.policies import POLICIES
from restante.operations.tenant_rows import Link, list_paths, scan, walk
from restante.storage.batches import row_bytes, split_rows
from restante.storage.loading import change_rows
from restante.storage.statements import BulkDelete
from restante.storage.transaction import MAX_ATTEMPTS, Database

ProgressReporter = Callable[[Table, int], None]
"""Receives a table and the number of its rows that were just deleted."""

_DELETED_FIRST = (
    LeaseEntry.__table__,
    TimerEntry.__table__,
    ScheduledEvent.__table__,
    Inbox.__table__,
)
"""Without these rows, no timer fires, no event is published and no statistics are sampled."""


class TenantNotSuspended(RestanteError):
    """The tenant must be suspended before it can be deleted."""


def start_deletion(session: Session, id_or_name: str, *, audit: AuditContext) -> Tenant:
    """Mark a suspended tenant as deleting, after which it cannot be resumed. Repeating this is safe.

    Raises:
        NotFound: There is no such tenant.
        TenantNotSuspended: The tenant is active.
    """
    found = lock_tenant(session, id_or_name, even_if_deleting=True)
    if found.status is TenantStatus.ACTIVE:
        raise TenantNotSuspended(
            f"The tenant {found.name!r} is active, so nothing was deleted. Suspend it first with "
            f"`restante tenant suspend {encode_id(Prefix.TENANT, found.id)}`."
        )
    if found.status is TenantStatus.SUSPENDED:
        save_status(session, found, TenantStatus.DELETING)
        _record_deletion(session, found.id, audit, "started")
    return found


def delete_tenant(
    database: Database, tenant_id: bytes, *, audit: AuditContext, report: ProgressReporter
) -> None:
    """Delete every row of a tenant that `start_deletion` has marked."""
    for table in _DELETED_FIRST:
        for path in list_paths(table):
            for rows in walk(database, path, tenant_id, _list_columns(table)):
                _delete_batch(database, table, rows, report)
    # Transactions that began before the suspension may still add rows, so repeat until none did.
    tenants = Tenant.__table__
    for attempts_left in reversed(range(MAX_ATTEMPTS)):
        try:
            while _delete_children(database, tenants, [{tenants.c.tenant_id: tenant_id}], report):
                pass
            if database.run(partial(_delete_tenant_row, tenant_id=tenant_id, audit=audit)):
                report(tenants, 1)
            break
        except IntegrityError:  # A foreign key has found such a row.
            if not attempts_left:
                raise


def _delete_batch(
    database: Database, table: Table, rows: Sequence[RowMapping], report: ProgressReporter
) -> None:
    _delete_children(database, table, rows, report)
    for batch in split_rows(rows, itemgetter("row_bytes")):
        started_at = time.monotonic()
        database.run(partial(_delete_rows, table=table, rows=batch))
        if database.engine.dialect.name == "sqlite":
            # It has one writer, so the server needs its turn.
            time.sleep(min(time.monotonic() - started_at, 0.1))
        report(table, len(batch))
        # These ids are the last way to find a child that was added in the meantime.
        _delete_children(database, table, batch, report)


def _delete_children(
    database: Database, table: Table, parents: Sequence[Any], report: ProgressReporter
) -> bool:
    """Delete everything that belongs to some rows of a table. Return whether there was anything."""
    found = False
    for link in _list_child_links(table):
        owner_ids = [row[link.owner.parent] for row in parents]
        for rows in scan(database, link, owner_ids, _list_columns(link.table)):
            _delete_batch(database, link.table, rows, report)
            found = True
    return found


def _delete_rows(session: Session, table: Table, rows: Sequence[RowMapping]) -> None:
    keys = [tuple(row[column] for column in table.primary_key) for row in rows]
    BulkDelete(table).defer(session, keys)


def _delete_tenant_row(session: Session, tenant_id: bytes, audit: AuditContext) -> bool:
    """Delete the tenant's row and the end of its audit log. Return False if it is already gone."""
    if not change_rows(session, delete(Tenant).where(Tenant.tenant_id == tenant_id)):
        return False
    # A writer that gets this lock next finds neither the chain nor the tenant, and writes nothing.
    is_chain = AuditChain.chain_id == tenant_id
    session.execute(select(AuditChain.chain_id).where(is_chain).with_for_update())
    session.execute(delete(AuditEntry).where(AuditEntry.chain_id == tenant_id))
    session.execute(delete(AuditChain).where(is_chain))
    _record_deletion(session, tenant_id, audit, "finished")
    return True


def _record_deletion(session: Session, tenant_id: bytes, audit: AuditContext, step: str) -> None:
    target = encode_id(Prefix.TENANT, tenant_id)
    record(session, None, audit, Action.TENANT_DELETE, target, reason=step)


@cache
def _list_child_links(parent: Table) -> list[Link]:
    """Return the links that lead to a table, except the one of the audit chain, which goes last."""
    return [
        Link(table, owner)
        for table, policy in POLICIES.items()
        for owner in policy.owners
        if owner.parent.table is parent and table is not AuditChain.__table__
    ]


def _list_columns(table: Table) -> list[Any]:
    """Return the primary key, the columns that other tables refer to, and the row's size."""
    referred = (link.owner.parent for link in _list_child_links(table))
    return [*table.primary_key, *referred, row_bytes(table)]
